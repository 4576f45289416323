"""Runs the pods on a new node with one runtime, and writes their views to OUT/RUNTIME.json."""

import argparse
import contextlib
import fcntl
import json
import os
import signal
import struct
import subprocess
import sys
import tempfile
import termios
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

sys.path.insert(1, str(Path(__file__).resolve().parents[2] / "lib"))

import cases
import fixtures
from cases import SESSIONS, Case
from cluster import Cluster, machine
from compare import BROKEN, NOTE, OURS, REFERENCE, View
from containerd import Containerd
from kubeapi import DEFAULT, PODS, Api, ApiError, Json, entered, manifest, until

REFUSALS = ("StartError", "CreateContainerError", "CreateContainerConfigError")
RESIZED = {"cpu": "400m", "memory": "128Mi"}
INPUT = bytes(range(256)) * 1024


@dataclass
class Pod:
    case: Case
    api: Api
    orchestrator: Path
    patience: float

    def __post_init__(self) -> None:
        self.path = f"{PODS}/{self.case.name}"
        self.status: Json = {}

    def observe(self) -> View:
        pod = manifest("Pod", self.case.name, spec=self.case.spec())
        try:
            self.api.send("POST", f"{PODS}?fieldValidation=Strict", pod)
            try:
                return self.session() if self.case.via in SESSIONS else self.outcome("c")
            finally:
                self.api.send("DELETE", f"{self.path}?gracePeriodSeconds=1")
        except (ApiError, OSError, subprocess.TimeoutExpired) as error:
            return [f"{BROKEN}{error}", f"{NOTE}{json.dumps(self.status)}"]

    def container(self, name: str) -> Json:
        self.status = self.api.get(self.path)["status"]
        lists = ("containerStatuses", "ephemeralContainerStatuses")
        found: list[Json] = [one for field in lists for one in self.status.get(field, [])]
        return next((one for one in found if one["name"] == name), {"state": {}})

    def final_state(self, name: str) -> Json | None:
        state: dict[str, Json] = self.container(name)["state"]
        if state.get("waiting", {}).get("reason") in REFUSALS:
            return state["waiting"]
        may_restart = name == "c" and self.status["phase"] not in ("Succeeded", "Failed")
        return None if may_restart else state.get("terminated")

    def log(self, name: str) -> View:
        text = self.api.send("GET", f"{self.path}/log?container={name}")
        # A terminal ends every line so. The pod `log-crlf` shows what a runtime does with that.
        return lines(text.replace("\r\n", "\n") if "tty" in self.case.settings else text)

    def outcome(self, name: str) -> View:
        state = until("the container's end", lambda: self.final_state(name), self.patience)
        reason, message = f"reason: {state['reason']}", state.get("message", "")
        if state["reason"] in REFUSALS:
            named = f"names {self.case.names}: {self.case.names in message}"
            return ["ends: refused", reason, named, f"{NOTE}{message}"]
        restarts = f"restarts: {self.container(name)['restartCount']}"
        output = [f"> {line}" for line in self.log(name)]
        return [f"ends: {state['exitCode']}", reason, restarts, f"message: {message!r}", *output]

    def is_idle(self) -> bool:
        return "running" in self.container("c")["state"] and "idle" in "".join(self.log("c"))

    def session(self) -> View:
        until("the main process", lambda: self.is_idle() or self.final_state("c"), self.patience)
        if self.final_state("c"):
            return [f"{BROKEN}the main process is gone", *self.outcome("c")]
        match self.case.via:
            case "debug":
                return self.debug()
            case "stdin":
                with tempfile.TemporaryFile(buffering=0) as file:
                    os.pwrite(file.fileno(), INPUT, 0)
                    return self.exec(file.fileno(), "-i")
            case "terminal":
                with terminal() as descriptor:
                    return self.exec(descriptor, "-it")
            case "resized":
                self.resize()
        return self.exec(subprocess.DEVNULL)

    def exec(self, stdin: int, *flags: str) -> View:
        line = [str(self.orchestrator), "exec", self.case.name, *flags, "--", *self.case.command()]
        env = {"KUBECONFIG": str(self.api.kubeconfig), "HOME": str(self.api.kubeconfig.parent)}
        done = subprocess.run(
            line, stdin=stdin, env=env, capture_output=True, timeout=self.patience
        )
        view = [f"ends: {done.returncode}"]
        for mark, data in ((">", done.stdout), ("2>", done.stderr)):
            view += [f"{mark} {one}" for one in lines(data.decode(errors="backslashreplace"))]
        return view

    def debug(self) -> View:
        container: Json = {"name": "debug", "targetContainerName": "c"}
        container |= {"image": cases.image_name("base"), "command": self.case.command()}
        patch = {"spec": {"ephemeralContainers": [container]}}
        self.api.send("PATCH", f"{self.path}/ephemeralcontainers", patch)
        return self.outcome("debug")

    def resize(self) -> None:
        def is_done() -> bool:
            return bool(self.container("c").get("resources", {}).get("limits") == RESIZED)

        container = {"name": "c", "resources": {"limits": RESIZED, "requests": RESIZED}}
        self.api.send("PATCH", f"{self.path}/resize", {"spec": {"containers": [container]}})
        until("the resize", is_done, self.patience)


def lines(text: str) -> View:
    """Keeps carriage returns, and marks a last line that has no end."""
    *whole, rest = text.split("\n")
    return [*whole, f"{rest} (no newline)"] if rest else whole


@contextlib.contextmanager
def terminal() -> Iterator[int]:
    outer, inner = os.openpty()
    try:
        fcntl.ioctl(inner, termios.TIOCSWINSZ, struct.pack("4H", 31, 97, 0, 0))
        yield inner
    finally:
        os.close(inner)
        os.close(outer)


@contextlib.contextmanager
def node(args: argparse.Namespace) -> Iterator[Cluster]:
    log = args.out / f"{args.runtime}-up.log"
    with contextlib.ExitStack() as after_down, machine(args.orchestrator, log) as cluster:
        cluster.add_address()
        resolver = Path(cluster.home, "resolv.conf")
        resolver.write_text("nameserver 198.51.100.53\nsearch node.test\n")
        flags = ["--eviction-hard=", "--node-name=node", f"--resolv-conf={resolver}"]
        if args.runtime == OURS:
            cluster.up(*flags)
            cluster.import_images(args.images / "images.tar")
        else:
            folder = Path(after_down.enter_context(tempfile.TemporaryDirectory()))
            pause = args.images / "pause.tar"
            runtime = Containerd(folder, args.out / "containerd.log", cluster.enter, pause)
            after_down.callback(runtime.stop)
            runtime.start()
            runtime.import_images(args.images / "images.tar")
            cluster.up(*flags, runtime.flag)
        yield cluster


def observe_all(api: Api, chosen: list[Case], args: argparse.Namespace) -> dict[str, View]:
    version = api.get("/api/v1/nodes/node")["status"]["nodeInfo"]["containerRuntimeVersion"]
    if version.startswith(REFERENCE) != (args.runtime == REFERENCE):
        raise SystemExit(f"the node runs {version}, not {args.runtime}")
    data = {"a": "one\n", "b": "two\n"}
    api.send("POST", f"{DEFAULT}/configmaps", manifest("ConfigMap", "files", data=data))
    api.send("POST", f"{DEFAULT}/secrets", manifest("Secret", "files", stringData=data))
    pods = [Pod(case, api, args.orchestrator, args.patience) for case in chosen]
    views: dict[str, View] = {}
    broken_in_a_row = 0
    pool = ThreadPoolExecutor(min(8, 2 * len(os.sched_getaffinity(0))))
    try:
        for case, view in zip(chosen, pool.map(Pod.observe, pods), strict=True):
            views[case.name] = view
            if len(views) % 50 == 1:
                print(f"{version}: pod {len(views)} of {len(pods)}", flush=True)
            broken_in_a_row = broken_in_a_row + 1 if view[0].startswith(BROKEN) else 0
            if broken_in_a_row == 12:
                print(f"{version}: giving up at {case.name}: {view}")
                break
    finally:
        pool.shutdown(cancel_futures=True)
    return views


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("runtime", choices=[OURS, REFERENCE])
    for name in ("orchestrator", "images", "out"):
        parser.add_argument(name, type=Path)
    parser.add_argument("--only", default="", help="a pattern for the names of the pods")
    parser.add_argument("--patience", type=float, default=60, help="seconds for each wait")
    args = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    chosen = cases.read(args.only)
    fixtures.isolate()
    for case in chosen:
        if any(word.startswith("node") for word in case.settings):
            fixtures.make_node_folder(case)
    with node(args) as cluster, entered(cluster) as api:
        views = observe_all(api, chosen, args)
        (args.out / f"{args.runtime}.json").write_text(json.dumps(views, indent=1))


if __name__ == "__main__":
    main()
