"""Sends each case to both proxies, and reports the differences that the manual does not list."""

import asyncio
import json
import socket
from collections import Counter, defaultdict
from dataclasses import replace
from pathlib import Path

import known
import proxies
import views
from backends import Backends
from cases import Case
from client import Exchange, Pool
from cluster import NODE_ADDRESS
from sites import DEAD_PORT, HUNG_PORT
from views import View

CONCURRENCY = 16


async def observe(cases: list[Case]) -> dict[str, list[View]]:
    backends = Backends()
    await backends.listen()
    slots = asyncio.Semaphore(CONCURRENCY)
    # Together, the large uploads would starve each other on a busy machine.
    upload_slots = asyncio.Semaphore(2)
    pools: defaultdict[str, Pool] = defaultdict(dict)

    async def send(side: str, nth: int, case: Case) -> Exchange:
        label = f"{side}-{nth}"
        labelled = replace(case, headers=[("X-Case", label), *case.headers])
        exchange = Exchange(labelled, proxies.ADDRESSES[side], backends.traces[label])
        # Well-formed requests share connections, which tests keep-alive and saves handshakes.
        if case.name.startswith(("path/", "escaped/", "rewritten/")):
            exchange.pool = pools[side]
        async with upload_slots if len(case.body) > 1 << 20 else slots:
            await exchange.run()
        return exchange

    exchanges = {
        side: await asyncio.gather(*(send(side, nth, case) for nth, case in enumerate(cases)))
        for side in proxies.ADDRESSES
    }
    for idle in (idle for pool in pools.values() for idle in pool.values()):
        for connection in idle:
            connection.writer.transport.abort()

    # Only now, so that a request counts even if it reached its backend after the client had left.
    return {side: list(map(views.of_exchange, done)) for side, done in exchanges.items()}


def judge(cases: list[Case], ours: list[View], nginx: list[View]) -> bool:
    accepted: Counter[str] = Counter()
    faults: defaultdict[str, list[str]] = defaultdict(list)
    for case, our_view, their_view in zip(cases, ours, nginx, strict=True):
        request = f"{case.name}: {case.protocol} {case.method} {case.host} {case.target!a:.80}"
        if violation := views.violation(our_view):
            faults[case.name].append(f"{request}: {violation}")
        rows = set()
        for one in views.differences(case, our_view, their_view):
            if row := known.row_of(one):
                rows.add(row)
            else:
                values = f"ours {one.ours!a:.80}, nginx {one.nginx!a:.80}"
                faults[f"{case.name} {one.key}"].append(f"{request}: {one.key}: {values}")
        accepted.update(rows)

    for row in known.ROWS:
        print(f"{accepted[row]:6} known: {row}")
    for examples in faults.values():
        print(f"{len(examples):6} WRONG: {min(examples, key=len)}")
    served = sum("backend :path" in view for view in nginx)
    print(f"{len(cases)} requests, of which nginx passed {served} on; {len(faults)} kinds of fault")
    # Two proxies that serve nothing would agree too.
    return not faults and served > len(cases) // 3


def run(orchestrator: Path, cases: list[Case]) -> bool:
    with (
        proxies.started(orchestrator, "differential") as running,
        socket.create_server((NODE_ADDRESS, HUNG_PORT)),
    ):
        seen = asyncio.run(observe(cases))
        log = running.log.read_text()
    (proxies.LOGS / "views.json").write_text(json.dumps(seen, indent=1))

    unlogged = [port for port in (DEAD_PORT, HUNG_PORT) if f"{NODE_ADDRESS}:{port}" not in log]
    for port in unlogged:
        print(f"WRONG: no warning names the failing endpoint at port {port}")
    return judge(cases, seen["ours"], seen["nginx"]) and not unlogged
