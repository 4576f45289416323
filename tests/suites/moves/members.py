"""The processes and disks of one seed's cluster, which runs either etcd or the store."""

import itertools
import os
import shutil
import signal
import subprocess
import threading
import time
from collections.abc import Callable, Iterable
from pathlib import Path

from cluster import TARGET
from gateway import CLIENT_PORT, PEER_PORT, Gateway, RequestError, encode
from kubeapi import Json
from plan import Plan

TOOLS = Path(os.environ.get("TESTS_TOOLS", TARGET / "tools")).resolve()
DEADLINE_SECONDS = 120
FLAGS = (
    "--logger=zap",
    "--heartbeat-interval=40",
    "--election-timeout=400",
    "--bcrypt-cost=4",
    "--max-txn-ops=2000",
    # Or each change of members would have to wait for five seconds.
    "--strict-reconfig-check=false",
)
INTERRUPTED = threading.Event()


class Failure(Exception):
    """The seed has failed."""


class Process:
    """A program whose output is appended to a log."""

    def __init__(self, log: Path, *command: str | Path) -> None:
        self.log = log
        self.command = command
        with log.open("ab") as out:
            out.write(f"$ {' '.join(map(str, command))}\n".encode())
            out.flush()
            self.offset = out.tell()
            self.child = subprocess.Popen(
                command,
                stdin=subprocess.DEVNULL,
                stdout=out,
                stderr=out,
                env={},
                start_new_session=True,
            )

    def has_ended(self) -> bool:
        return self.child.poll() is not None

    def output(self) -> str:
        return self.log.read_bytes()[self.offset :].decode(errors="replace")

    def has_logged(self, *texts: str) -> bool:
        return any(all(text in line for text in texts) for line in self.output().splitlines())

    def last_words(self) -> str:
        last_line = self.output().strip().rpartition("\n")[2]
        return f"exit {self.child.returncode} in {self.log.name}: {last_line[:500]}"


class Exited(Failure):
    """A member has ended by itself."""

    def __init__(self, process: Process) -> None:
        super().__init__(process.last_words())
        self.process = process


class Member:
    def __init__(self, name: str, address: str, disk: Path) -> None:
        self.name = name
        self.address = address
        self.peer_url = f"http://{address}:{PEER_PORT}"
        self.disk = disk
        self.data_dir = disk / "data"
        self.gateway = Gateway(address)
        self.is_learner = False
        # Set while it is meant to run.
        self.process: Process | None = None

    def resize_disk(self, free_mib: int) -> None:
        size = shutil.disk_usage(self.disk).used + (free_mib << 20)
        subprocess.run(["mount", "-o", f"remount,size={size}", self.disk], check=True)


class Cluster:
    def __init__(self, plan: Plan, home: Path) -> None:
        self.home = home
        self.logs = home / "logs"
        self.logs.mkdir()
        self.version = plan.version
        self.flags = dict(plan.flags)
        self.has_own_disks = plan.free_mib is not None and os.geteuid() == 0
        # The process id keeps runs apart that have no network namespace.
        self.network = f"127.{1 + os.getpid() % 250}.{plan.seed % 256}"
        self.numbers = itertools.count(1)
        self.token = "first"
        self.members: list[Member] = []
        self.processes: list[Process] = []
        # What has been done, for the seed's line.
        self.story: list[str] = []

    def close(self) -> None:
        for process in self.processes:
            process.child.kill()
            process.child.wait()
        for member in self.members.copy():
            self.discard(member)

    def new_member(self) -> Member:
        number = next(self.numbers)
        member = Member(f"m{number}", f"{self.network}.{number}", self.home / f"m{number}")
        member.disk.mkdir()
        self.members.append(member)
        if self.has_own_disks:
            subprocess.run(["mount", "-t", "tmpfs", "-osize=1g", "none", member.disk], check=True)
        return member

    def discard(self, member: Member) -> None:
        member.gateway.close()
        self.members.remove(member)
        if member.disk.is_mount():
            subprocess.run(["umount", "--lazy", member.disk], check=True)
        shutil.rmtree(member.disk)

    def running(self) -> list[Member]:
        return [member for member in self.members if member.process]

    def voters(self) -> list[Member]:
        return [member for member in self.running() if not member.is_learner]

    def spawn(self, log: str, *command: str | Path) -> Process:
        self.processes.append(Process(self.logs / f"{log}.log", *command))
        return self.processes[-1]

    def run(self, log: str, *command: str | Path, codes: tuple[int, ...] = (0,)) -> Process:
        process = self.spawn(log, *command)
        self.wait(f"the end of {log}", process.has_ended)
        if process.child.returncode not in codes:
            raise Failure(process.last_words())
        return process

    def identity_flags(self, member: Member) -> list[str]:
        return [
            f"--name={member.name}",
            f"--data-dir={member.data_dir}",
            f"--initial-advertise-peer-urls={member.peer_url}",
            "--initial-cluster=" + ",".join(f"{one.name}={one.peer_url}" for one in self.members),
            f"--initial-cluster-token={self.token}",
        ]

    def start(self, members: Iterable[Member], store: Path | None = None, *more: str) -> None:
        """Starts etcd, or the store with the same flags."""
        for member in members:
            client_url = f"http://{member.address}:{CLIENT_PORT}"
            member.process = self.spawn(
                f"{member.name}-{'store' if store else 'etcd'}",
                store or TOOLS / f"etcd-{self.version}",
                *self.identity_flags(member),
                f"--listen-peer-urls={member.peer_url}",
                f"--listen-client-urls={client_url}",
                f"--advertise-client-urls={client_url}",
                *FLAGS,
                *(f"--{name}={value}" for name, value in self.flags.items()),
                *more,
            )

    def stop(self, members: Iterable[Member], how: signal.Signals = signal.SIGTERM) -> None:
        stopping = []
        for member in members:
            member.gateway.close()
            if member.process:
                member.process.child.send_signal(how)
                stopping.append(member.process)
                member.process = None
        self.wait(f"an exit on {how.name}", lambda: all(one.has_ended() for one in stopping))

    def restore(self, snapshot: Path) -> None:
        """Replaces the data of all members, which are stopped, and starts etcd."""
        tool = TOOLS / ("etcdctl-3.4" if self.version == "3.4" else f"etcdutl-{self.version}")
        self.token += "-restored"
        for member in self.members:
            shutil.rmtree(member.data_dir, ignore_errors=True)
            self.run("restore", tool, "snapshot", "restore", snapshot, *self.identity_flags(member))
        self.start(self.members)
        self.settle()

    def wait[T](self, what: str, attempt: Callable[[], T | None]) -> T:
        """Repeats the attempt until it returns something true. No member may exit meanwhile."""
        deadline = time.monotonic() + DEADLINE_SECONDS
        cause = ""
        while time.monotonic() < deadline:
            for member in self.members:
                if member.process and member.process.has_ended():
                    raise Exited(member.process)
            try:
                if result := attempt():
                    return result
            except RequestError as error:
                cause = f": {error}"
                if "database space exceeded" in cause:
                    raise Failure(f"NOSPACE{cause}") from error
            if INTERRUPTED.wait(0.03):
                raise Failure("interrupted")
        raise Failure(f"waited in vain for {what}{cause}")

    def call(self, path: str, body: Json, at: Member | None = None, done: str = "") -> Json:
        """Tries the voters in turn. An error with the text `done` counts as success."""
        members = itertools.cycle([at] if at else self.voters())

        def attempt() -> Json:
            try:
                # An empty answer must not count as a failed attempt.
                return {"header": {}, **next(members).gateway.call(f"/v3/{path}", body)}
            except RequestError as error:
                if done and done in str(error):
                    return {"error": str(error)}
                raise

        return self.wait(path, attempt)

    def settle(self) -> None:
        """Waits until each running voter has applied all that is committed."""
        for member in self.voters():
            self.call("kv/range", {"key": encode("any")}, member)

    def leader(self) -> Member:
        def leads(member: Member) -> bool:
            status = self.call("maintenance/status", {}, member)
            return bool(status.get("leader") == status["header"]["member_id"])

        return self.wait("a leader", lambda: next(filter(leads, self.voters()), None))

    def id_of(self, member: Member) -> str:
        def find() -> str | None:
            listed = self.call("cluster/member/list", {})["members"]
            return next((one["ID"] for one in listed if member.peer_url in one["peerURLs"]), None)

        return self.wait(f"{member.name} in the list of members", find)

    def add(self, is_learner: bool) -> Member:
        member = self.new_member()
        member.is_learner = is_learner
        body = {"peerURLs": [member.peer_url], "isLearner": is_learner}
        self.call("cluster/member/add", body, done="exist")
        # A second voter takes the majority away until it has started.
        if len(self.voters()) > 1:
            self.settle()
        return member

    def join(self, member: Member) -> None:
        self.start([member], None, "--initial-cluster-state=existing")
        self.call("maintenance/status", {}, member, done="not supported for learner")

    def promote(self, member: Member) -> None:
        def attempt() -> Json:
            # With authentication only the leader can do it.
            return self.leader().gateway.call("/v3/cluster/member/promote", body)

        def is_voter() -> bool:
            listed = self.call("cluster/member/list", {})["members"]
            return not any(one.get("isLearner") for one in listed)

        body = {"ID": self.id_of(member)}
        self.wait("the promotion", lambda: is_voter() or attempt())
        member.is_learner = False
        self.settle()

    def remove(self, member: Member) -> None:
        body = {"ID": self.id_of(member)}
        # It exits once it is removed, but the removal may need its vote.
        process = member.process
        member.process = None
        self.call("cluster/member/remove", body, done="member not found")
        self.settle()

        member.process = process
        self.stop([member], signal.SIGKILL)
        self.discard(member)
