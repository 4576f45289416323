"""Machines that look like a user's, on a network without a default route. Needs root.

Each has its own root folder, processes, cgroups and network. So an add-on may write to /etc/cni,
or enter the namespaces of process 1, and the host stays as it was.
"""

import contextlib
import os
import signal
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

from images import run, write_files
from kubeapi import CLONE_NEWNET, LIBC

# The runner's own address. It plays the user's laptop, and the mirror of all registries.
LAPTOP = "198.51.100.254"
MIRROR_PORT = 5000
ETC = {
    "hosts": "127.0.0.1 localhost\n",
    "resolv.conf": f"nameserver {LAPTOP}\n",
    "orchestrator/registries.yaml": (
        f'mirrors: {{"*": {{endpoint: ["http://{LAPTOP}:{MIRROR_PORT}"]}}}}\n'
    ),
}
ENVIRONMENT = ["env", "-i", "HOME=/root", "PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"]
# Moves to the cgroups whose files $0 lists, and runs a command.
IN_CGROUPS = 'for file in $0; do echo 0 >"$file"; done; exec "$@"'


class Failed(Exception):
    """An add-on or the cluster has not done what it should."""


class Machine:
    """A running machine, with the orchestrator installed."""

    def __init__(self, name: str, address: str, init: int, cgroups: list[Path], log: Path) -> None:
        self.name = name
        self.address = address
        self.log = log
        self.root = Path(f"/proc/{init}/root")
        self.process: subprocess.Popen[bytes] | None = None
        leaves = [one / "init.scope" if (one / "init.scope").exists() else one for one in cgroups]
        # The words before a command that is to run on this machine.
        self.enter = [*in_cgroups(leaves), "nsenter", f"--target={init}", "--all", *ENVIRONMENT]
        log.write_text("")

    def up(self, *flags: str) -> None:
        command = ["orchestrator", "up", f"--node-ip={self.address}", *flags]
        command.append("--disable-default-registry-endpoint")
        earlier = self.log.stat().st_size
        with self.log.open("ab") as out:
            self.process = subprocess.Popen(
                [*self.enter, *command], stdin=subprocess.DEVNULL, stdout=out, stderr=out
            )

        # With the network plugin of an add-on, a node is not ready before that runs.
        deadline = time.monotonic() + 180
        signs = (b"is ready after", b"has started after")
        while not any(sign in self.log.read_bytes()[earlier:] for sign in signs):
            if self.process.poll() is not None or time.monotonic() > deadline:
                raise Failed(f"{self.name} does not start: see {self.log}")
            time.sleep(0.2)

    def stop(self) -> None:
        """Ends `up`, as systemd would. The pods keep running."""
        if self.process and self.process.poll() is None:
            os.kill(child_of(self.process), signal.SIGTERM)
            self.process.wait(120)


def child_of(process: subprocess.Popen[bytes]) -> int:
    return int(Path(f"/proc/{process.pid}/task/{process.pid}/children").read_text())


def in_cgroups(cgroups: list[Path]) -> list[str]:
    return ["sh", "-ec", IN_CGROUPS, " ".join(str(one / "cgroup.procs") for one in cgroups)]


@contextlib.contextmanager
def network() -> Iterator[None]:
    """Moves this thread into a new network, with the bridge `lan` and no way out."""
    with Path("/proc/thread-self/ns/net").open() as original:
        if LIBC.unshare(CLONE_NEWNET) != 0:
            raise RuntimeError("cannot make a network namespace")
        try:
            # A bridge without an address of its own changes it whenever it gets a port.
            run(*["ip", "link", "add", "lan", "address", "02:00:00:00:00:fe", "type", "bridge"])
            run("ip", "address", "add", f"{LAPTOP}/24", "dev", "lan")
            for link in ("lo", "lan"):
                run("ip", "link", "set", link, "up")
            yield
        finally:
            if LIBC.setns(original.fileno(), CLONE_NEWNET) != 0:
                raise RuntimeError("cannot return to the host's network")


@contextlib.contextmanager
def new_cgroups(name: str) -> Iterator[list[Path]]:
    """Makes a cgroup of that name in each hierarchy."""
    mounts = run(*["findmnt", "-Rrn", "-t", "cgroup,cgroup2", "-o", "TARGET"]).split()
    cgroups = [Path(mount, name) for mount in mounts if mount.startswith("/sys/fs/cgroup")]
    with contextlib.ExitStack() as undo:
        for cgroup in cgroups:
            cgroup.mkdir()
            undo.callback(run, "find", cgroup, "-depth", "-type", "d", "-delete")
            # In version 1 a new cpuset is empty, and takes no process.
            if (cgroup / "cpuset.effective_cpus").exists():
                for file in ("cpuset.cpus", "cpuset.mems"):
                    (cgroup / file).write_text((cgroup.parent / file).read_text())
        yield cgroups


@contextlib.contextmanager
def machine(folder: Path, address: str, orchestrator: Path, log: Path) -> Iterator[Machine]:
    """Starts a machine on the `network`. It has the name of the folder, which holds its disk."""
    name = folder.name
    write_files(folder / "etc", ETC)
    unshare = ["unshare", "--mount", "--uts", "--ipc", "--net", "--cgroup", "--pid", "--kill-child"]
    script = [str(Path(__file__).with_name("machine.sh")), str(folder), name, str(orchestrator)]
    with (
        new_cgroups(f"{folder.parent.name}-{name}") as cgroups,
        subprocess.Popen(
            [*in_cgroups(cgroups), *unshare, *script],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            start_new_session=True,
        ) as holder,
    ):
        if holder.stdout is None or holder.stdout.readline() != b"ready\n":
            raise RuntimeError(f"cannot make the machine {name}")
        init = child_of(holder)
        started = Machine(name, address, init, cgroups, log)

        run(*f"ip link add {name} up master lan type veth peer name eth0 netns {init}".split())
        for line in (f"address add {address}/24 dev eth0", "link set eth0 up", "link set lo up"):
            run(*started.enter, "ip", *line.split())
        try:
            yield started
        finally:
            # The end of its first process ends all others.
            holder.communicate()
            if started.process:
                started.process.wait()
