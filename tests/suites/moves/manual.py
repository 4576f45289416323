"""An operator who follows store/docs/moving.md, with the mistakes of a plan.

An attempt checks, prepares, notes etcd's state, and stops etcd. It ends with the store serving, or
with etcd serving again after a detour or a refused start. Only the first takes the plan's detour.
"""

import dataclasses
import random
import re
import signal
import time
from pathlib import Path

import state
from check import Check
from gateway import put
from members import Cluster, Exited, Failure, Member, Process
from past import Past
from plan import Plan
from writer import Writer

WAITING = "waiting for all members"
TOOK_OVER = "took over etcd's data"
READY = "ready to serve client requests"
# What passes the check must start, unless one of these requests came after it.
RISKY = ("change_role", "add_twice")


class BackAtEtcd(Exception):
    """The attempt is given up, and etcd serves again."""


class Operator:
    # What etcd held shortly before it was last stopped.
    noted: state.State

    def __init__(self, cluster: Cluster, plan: Plan, store: Path, remedies: set[str]) -> None:
        self.cluster = cluster
        self.plan = plan
        self.store = store
        self.remedies = remedies
        self.rng = random.Random(f"operator {plan.seed}")
        self.past = Past(cluster, plan)
        self.check = Check(cluster, store, plan.seed, remedies)
        self.writer = Writer(cluster, plan.seed)
        self.preparations: dict[Member, Process] = {}

    def run(self) -> None:
        self.past.live()
        self.cluster.story.append("|")
        if self.cluster.has_own_disks and self.plan.free_mib:
            self.cluster.story.append(f"free({self.plan.free_mib}MiB)")
            for member in self.cluster.members:
                member.resize_disk(self.plan.free_mib)

        try:
            if self.plan.checks_under_load:
                self.writer.start()
            last_request = self.plan.last_request
            if not self.attempt(self.plan.detour, last_request):
                serves = self.attempt(None, None if last_request in RISKY else last_request)
                assert serves, "only a detour or a risky request ends an attempt"
            moved = self.verify()
        finally:
            self.writer.stop()
        if self.plan.goes_back:
            self.go_back(moved)

    def attempt(self, detour: str | None, last_request: str | None) -> bool:
        """Whether the store serves."""
        self.check.clear()
        self.writer.await_writes()
        if self.plan.prepares:
            self.prepare()
        self.noted = state.read(self.cluster, self.cluster.leader())

        if last_request:
            self.writer.stop()
            self.past.happen(last_request)

        try:
            self.take_detour(detour)
            self.stop_etcd([one for one in self.cluster.running() if not self.runs_store(one)])
            self.start_store([one for one in self.cluster.members if not one.process])
            self.cluster.wait("the store to serve", lambda: self.have_all_logged(READY))
        except BackAtEtcd:
            return False
        except Exited as exited:
            if last_request not in RISKY:
                raise
            self.remedy_refusal(exited)
            return False
        return True

    def prepare(self) -> None:
        self.cluster.story.append("prepare")
        for member in self.cluster.members:
            assert member.process
            # One of an earlier attempt may still follow etcd.
            if earlier := self.preparations.get(member):
                earlier.child.terminate()
                self.cluster.wait("the end of prepare", earlier.has_ended)
            words = ["move", "prepare", "--follow", f"--pid={member.process.child.pid}"]
            self.preparations[member] = self.cluster.spawn(
                f"{member.name}-prepare", self.store, *words
            )

        def has_caught_up(member: Member) -> bool:
            process = self.preparations[member]
            if process.has_ended():
                raise Failure(process.last_words())
            return process.has_logged("caught up")

        self.cluster.wait("prepare", lambda: all(map(has_caught_up, self.cluster.members)))

    def stop_etcd(self, members: list[Member]) -> None:
        if not members:
            return
        how = signal.SIGKILL if self.plan.kills_etcd else signal.SIGTERM
        order = self.plan.stop_order if len(members) == len(self.cluster.members) > 1 else "at_once"
        self.cluster.story.append(f"{how.name}({order})" if len(members) > 1 else how.name)
        if order == "at_once":
            self.cluster.stop(members, how)
            return

        leader = self.cluster.leader()
        followers = [member for member in members if member is not leader]
        for member in [leader, *followers] if order == "leader_first" else [*followers, leader]:
            self.cluster.stop([member], how)

    def start_store(self, members: list[Member]) -> None:
        self.cluster.start(members, self.store)
        self.writer.start()
        if self.plan.kills_store:
            self.cluster.story.append("kill_store")
            victim = self.rng.choice(members)
            time.sleep(self.rng.choice((0.02, 0.1, 0.5)) * self.rng.random())
            self.cluster.stop([victim], signal.SIGKILL)
            self.cluster.start([victim], self.store)

    def runs_store(self, member: Member) -> bool:
        return member.process is not None and member.process.command[0] == self.store

    def have_all_logged(self, *texts: str) -> bool:
        stores = [one.process for one in self.cluster.members if self.runs_store(one)]
        return all(process and process.has_logged(*texts) for process in stores)

    def take_detour(self, detour: str | None) -> None:
        cluster = self.cluster
        if not detour:
            return
        # A majority must outlive the lost machine.
        if len(cluster.members) < (3 if detour == "lost_machine" else 2):
            detour = "etcd_again"
        cluster.story.append(detour)
        some = self.rng.sample(cluster.members, len(cluster.members))

        if detour == "etcd_again":
            self.stop_etcd(cluster.running())
            self.return_to_etcd(cluster.members)
            raise BackAtEtcd

        if detour == "lost_machine":
            lost, *others = some
            self.stop_etcd(cluster.running())
            self.start_waiting(others, "does not answer", "remove the member")
            self.return_to_etcd(others)
            cluster.remove(lost)
            raise BackAtEtcd

        first = some[: self.rng.randint(1, len(some) - 1)]
        is_early = detour.startswith("early_store")
        is_undone = detour.endswith("_undone")
        self.stop_etcd(first if is_early else cluster.running())
        reason = "still runs etcd" if is_early else "does not answer"
        self.start_waiting(first, reason, "start etcd again" if is_undone else "start the store")
        if is_undone:
            self.return_to_etcd(cluster.members)
            raise BackAtEtcd

    def start_waiting(self, members: list[Member], reason: str, remedy: str) -> None:
        self.start_store(members)
        self.cluster.wait(f"'{WAITING}: {reason}'", lambda: self.have_all_logged(WAITING, reason))
        self.remedies.add(f"{reason}: {remedy}")

    def remedy_refusal(self, exited: Exited) -> None:
        process = exited.process
        if process.child.returncode != 1 or not process.has_logged("start etcd", "write any key"):
            raise exited
        self.remedies.add("refused start: write any key")
        self.return_to_etcd(self.cluster.members)

    def return_to_etcd(self, members: list[Member]) -> None:
        """Stops the waiting stores. etcd must then serve as before, and takes further writes."""
        cluster = self.cluster
        cluster.stop([member for member in members if self.runs_store(member)])
        for process in cluster.processes:
            if process.command[0] == self.store and process.has_logged(TOOK_OVER):
                raise Failure(f"{process.log.name}: '{TOOK_OVER}' before all members could serve")

        cluster.start([member for member in members if not member.process])
        self.writer.await_writes()
        state.assert_continues(cluster, self.noted, self.writer.acknowledged.copy())

    def verify(self) -> state.State:
        cluster = self.cluster
        for member in cluster.members:
            cluster.call("kv/put", put("moved", member.name), member)
        self.writer.await_writes()
        self.writer.stop()

        moved = state.assert_continues(cluster, self.noted, self.writer.acknowledged)
        state.assert_equal_hashes(cluster, moved.revision)
        if alarms := cluster.call("maintenance/alarm", {}).get("alarms"):
            raise Failure(f"the store has raised {alarms}")
        for process in self.preparations.values():
            cluster.wait("prepare to exit by itself", process.has_ended)
        return moved

    def go_back(self, moved: state.State) -> None:
        cluster = self.cluster
        # The store exports for no older release.
        cluster.version = max(cluster.version, "3.5")
        cluster.story.append(f"back({cluster.version})")
        cluster.stop(cluster.members)

        exports = []
        for member in cluster.members:
            file = cluster.home / f"back-{member.name}.db"
            flags = [f"--data-dir={member.data_dir}", f"--etcd-version={cluster.version}"]
            output = cluster.run("export", self.store, "export", file, *flags).output()
            exports.append((last_entry(output), file))
        cluster.restore(max(exports)[1])

        # A restore gives the members new ids.
        found = state.read(cluster, cluster.leader(), moved.revision)
        state.assert_equal(dataclasses.replace(moved, members=found.members), found, "etcd")
        cluster.call("kv/put", put("back"))


def last_entry(output: str) -> int:
    if found := re.search(r"last log entry in it is (\d+)", output):
        return int(found[1])
    raise Failure(f"the export names no log entry: {output}")
