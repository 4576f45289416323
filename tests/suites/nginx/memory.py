"""Measures the memory that a stalled request holds in each proxy. It judges nothing."""

import re
import subprocess
import time
from pathlib import Path

import backends
import proxies
import stalls
from sites import PORTS

# Few enough that our proxy sheds none.
REQUESTS = 1000


def anonymous_bytes(pid: int) -> int:
    """0 if the process has ended."""
    found = re.search(r"RssAnon:\s+(\d+)", Path(f"/proc/{pid}/status").read_text())
    return int(found[1]) * 1024 if found else 0


def socket_bytes(address: str) -> int:
    """The kernel's queues for a proxy's clients and for backends, also of closed sockets."""
    ends = [f"src {address}:80", f"src {address}:443", *(f"dport {n}" for n in PORTS.values())]
    sockets = subprocess.check_output(["ss", "-tnm", " or ".join(ends)], text=True)
    queues = re.findall(r"skmem:\(r(\d+),.*?,w(\d+),", sockets)
    return sum(int(received) + int(unsent) for received, unsent in queues)


def settled_bytes(address: str, pid: int) -> tuple[int, int]:
    """The memory of the process and of its sockets, once the buffers have stopped filling."""
    previous = 0
    while True:
        time.sleep(2)
        sizes = anonymous_bytes(pid), socket_bytes(address)
        if sum(sizes) <= previous * 1.002:
            return sizes
        previous = sum(sizes)


def measure(address: str, pid: int, stall: stalls.Stall) -> str:
    with backends.in_another_process(), stalls.crowd(address, REQUESTS) as crowd:

        def grow() -> tuple[int, int]:
            crowd.add(stall, REQUESTS)
            for _ in range(4):
                crowd.step()
            return settled_bytes(address, pid)

        # The first clients pay for what is allocated only once, and get larger buffers from ours.
        before = grow()
        after = grow()
        if crowd.connected_requests() < 2 * REQUESTS:
            return "closed"
    sizes = ((new - old) / REQUESTS / 1000 for old, new in zip(before, after, strict=True))
    return "{:.0f} + {:.0f}".format(*sizes)


def run(orchestrator: Path, names: list[str]) -> None:
    print(f"{'kB in process + kernel':28}", *(f"{side:>12}" for side in proxies.ADDRESSES))
    # Freed memory goes back at once, and new processes have none that they could reuse.
    launcher = ["env", "_RJEM_MALLOC_CONF=dirty_decay_ms:0"]
    for name in names:
        stall = stalls.KINDS[name]
        with proxies.started(orchestrator, "memory", *launcher) as both:
            cells = [measure(proxies.ADDRESSES[side], both.pids[side], stall) for side in both.pids]
        print(f"{name:28}", *(f"{cell:>12}" for cell in cells))
