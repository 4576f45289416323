"""A control plane with the nodes of `orchestrator simulate`."""

import contextlib
import ctypes
import http.client
import json
import os
import re
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, NamedTuple

from kubeapi import CLONE_NEWNET, LIBC, tls_context

# A wait fails after this many seconds in which no node or pod has changed.
PATIENCE = 300
HEARTBEAT = 10
COUNTS = re.compile(r"(\d+)/\d+ ready, (\d+) times NotReady +pods: (\d+) running, (\d+) started")


class UnavailableError(Exception):
    """The server is away or overloaded."""


class Counts(NamedTuple):
    """What `simulate` has printed last."""

    nodes: int = 0
    not_ready: int = 0
    running: int = 0
    started: int = 0


class Process:
    """A program with its output in a file."""

    def __init__(self, log: Path, *command: str | Path) -> None:
        self.log = log
        env = {"PATH": os.environ["PATH"], "HOME": str(log.parent)}
        with log.open("wb") as out:
            self.child = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=out, stderr=out, env=env
            )

    def output(self) -> str:
        text = self.log.read_text()
        if self.child.poll() is not None:
            sys.exit(f"{self.log.stem} has ended with {self.child.returncode}:\n{text[-2000:]}")
        return text

    def cpu(self) -> float:
        """Seconds of all threads, by the process's clock: /proc rounds to 10 ms."""
        clock = ctypes.c_int()
        if LIBC.clock_getcpuclockid(self.child.pid, ctypes.byref(clock)) != 0:
            sys.exit(f"{self.log.stem} has ended")
        return time.clock_gettime(clock.value)

    def megabytes(self, field: str = "VmRSS") -> int:
        return megabytes(self.child.pid, field)

    def kill(self) -> None:
        self.child.kill()
        self.child.wait()


class Cluster:
    """The server, its simulations, and a connection to it for each thread."""

    def __init__(self, binary: Path, undo: contextlib.ExitStack, up: Path | None = None) -> None:
        """`binary` plays the nodes, and is the server too unless `up` names another."""
        self.binary, self.undo, self.up = binary, undo, up or binary
        self.home = Path(undo.enter_context(tempfile.TemporaryDirectory(prefix="scale.")))
        self.simulations: list[Process] = []
        self.shown = time.monotonic()
        self.local = threading.local()
        self.server = self.start_server()
        self.wait("the start", lambda _: self.is_ready())

    def is_ready(self) -> bool:
        return "is ready" in self.server.output()

    def control_plane(self) -> list[Process]:
        return [self.server]

    def cpu(self) -> float:
        return sum(part.cpu() for part in self.control_plane())

    def megabytes(self) -> int:
        return sum(part.megabytes() for part in self.control_plane())

    def start(self, name: str, *command: str | Path) -> Process:
        return self.spawn(name, *command, f"--kubeconfig={self.home}/kubeconfig")

    def spawn(self, name: str, *command: str | Path) -> Process:
        process = Process(self.home / f"{name}.log", *command)
        self.undo.callback(process.kill)
        print(f"  {name}: pid {process.child.pid}, {process.log}", file=sys.stderr)
        return process

    def start_server(self) -> Process:
        return self.start("up", self.up, "up", "--no-node", f"--data-dir={self.home}/data")

    def add_nodes(self, count: int, *more: str) -> None:
        name, total = f"sim{len(self.simulations)}", self.counts().nodes + count
        flags = f"--nodes={count}", f"--prefix={name}", "--zones=3", *more
        self.simulations.append(self.start(name, self.binary, "simulate", *flags))
        self.wait("nodes", lambda now: now.nodes == total)

    def counts(self) -> Counts:
        texts = (one.output().rpartition("nodes: ")[2] for one in self.simulations)
        rows = (map(int, found.groups()) for text in texts if (found := COUNTS.match(text)))
        return Counts(*(sum(column) for column in zip(*rows, strict=True)))

    def wait(self, what: str, is_done: Callable[[Counts], bool]) -> None:
        last, changed = Counts(), time.monotonic()
        while True:
            for part in self.control_plane():
                part.output()
            counts, now = self.counts(), time.monotonic()
            if counts != last:
                last, changed = counts, now
            if now > self.shown + 10:
                self.shown = now
                used = f"{self.server.cpu():.0f} CPU-s, {self.server.megabytes()} MB"
                print(f"  {time.strftime('%T')} {what}: {counts}; {used}", file=sys.stderr)
            with contextlib.suppress(UnavailableError):
                if is_done(counts):
                    return
            if now > changed + PATIENCE:
                said = "".join(one.output()[-500:] for one in self.simulations)
                sys.exit(f"{what}: no progress for {PATIENCE} s at {counts}\n{said}")
            time.sleep(0.05)

    def request(self, method: str, path: str, body: object = None) -> Any:
        media = "application/merge-patch+json" if method == "PATCH" else "application/json"
        if not hasattr(self.local, "connection"):
            self.local.connection = http.client.HTTPSConnection(
                "127.0.0.1", 6443, timeout=70, context=tls_context(self.home / "kubeconfig")
            )
        try:
            data = None if body is None else json.dumps(body).encode()
            self.local.connection.request(method, path, data, {"Content-Type": media})
            response = self.local.connection.getresponse()
            text = response.read()
        except (OSError, http.client.HTTPException) as error:
            self.local.connection.close()
            raise UnavailableError from error
        if response.status == 429 or response.status >= 500:
            print(f"  {method} {path}: {text.decode().strip()}", file=sys.stderr)
            raise UnavailableError
        # A create that is repeated may have been made.
        if response.status >= 300 and (method, response.status) != ("POST", 409):
            sys.exit(f"{method} {path}: {text.decode()}")
        return json.loads(text)

    def write(self, method: str, path: str, body: object) -> None:
        """Repeats the request until it is answered."""
        self.wait(f"{method} {path}", lambda _: bool(self.request(method, path, body)))

    def touch(self, path: str) -> float:
        """Changes an object, and returns the seconds that this took."""
        start = time.monotonic()
        self.write("PATCH", path, {"metadata": {"annotations": {"touched": str(start)}}})
        return time.monotonic() - start

    def idle_share(self, seconds: float) -> float:
        before = self.server.cpu()
        time.sleep(seconds)
        return (self.server.cpu() - before) / seconds

    def report_memory(self, when: str) -> None:
        now, peak = self.server.megabytes(), self.server.megabytes("VmHWM")
        report(f"resident {when}", f"{now} MB (peak {peak} MB)")


class Stopwatch:
    """Time and the server's CPU time since it was made."""

    def __init__(self, server: Process) -> None:
        self.server, self.start, self.cpu = server, time.monotonic(), server.cpu()

    def read(self) -> tuple[float, float]:
        return time.monotonic() - self.start, self.server.cpu() - self.cpu

    def report(self, what: str, count: int) -> None:
        seconds, cpu = self.read()
        report(what, f"{count} in {seconds:.1f} s, {cpu / count * 1000:.2f} CPU-ms each")


def megabytes(pid: int, field: str = "VmRSS") -> int:
    status = Path(f"/proc/{pid}/status").read_text()
    return int(status.partition(f"{field}:")[2].split()[0]) // 1024


def report(what: str, figure: str) -> None:
    print(f"{what:<44}{figure}", flush=True)


def pod_spec(version: int) -> dict[str, Any]:
    """A pod that is stored with about 10 kB once it runs, as is that of a typical Helm chart."""
    resources = {"requests": {"cpu": "100m", "memory": "128Mi"}}
    env = [
        {"name": f"BACKEND_{nth}_HOST", "value": f"backend-{nth}.shop.svc.cluster.local"}
        for nth in range(44)
    ]
    container = {"name": "app", "image": f"app:v{version}", "resources": resources, "env": env}
    return {"containers": [container]}


def isolate() -> None:
    """Enters a new network namespace, and has signals end the program in order."""
    if LIBC.unshare(CLONE_NEWNET) != 0:
        sys.exit("cannot make a network namespace: run it as root")
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, lambda *_: sys.exit("interrupted"))
