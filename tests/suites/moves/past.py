"""Ages a cluster of etcd. `plan.py` names the methods that make up its past."""

import base64
import random
import signal

from gateway import compare_and_swap, encode, login, put
from members import Cluster, Member
from plan import VERSIONS, Plan
from writer import LEASE

# Nothing expires while a seed runs.
LEASE_SECONDS = 7200
# No key gets that far.
FUTURE_REVISION = 1 << 40


class Past:
    def __init__(self, cluster: Cluster, plan: Plan) -> None:
        self.cluster = cluster
        self.plan = plan
        self.rng = random.Random(f"past {plan.seed}")

    def live(self) -> None:
        cluster = self.cluster
        cluster.start([cluster.new_member() for _ in range(self.plan.size)])
        cluster.settle()
        self.await_version()
        self.grant(LEASE)

        for event in self.plan.events:
            self.write()
            self.happen(event)

    def happen(self, event: str) -> None:
        self.cluster.story.append(event)
        getattr(self, event)()

    def write(self) -> None:
        for _ in range(self.rng.randint(3, 25)):
            key = f"old/{self.rng.randrange(20)}"
            if self.rng.random() < 0.2:
                self.cluster.call("kv/deleterange", {"key": encode(key)})
            else:
                self.cluster.call("kv/put", put(key, "v" * self.rng.choice((0, 10, 300, 5000))))

    def await_version(self) -> None:
        cluster = self.cluster

        def has_version(member: Member) -> bool:
            versions = member.gateway.call_once("/version", None)
            return bool(versions["etcdcluster"] == f"{cluster.version}.0")

        cluster.wait("the cluster's version", lambda: all(map(has_version, cluster.members)))

    def crash(self) -> None:
        members = self.cluster.members
        self.crash_and_restart(self.rng.sample(members, self.rng.randint(1, len(members))))

    def crash_and_restart(self, members: list[Member]) -> None:
        self.cluster.stop(members, signal.SIGKILL)
        if 2 * len(members) < len(self.cluster.members):
            self.write()
        self.cluster.start(members)
        self.cluster.settle()

    def crash_in_long_log(self) -> None:
        """In its second segment of 64 MB, etcd leaves a file `1.tmp` that it never removes."""
        # Failed transactions fill the log, and not the database.
        large = compare_and_swap(put("large", "v" * 500_000), FUTURE_REVISION)
        for _ in range(135):
            self.cluster.call("kv/txn", large)
        self.write()
        self.cluster.settle()
        self.crash_and_restart(self.cluster.members)

    def restore(self) -> None:
        cluster = self.cluster
        source = self.rng.choice(cluster.members).gateway

        def download() -> bytes:
            parts = source.stream("/v3/maintenance/snapshot", {})
            return b"".join(base64.b64decode(part.get("blob", "")) for part in parts)

        snapshot = cluster.home / "snapshot.db"
        snapshot.write_bytes(cluster.wait("a snapshot", download))
        cluster.stop(cluster.members, signal.SIGKILL)

        # Some machines stay, so that old and new members may share an address.
        size = self.rng.choice((1, 3))
        for member in cluster.members[self.rng.randint(0, size) :]:
            cluster.discard(member)
        while len(cluster.members) < size:
            cluster.new_member()
        cluster.story[-1] += f"({size})"
        cluster.restore(snapshot)
        self.await_version()

    def upgrade(self) -> None:
        cluster = self.cluster
        # 3.6 trusts the members in the database, where 3.4 leaves removed ones and stale learners.
        if cluster.version == ("3.5" if self.plan.version == "3.4" else VERSIONS[-1]):
            cluster.story.pop()
            return

        cluster.version = VERSIONS[VERSIONS.index(cluster.version) + 1]
        cluster.story[-1] += f"({cluster.version})"
        for member in cluster.members:
            cluster.stop([member])
            cluster.start([member])
            cluster.settle()
        self.await_version()

    def replace(self) -> None:
        cluster = self.cluster
        old = self.rng.choice(cluster.members)
        if len(cluster.members) > 1:
            cluster.stop([old], signal.SIGKILL)
            cluster.remove(old)
            cluster.join(cluster.add(is_learner=False))
        else:
            cluster.join(cluster.add(is_learner=False))
            cluster.remove(old)
        cluster.settle()

    def promote(self) -> None:
        """Replaces a member by way of a learner."""
        old = self.rng.choice(self.cluster.members)
        self.learner()
        self.cluster.promote(self.cluster.members[-1])
        self.cluster.remove(old)

    def learner(self) -> None:
        self.cluster.join(self.cluster.add(is_learner=True))

    def absent_learner(self) -> None:
        self.cluster.add(is_learner=True)

    def member_down(self) -> None:
        if len(self.cluster.members) == 1:
            self.cluster.story.pop()
            return
        self.cluster.stop([self.rng.choice(self.cluster.members)], signal.SIGKILL)
        self.write()

    def add_twice(self) -> None:
        """The refused change stays in the log, where it looks like a new member."""
        body = {"peerURLs": [self.cluster.members[-1].peer_url]}
        answer = self.cluster.call("cluster/member/add", body, done="exist")
        assert "error" in answer, "etcd has added a member twice"

    def compact(self) -> None:
        newest = int(self.cluster.call("kv/put", put("old/compaction"))["header"]["revision"])
        body = {"revision": str(newest - self.rng.choice((0, 1, 2))), "physical": True}
        self.cluster.call("kv/compaction", body, done="has been compacted")

    def defragment(self) -> None:
        for member in self.cluster.members:
            self.cluster.call("maintenance/defragment", {}, member)

    def failed_txn(self) -> None:
        self.cluster.call("kv/txn", compare_and_swap(put("old/0", "never"), FUTURE_REVISION))

    def small_keys(self) -> None:
        """They take 2.2 MB in etcd."""
        for first in range(0, 34_000, 2000):
            puts = [
                {"request_put": put(f"k/{n:08}", "8 bytes.")} for n in range(first, first + 2000)
            ]
            self.cluster.call("kv/txn", {"success": puts})

    def grant(self, lease: int) -> int:
        body = {"ID": str(lease), "TTL": str(LEASE_SECONDS + self.rng.randrange(100))}
        self.cluster.call("lease/grant", body, done="already exists")
        return lease

    def leases(self) -> None:
        leases = [self.grant(self.rng.randrange(1 << 62)) for _ in range(4)]
        for lease in self.rng.choices(leases, k=6):
            self.cluster.call("kv/put", put(f"old/{self.rng.randrange(30)}", "leased", lease))
        self.cluster.call("lease/revoke", {"ID": str(leases[0])}, done="not found")

    def users(self) -> None:
        call = self.cluster.call
        other = f"user{self.rng.randrange(3)}"
        for name in ("root", other):
            call("auth/user/add", login(name), done="already exists")
            call("auth/role/add", {"name": name}, done="already exists")
            call("auth/user/grant", {"user": name, "role": name})

        kind = self.rng.choice(("READ", "WRITE", "READWRITE"))
        permission = {"permType": kind, "key": encode("old/"), "range_end": encode("old0")}
        call("auth/role/grant", {"name": other, "perm": permission})
        if self.rng.random() < 0.8:
            call("auth/enable", {})

    def change_role(self) -> None:
        """Leaves the roles as they were."""
        self.cluster.call("auth/role/add", {"name": "brief"}, done="already exists")
        self.cluster.call("auth/role/delete", {"role": "brief"}, done="not found")
