"""Reads all that a member holds, and compares it with etcd's state and the acknowledged writes."""

import contextlib
import dataclasses
from typing import NamedTuple

from gateway import Gateway, RequestError, encode, login
from kubeapi import Json
from members import Cluster, Failure, Member
from writer import Write

ALL_KEYS = {"key": encode("\0"), "range_end": encode("\0")}


class Version(NamedTuple):
    mod_revision: int
    key: str
    # None for a deletion.
    value: str | None
    lease: int
    create_revision: int
    version: int


@dataclasses.dataclass(frozen=True)
class State:
    revision: int
    compacted: int
    keys: set[Version]
    history: list[Version]
    leases: set[tuple[str, str]]
    auth: set[tuple[str, ...]]
    members: set[tuple[str, ...]]


def to_version(row: Json, is_deletion: bool = False) -> Version:
    return Version(
        mod_revision=int(row["mod_revision"]),
        key=row["key"],
        value=None if is_deletion else row.get("value", ""),
        lease=int(row.get("lease", 0)),
        create_revision=int(row.get("create_revision", 0)),
        version=int(row.get("version", 0)),
    )


def read(cluster: Cluster, member: Member, revision: int = 0) -> State:
    """Keys and history are those up to the revision, or up to the newest."""
    gateway = member.gateway

    def attempt() -> State:
        found = gateway.call("/v3/kv/range", {**ALL_KEYS, "revision": str(revision)})
        last = revision or int(found["header"]["revision"])
        compacted, history = read_history(gateway, 0, last)
        keys = {to_version(row) for row in found.get("kvs", [])}
        leases = read_leases(gateway)
        return State(
            last, compacted, keys, history, leases, read_auth(gateway), read_members(gateway)
        )

    return cluster.wait(f"the state of {member.name}", attempt)


def read_history(gateway: Gateway, compacted: int, last: int) -> tuple[int, list[Version]]:
    """The revision of the compaction, and the events after it."""
    if compacted == last:
        return compacted, []
    history: list[Version] = []
    watch = {"create_request": {**ALL_KEYS, "start_revision": str(compacted + 1)}}
    with contextlib.closing(gateway.stream("/v3/watch", watch)) as messages:
        for message in messages:
            if revision := int(message.get("compact_revision", 0)):
                return read_history(gateway, revision, last)
            for event in message.get("events", []):
                history.append(to_version(event["kv"], event.get("type") == "DELETE"))
            if history and history[-1].mod_revision >= last:
                return compacted, [event for event in history if event.mod_revision <= last]
    raise RequestError("the watch has ended")


def read_leases(gateway: Gateway) -> set[tuple[str, str]]:
    ids = [lease["ID"] for lease in gateway.call("/v3/lease/leases", {}).get("leases", [])]
    return {(one, gateway.call("/v3/lease/timetolive", {"ID": one})["grantedTTL"]) for one in ids}


def read_auth(gateway: Gateway) -> set[tuple[str, ...]]:
    facts: set[tuple[str, ...]] = set()
    for user in gateway.call("/v3/auth/user/list", {}).get("users", []):
        roles = gateway.call("/v3/auth/user/get", {"name": user}).get("roles", [])
        facts.add(("user", user, *roles))
        try:
            gateway.call_once("/v3/auth/authenticate", login(user))
            facts.add(("logs in", user))
        except RequestError as error:
            if "authentication is not enabled" not in str(error):
                raise

    for role in gateway.call("/v3/auth/role/list", {}).get("roles", []):
        facts.add(("role", role))
        # Releases differ in whether they list a permission for the role root.
        if role != "root":
            for one in gateway.call("/v3/auth/role/get", {"role": role}).get("perm", []):
                facts.add(("may", role, one.get("permType", "READ"), one["key"], one["range_end"]))
    return facts


def read_members(gateway: Gateway) -> set[tuple[str, ...]]:
    return {
        (
            one["ID"],
            one.get("name", ""),
            "learner" if one.get("isLearner") else "voter",
            *one["peerURLs"],
            *one.get("clientURLs", []),
        )
        for one in gateway.call("/v3/cluster/member/list", {})["members"]
    }


def assert_equal(expected: State, found: State, whose: str) -> None:
    for field in dataclasses.fields(State):
        left = getattr(expected, field.name)
        right = getattr(found, field.name)
        if left == right:
            continue
        if isinstance(left, int):
            raise Failure(f"{field.name} of {whose}: {right}, not {left}")
        missing = list(set(left) - set(right))[:3]
        surplus = list(set(right) - set(left))[:3]
        raise Failure(f"{field.name} of {whose}: lacks {missing!s:.400}, has {surplus!s:.400}")


def assert_continues(cluster: Cluster, earlier: State, acknowledged: list[Write]) -> State:
    """All members hold the earlier state, and the same later one with all acknowledged writes."""
    cluster.settle()
    first, *others = cluster.voters()
    now = read(cluster, first)
    if now.revision < earlier.revision:
        raise Failure(f"the revision has fallen from {earlier.revision} to {now.revision}")
    assert_equal(earlier, read(cluster, first, earlier.revision), f"{first.name}, against etcd")
    for member in others:
        assert_equal(
            now, read(cluster, member, now.revision), f"{member.name}, against {first.name}"
        )

    events = {event[:4] for event in now.history}
    if lost := [write for write in acknowledged if write not in events]:
        raise Failure(f"{len(lost)} acknowledged writes are lost, first {lost[0]}")

    replayed = {version.key: version for version in [*earlier.keys, *now.history]}
    keys = {version for version in replayed.values() if version.value is not None}
    assert_equal(dataclasses.replace(now, keys=keys), now, f"{first.name}, against its history")
    return now


def assert_equal_hashes(cluster: Cluster, revision: int) -> None:
    body = {"revision": str(revision)}
    hashes = {
        one.name: cluster.call("maintenance/hashkv", body, one)["hash"] for one in cluster.members
    }
    if len(set(hashes.values())) > 1:
        raise Failure(f"HashKV differs at revision {revision}: {hashes}")
