"""Runs `store move check` on every member, and applies the remedies that it prints."""

import random
import time
from collections.abc import Callable
from pathlib import Path

from gateway import put
from members import Cluster, Failure, Member

# A remedy may take a while to reach the database of each member.
ROUNDS_MAX = 8


class Check:
    def __init__(self, cluster: Cluster, store: Path, seed: int, used: set[str]) -> None:
        self.cluster = cluster
        self.store = store
        self.rng = random.Random(f"check {seed}")
        self.used = used
        self.remedies: dict[str, Callable[[Member], None]] = {
            "promote or remove learners": self.settle_learners,
            "does not answer": self.start_or_remove,
            "must be free": self.free_disk,
            "--quota-backend-bytes": self.raise_quota,
            "write any key": self.write_key,
        }

    def clear(self) -> None:
        """Returns once the check passes on all members."""
        for attempt in range(ROUNDS_MAX):
            found = [(one, text) for one in self.cluster.running() for text in self.obstacles(one)]
            if not found:
                for one in self.cluster.members:
                    if one.is_learner or not one.process:
                        raise Failure(f"the check passes, though {one.name} is a learner or down")
                return
            # etcd must still serve.
            self.cluster.settle()

            printed = [(self.remedy_in(text), member) for member, text in found]
            remedy = next(known for known in self.remedies if known in dict(printed))
            self.used.add(f"check: {remedy}")
            self.remedies[remedy](dict(printed)[remedy])
            time.sleep(0.2 * (attempt + 1))
        raise Failure(f"the remedy does not work: {found[0][1]}")

    def obstacles(self, member: Member) -> list[str]:
        assert member.process
        pid = f"--pid={member.process.child.pid}"
        log = f"{member.name}-check"
        check = self.cluster.run(log, self.store, "move", "check", pid, codes=(0, 1))
        found = [line for line in check.output().splitlines() if line.startswith("obstacle: ")]
        if bool(found) != (check.child.returncode == 1):
            raise Failure(f"{len(found)} obstacles, but {check.last_words()}")
        return found

    def remedy_in(self, obstacle: str) -> str:
        for remedy in self.remedies:
            if remedy in obstacle:
                return remedy
        raise Failure(f"unknown {obstacle}")

    def settle_learners(self, _: Member) -> None:
        for learner in [member for member in self.cluster.members if member.is_learner]:
            if learner.process and self.rng.random() < 0.5:
                self.cluster.promote(learner)
            else:
                self.cluster.remove(learner)

    def start_or_remove(self, _: Member) -> None:
        for absent in [member for member in self.cluster.members if not member.process]:
            if self.rng.random() < 0.5:
                self.cluster.start([absent])
                self.cluster.settle()
            else:
                self.cluster.remove(absent)

    def free_disk(self, member: Member) -> None:
        if not self.cluster.has_own_disks:
            raise Failure(f"the check finds too little room in {member.disk}")
        for one in self.cluster.members:
            one.resize_disk(free_mib=500)

    def raise_quota(self, _: Member) -> None:
        if "quota-backend-bytes" not in self.cluster.flags:
            raise Failure("the check finds the default quota too small")
        self.cluster.flags["quota-backend-bytes"] *= 2
        for member in self.cluster.running():
            self.cluster.stop([member])
            self.cluster.start([member])
            self.cluster.settle()

    def write_key(self, _: Member) -> None:
        self.cluster.call("kv/put", put("any"))
        self.cluster.settle()
