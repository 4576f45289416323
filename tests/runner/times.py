"""Wall and CPU time of the steps of a run, and of its tests."""

import resource
import sys
import threading
import time
from collections import defaultdict
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

SLOWEST_TESTS = 10
HEARTBEAT_SECONDS = 60


@dataclass(frozen=True)
class Time:
    name: str
    wall: float
    cpu: float


def cpu_of_children() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


@contextmanager
def heartbeat(step: str) -> Iterator[None]:
    """Shows in a log that a step goes on. A compiler or a download can be silent for minutes."""
    start = time.monotonic()
    ended = threading.Event()

    def beat() -> None:
        while not ended.wait(HEARTBEAT_SECONDS):
            print(f"-- {step}: {(time.monotonic() - start) / 60:.0f} min so far")

    if not sys.stdout.isatty():
        threading.Thread(target=beat).start()
    try:
        yield
    finally:
        ended.set()


class Steps:
    def __init__(self) -> None:
        self.times: list[Time] = []

    @contextmanager
    def step(self, name: str) -> Iterator[None]:
        print(f"\n== {name}")
        wall, cpu = time.monotonic(), cpu_of_children()
        with heartbeat(name):
            yield
        self.times.append(Time(name, time.monotonic() - wall, cpu_of_children() - cpu))


def of_tests(log: Path) -> list[Time]:
    """Reads what `timed` has written. A name is that of the executable, a blank, and the test's."""
    times = []
    for line in log.read_text().splitlines():
        # The shell also reports there a test that a signal has ended.
        if line[:1].isdigit():
            wall, user, system, name = line.replace(",", ".").split(" ", 3)
            times.append(Time(name, float(wall), float(user) + float(system)))
    return times


def total(name: str, times: list[Time]) -> Time:
    return Time(name, sum(row.wall for row in times), sum(row.cpu for row in times))


def print_table(title: str, rows: Iterable[Time]) -> None:
    print(f"\n  wall s    CPU s  {title}")
    for row in rows:
        print(f"{row.wall:8.1f} {row.cpu:8.1f}  {row.name}")


def report(steps: list[Time], tests: list[Time]) -> None:
    """Prints three tables. Shims and containers leave their test, so their CPU time is in none."""
    by_executable = defaultdict(list)
    for test in tests:
        by_executable[test.name.split()[0]].append(test)
    executables = [total(f"{name} ({len(own)})", own) for name, own in by_executable.items()]
    if tests:
        executables.sort(key=lambda row: -row.wall)
        print_table("executable (tests), summed over tests that ran side by side", executables)
        print_table("slowest tests", sorted(tests, key=lambda row: -row.wall)[:SLOWEST_TESTS])
    print_table("step", [*steps, total("total", steps)])
