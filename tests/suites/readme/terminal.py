"""The reader's terminal, on a machine with its own network, mounts and home."""

import contextlib
import ctypes
import os
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

from cluster import ROOT, Cluster, end, machine

CLONE_NEWNS = 0x20000
TIMEOUT_SECONDS = 180
# The reader's own project, for `make test`.
MAKEFILE = """\
test:
\torchestrator apply -f orchestrator/examples/hello.yaml
\torchestrator rollout status deployment/hello
\t@echo "data: $$ORCHESTRATOR_DATA_DIR"
"""


def require(condition: object, failure: str) -> None:
    if not condition:
        raise RuntimeError(failure)


class Terminal:
    """Runs commands in a folder that has the examples and the binaries where a clone has them."""

    def __init__(self, cluster: Cluster, builds: bool) -> None:
        self.cluster = cluster
        # Whether Cargo's commands are run, or only compared with the workspace.
        self.builds = builds
        self.home = Path(cluster.home)
        self.folder = self.home / "clone"
        self.jobs: list[subprocess.Popen[bytes]] = []
        self.environment = {
            "HOME": cluster.home,
            "PATH": f"{self.home}/bin:/usr/sbin:/usr/bin:/sbin:/bin",
            "ORCHESTRATOR_CONFIG": "/dev/null",
            # Cgroups are named after this path. With the default, `down` would end the host's pods.
            "ORCHESTRATOR_DATA_DIR": str(self.home / "data"),
        }

    def spawn(self, command: str, log: Path) -> subprocess.Popen[bytes]:
        with log.open("wb") as output:
            process = subprocess.Popen(
                [*self.cluster.enter, "bash", "-eo", "pipefail", "-c", command],
                cwd=self.folder,
                env=self.environment,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                start_new_session=True,
            )
        self.jobs.append(process)
        return process

    def run(self, command: str, *expected: str) -> str:
        """Returns the output of a command, which must succeed and print each expected text."""
        log = self.cluster.log.with_stem("command")
        code = self.spawn(command, log).wait(TIMEOUT_SECONDS)
        self.jobs.pop()

        output = log.read_text()
        require(code == 0, f"`{command}` has exited with {code}:\n{output}")
        for text in expected:
            require(text in output, f"`{command}` has not printed {text!r}:\n{output}")
        return output

    def start(self, command: str, name: str, ready: str) -> str:
        """Leaves a command running, and returns its output once that has the text `ready`."""
        log = self.cluster.log.with_stem(name)
        process = self.spawn(f"exec {command}", log)
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while ready not in (output := log.read_text()):
            is_starting = process.poll() is None and time.monotonic() < deadline
            require(is_starting, f"`{command}` has not printed {ready!r}:\n{output}")
            time.sleep(0.2)
        return output

    def interrupt(self) -> None:
        """Sends Ctrl-C to the latest command that was left running, and waits for its end."""
        end(self.jobs.pop())

    def export(self, command: str, variable: str) -> str:
        """Runs an `export`, and keeps its variable for later commands."""
        self.environment[variable] = self.run(f"{command}; printenv {variable}").strip()
        return self.environment[variable]


def unshare_mounts() -> None:
    if ctypes.CDLL(None, use_errno=True).unshare(CLONE_NEWNS) != 0:
        raise RuntimeError(f"cannot make a mount namespace: {os.strerror(ctypes.get_errno())}")
    subprocess.run(["mount", "--make-rslave", "/"], check=True)


@contextlib.contextmanager
def opened(binaries: Path, etcdctl: Path, logs: Path, builds: bool) -> Iterator[Terminal]:
    unshare_mounts()
    with machine(binaries / "orchestrator", logs / "up.log") as cluster:
        cluster.add_address()
        terminal = Terminal(cluster, builds)
        for folder in ("var/lib", "var/log"):
            # Some CI servers keep the clone there, which the mount would hide.
            if any(path.is_relative_to(f"/{folder}") for path in (ROOT, binaries, etcdctl)):
                continue
            (terminal.home / folder).mkdir(parents=True)
            subprocess.run(["mount", "--bind", terminal.home / folder, f"/{folder}"], check=True)

        for link, target in (
            (terminal.home / "bin/etcdctl", etcdctl),
            (terminal.folder / "target/release", binaries),
            (terminal.folder / "orchestrator", ROOT / "orchestrator"),
        ):
            link.parent.mkdir(parents=True, exist_ok=True)
            link.symlink_to(target)
        (terminal.folder / "Makefile").write_text(MAKEFILE)

        try:
            yield terminal
        finally:
            while terminal.jobs:
                terminal.interrupt()
