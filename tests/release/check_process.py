"""Runs a script with a log and a time limit. No process that it starts outlives it."""

import contextlib
import ctypes
import os
import signal
import subprocess
import time
from collections.abc import Mapping
from pathlib import Path

# A suite gets this long to remove its clusters.
GRACE_SECONDS = 120.0
HEARTBEAT_SECONDS = 60
POLL_SECONDS = 0.1
PR_SET_CHILD_SUBREAPER = 36


def interrupt_on_signals() -> None:
    """Lets each signal that asks for an end raise KeyboardInterrupt. It respects `nohup`."""
    signal.signal(signal.SIGINT, signal.default_int_handler)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    if signal.getsignal(signal.SIGHUP) != signal.SIG_IGN:
        signal.signal(signal.SIGHUP, signal.default_int_handler)


def run_script(
    script: str, variables: Mapping[str, str], log: Path, minutes_max: float
) -> int | None:
    """Returns the exit code, or None if the script had to be ended."""
    # Suites start daemons. These then become our children, and not those of process 1.
    ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
    with log.open("wb") as out:
        process = subprocess.Popen(
            ["bash", "-euo", "pipefail", "-c", script],
            env={**os.environ, **variables},
            stdin=subprocess.DEVNULL,
            stdout=out,
            stderr=out,
            start_new_session=True,
        )
    try:
        return wait(process, log, minutes_max)
    finally:
        if process.returncode is None:
            interrupt(process)
        kill_descendants(process)


def wait(process: subprocess.Popen[bytes], log: Path, minutes_max: float) -> int | None:
    start = last_heartbeat = time.monotonic()
    while process.returncode is None and time.monotonic() - start < minutes_max * 60:
        time.sleep(POLL_SECONDS)
        reap(process)
        if time.monotonic() - last_heartbeat >= HEARTBEAT_SECONDS:
            last_heartbeat = time.monotonic()
            last_line = log.read_text(errors="replace").strip().rpartition("\n")[2]
            print(f"   {(last_heartbeat - start) / 60:.0f} min: {last_line[:100]}", flush=True)
    return process.returncode


def interrupt(process: subprocess.Popen[bytes]) -> None:
    """Acts as Ctrl-C, and waits for the grace period or a second interruption."""
    deadline = time.monotonic() + GRACE_SECONDS
    with contextlib.suppress(KeyboardInterrupt):
        # The group may have ended, and the terminal may be closed.
        with contextlib.suppress(OSError):
            os.killpg(process.pid, signal.SIGINT)
            print("   waiting for the step to clean up; interrupt again to kill it", flush=True)
        while children() and time.monotonic() < deadline:
            time.sleep(POLL_SECONDS)
            reap(process)


def kill_descendants(process: subprocess.Popen[bytes]) -> None:
    """Each round makes the next generation our children."""
    # A process that is frozen, or waits for a hung disk, does not die.
    deadline = time.monotonic() + GRACE_SECONDS
    while (left := children()) and time.monotonic() < deadline:
        for child in left:
            os.kill(child, signal.SIGKILL)
        time.sleep(POLL_SECONDS)
        reap(process)


def reap(process: subprocess.Popen[bytes]) -> None:
    """Collects the children that have ended, because tests take a zombie for alive."""
    with contextlib.suppress(ChildProcessError):
        while ended := os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT):
            if ended.si_pid == process.pid and process.returncode is None:
                process.wait()
            else:
                os.waitpid(ended.si_pid, 0)


def children() -> list[int]:
    found = []
    for status in Path("/proc").glob("[0-9]*/status"):
        with contextlib.suppress(OSError):
            if f"\nPPid:\t{os.getpid()}\n" in status.read_text(errors="replace"):
                found.append(int(status.parent.name))
    return found
