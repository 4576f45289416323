"""What a seed chooses: a cluster, its past, and the operator's mistakes."""

import random
from dataclasses import dataclass

VERSIONS = ("3.4", "3.5", "3.6", "3.7")
# Methods of `past.Past`, with their weights.
EVENTS = {
    "crash": 4,
    "restore": 3,
    "upgrade": 2,
    "replace": 2,
    "promote": 2,
    "add_twice": 2,
    "compact": 3,
    "defragment": 2,
    "failed_txn": 2,
    "leases": 3,
    "users": 3,
}
LAST_REQUESTS = ("failed_txn", "failed_txn", "change_role", "add_twice")
# See `manual.Operator.take_detour`. An early store starts while others still run etcd. A late one
# leaves the others waiting.
DETOURS = ("etcd_again", "early_store", "early_store_undone", "late_store", "late_store_undone")


@dataclass(frozen=True)
class Plan:
    seed: int
    # Of the cluster's first day.
    version: str
    size: int
    flags: dict[str, int]
    events: list[str]
    # What each disk has left at the check.
    free_mib: int | None
    checks_under_load: bool
    prepares: bool
    # Sent just before etcd is stopped, while the writer pauses.
    last_request: str | None
    stop_order: str
    kills_etcd: bool
    detour: str | None
    kills_store: bool
    goes_back: bool


def choose(seed: int) -> Plan:
    rng = random.Random(seed)

    def chance(share: float) -> bool:
        return rng.random() < share

    version = rng.choice(("3.4", *VERSIONS))
    size = rng.choice((1, 3, 3))
    flags = {"snapshot-count": rng.choice((5, 20))} if chance(0.4) else {}

    events = rng.choices(list(EVENTS), list(EVENTS.values()), k=rng.randint(1, 6))
    if chance(0.15):
        flags["quota-backend-bytes"] = rng.choice((5, 8)) << 20
        events.insert(rng.randint(0, len(events)), "small_keys")
    if chance(0.08):
        events.append("crash_in_long_log")
    if chance(0.3):
        events.append(rng.choice(("learner", "absent_learner", "member_down")))

    return Plan(
        seed=seed,
        version=version,
        size=size,
        flags=flags,
        events=events,
        free_mib=rng.choice((30, 200, 300)) if chance(0.12) else None,
        checks_under_load=chance(0.5),
        prepares=chance(0.6),
        last_request=rng.choice(LAST_REQUESTS) if chance(0.5) else None,
        stop_order=rng.choice(("followers_first", "followers_first", "leader_first", "at_once")),
        kills_etcd=chance(0.3),
        detour=rng.choice((*DETOURS, "lost_machine", "lost_machine")) if chance(0.6) else None,
        kills_store=chance(0.25),
        goes_back=chance(0.25),
    )
