"""Under a memory limit, `up` must serve its API and a visitor beside crowds of stalled requests.

One process meets a crowd of each kind in turn, and then a mixed one, so leaks add up.
"""

import asyncio
import contextlib
import http.client
import math
import os
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field, replace
from pathlib import Path

import backends
import proxies
import stalls
from cases import CALL, PROTOCOLS, Case, over
from client import Exchange
from kubeapi import DEFAULT, ApiError, until
from memory import anonymous_bytes, socket_bytes

LIMIT_BYTES = 512_000_000
REQUESTS = 10_000
MANY_ADDRESSES = 2000
# So many arrive during each visit: more downloads than the budget has room for. The
# next ones wait for the visit's end, so the pace does not depend on the machine.
BATCH = 1000
# Connections that the proxy may keep to its backends after a crowd has left.
IDLE_DESCRIPTORS_MAX = 1000
ADDRESS = proxies.ADDRESSES["ours"]

# The kinds in each crowd, and the number of its addresses.
WAVES = {
    **{name: ([stall], MANY_ADDRESSES) for name, stall in stalls.KINDS.items()},
    "mixed": (list(stalls.KINDS.values()), MANY_ADDRESSES),
    "mixed, from one address": (list(stalls.KINDS.values()), 1),
}
# The visitor uses the same sites and backends as the crowd.
VISITS = [
    *over(PROTOCOLS, Case("page", reply="large")),
    Case("form", "auth.test", "/public/a", "POST", body=bytes(20_000)),
    replace(CALL, name="call", protocol="h2"),
]


@contextlib.contextmanager
def memory_cgroup() -> Iterator[Path]:
    top = Path("/sys/fs/cgroup")
    if (top / "cgroup.controllers").exists():
        (top / "cgroup.subtree_control").write_text("+memory")
        limit, swap = "memory.max", "memory.swap.max"
    else:
        top /= "memory"
        limit, swap = "memory.limit_in_bytes", "memory.swappiness"

    cgroup = top / f"overload-{os.getpid()}"
    cgroup.mkdir()
    try:
        (cgroup / limit).write_text(str(LIMIT_BYTES))
        if (cgroup / swap).exists():
            (cgroup / swap).write_text("0")
        yield cgroup
    finally:
        cgroup.rmdir()


@dataclass
class Probes:
    """An operator and a visitor. No request of theirs is tried twice."""

    running: proxies.Proxies
    failures: list[str] = field(default_factory=list)
    api_seconds: list[float] = field(default_factory=list)
    visit_seconds: list[float] = field(default_factory=list)
    peak_bytes: int = 0

    def probe(self) -> None:
        self.visit(VISITS[len(self.visit_seconds) % len(VISITS)])
        self.write_object()
        self.peak_bytes = max(self.peak_bytes, anonymous_bytes(self.running.pids["ours"]))

    def write_object(self) -> None:
        api = self.running.api
        began = time.monotonic()
        try:
            # Each probe connects anew, for which `up` needs a free descriptor.
            while api.idle:
                api.idle.pop().close()
            api.send("POST", f"{DEFAULT}/configmaps", {"metadata": {"generateName": "probe-"}})
        except (OSError, ApiError, http.client.HTTPException) as error:
            self.failures.append(f"the API fails: {error}")
        self.api_seconds.append(time.monotonic() - began)

    def visit(self, case: Case) -> None:
        exchange = Exchange(case, ADDRESS)
        began = time.monotonic()
        asyncio.run(exchange.run())
        self.visit_seconds.append(time.monotonic() - began)

        response = exchange.response
        status = response.get(":status") if response.is_complete else "no whole answer"
        if status != "200":
            self.failures.append(f"the visitor's {case.name} by {case.protocol} gets {status}")


def descriptors(pid: int) -> int:
    return sum(1 for _ in Path(f"/proc/{pid}/fd").iterdir())


def alarms(running: proxies.Proxies) -> int:
    """How often the proxy has logged that it measures too much memory."""
    return running.log.read_bytes().count(b"memory is short")


def withstands(running: proxies.Proxies, name: str, mix: list[stalls.Stall], sources: int) -> bool:
    pid = running.pids["ours"]
    probes = Probes(running)
    earlier_alarms = alarms(running)
    with (
        backends.in_another_process(),
        stalls.crowd(ADDRESS, sources) as crowd,
        ThreadPoolExecutor(1) as pool,
    ):
        for stall in mix * math.ceil(REQUESTS / BATCH / len(mix)):
            arriving = pool.submit(crowd.add, stall, BATCH)
            probes.probe()
            arriving.result()
            # A request's wait begins when the proxy reads it. A visitor who overtook this batch
            # would wait beside up to two batches of newer requests, and could be shed for them.
            until("the batch has reached the proxy", crowd.has_reached_proxy, seconds=10)
        for _ in VISITS:
            crowd.step()
            probes.probe()

        kernel_bytes = socket_bytes(ADDRESS)
        print(
            f"{name:28} {crowd.connected_requests():9} {probes.peak_bytes / 1e6:6.0f}"
            f" {kernel_bytes / 1e6:10.0f} {max(probes.api_seconds):6.2f}"
            f" {max(probes.visit_seconds):10.2f}"
        )

    # cgroup v2 charges the sockets' queues to the limit, and v1 does not.
    if probes.peak_bytes + kernel_bytes > LIMIT_BYTES:
        probes.failures.append("the process and its sockets together exceed the limit")

    # Measuring must not hide a charge that is missing.
    has_alarm = alarms(running) > earlier_alarms
    if has_alarm and stalls.KINDS[stalls.UNCHARGED_KIND] not in mix:
        probes.failures.append("the estimate has missed memory that measuring has found")
    if not has_alarm and name == stalls.UNCHARGED_KIND:
        probes.failures.append("measuring has not found the memory that the estimate misses")

    for failure in sorted(set(probes.failures)):
        print(f"  WRONG, {probes.failures.count(failure)} times: {failure}")
    until("the crowd's connections are closed", lambda: descriptors(pid) < IDLE_DESCRIPTORS_MAX)
    return not probes.failures


def run(orchestrator: Path, names: list[str]) -> bool:
    with contextlib.ExitStack() as undo:
        members = undo.enter_context(memory_cgroup()) / "cgroup.procs"
        launcher = ["sh", "-ec", 'echo $$ >"$0"; exec "$@"', str(members)]
        running = undo.enter_context(proxies.started(orchestrator, "overload", *launcher))
        # All namespaces share the machine's memory for TCP, and here it holds both ends of each
        # connection. This setting applies to this namespace only.
        Path("/proc/sys/net/ipv4/tcp_wmem").write_text("4096 16384 131072")

        print(f"{'':28} connected  up MB sockets MB  API s  visitor s")
        has_passed = True
        for name in names:
            has_passed &= withstands(running, name, *WAVES[name])
            if str(running.pids["ours"]) not in members.read_text().split():
                print(f"  WRONG: `up` has ended; see {proxies.LOGS}/overload.log")
                return False
        return has_passed
