"""A client that writes during the move, and records what was acknowledged."""

import contextlib
import itertools
import random
import threading
from typing import NamedTuple

from gateway import Gateway, RequestError, compare_and_swap, encode, put
from members import Cluster

# The cluster has this lease from its first day.
LEASE = 1


class Write(NamedTuple):
    revision: int
    key: str
    # None for a deletion.
    value: str | None
    lease: int


class Writer:
    def __init__(self, cluster: Cluster, seed: int) -> None:
        self.cluster = cluster
        self.rng = random.Random(f"writer {seed}")
        self.values = itertools.count()
        self.mod_revisions: dict[str, int] = {}
        self.acknowledged: list[Write] = []
        self.stopping = threading.Event()
        self.thread: threading.Thread | None = None

    def start(self) -> None:
        if not self.thread:
            self.stopping.clear()
            self.thread = threading.Thread(target=self.write_until_stopped)
            self.thread.start()

    def stop(self) -> None:
        if self.thread:
            self.stopping.set()
            self.thread.join()
            self.thread = None

    def await_writes(self) -> None:
        self.start()
        wanted = len(self.acknowledged) + 10
        self.cluster.wait("acknowledged writes", lambda: len(self.acknowledged) >= wanted)

    def write_until_stopped(self) -> None:
        gateways: dict[str, Gateway] = {}
        while not self.stopping.wait(0.015):
            if voters := self.cluster.voters():
                address = self.rng.choice(voters).address
                if address not in gateways:
                    gateways[address] = Gateway(address, timeout=2)
                with contextlib.suppress(RequestError):
                    self.write(gateways[address])
        for gateway in gateways.values():
            gateway.close()

    def write(self, gateway: Gateway) -> None:
        kind = self.rng.choice(("put", "leased", "swap", "delete"))
        key = f"new/{self.rng.randrange(12)}"
        lease = LEASE if kind == "leased" else 0
        request = put(key, str(next(self.values)), lease)

        if kind == "delete":
            answer = gateway.call("/v3/kv/deleterange", {"key": encode(key)})
            has_written = int(answer.get("deleted", 0)) > 0
        elif kind == "swap":
            swap = compare_and_swap(request, self.mod_revisions.get(key, 0))
            answer = gateway.call("/v3/kv/txn", swap)
            has_written = answer.get("succeeded", False)
        else:
            answer = gateway.call("/v3/kv/put", request)
            has_written = True

        if has_written:
            revision = int(answer["header"]["revision"])
            value = None if kind == "delete" else request["value"]
            self.mod_revisions[key] = revision if value else 0
            self.acknowledged.append(Write(revision, request["key"], value, lease))
