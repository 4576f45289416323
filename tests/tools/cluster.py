"""A temporary cluster in a network namespace without a default route. Needs root."""

import contextlib
import os
import shutil
import signal
import subprocess
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target"))
NODE_ADDRESS = "198.51.100.1"
STORE = f"https://{NODE_ADDRESS}:2379"


class Cluster:
    """The commands of one cluster, or of its second node."""

    def __init__(self, namespace: str, home: str, orchestrator: Path, log: Path) -> None:
        self.namespace, self.home, self.orchestrator, self.log = namespace, home, orchestrator, log
        self.data = f"--data-dir={home}/data"
        self.process: subprocess.Popen[bytes] | None = None
        self.enter = ["nsenter", f"--net=/run/netns/{namespace}", "--"]
        self.kubeconfig = f"--kubeconfig={home}/kubeconfig"

    def start(self, log: Path, *command: str | Path) -> subprocess.Popen[bytes]:
        env = {"PATH": os.environ["PATH"], "HOME": self.home, "TMPDIR": self.home, "GOGC": "300"}
        with log.open("wb") as out:
            line = [*self.enter, *command]
            return subprocess.Popen(line, stdin=subprocess.DEVNULL, stdout=out, stderr=out, env=env, process_group=0)

    def run(self, *command: str | Path) -> None:
        subprocess.run([*self.enter, *command], check=True, stdout=subprocess.DEVNULL)

    def up(self, *flags: str) -> None:
        self.launch("up", self.kubeconfig, *flags)

    def launch(self, *command: str) -> None:
        self.process = self.start(self.log, self.orchestrator, *command, self.data)
        deadline = time.monotonic() + 120
        while "is ready" not in self.log.read_text():
            if self.process.poll() is not None or time.monotonic() > deadline:
                raise RuntimeError(f"the cluster does not start: see {self.log}")
            time.sleep(0.2)

    def down(self, *flags: str) -> None:
        if self.process:
            end(self.process)
        self.run(self.orchestrator, "down", self.data, *flags)

    def import_images(self, archive: Path) -> None:
        self.run(self.orchestrator, "image", "import", self.data, archive)


def end(process: subprocess.Popen[bytes]) -> None:
    process.send_signal(signal.SIGINT)
    try:
        process.wait(60)
    except subprocess.TimeoutExpired:
        process.kill()
        process.wait()


@contextlib.contextmanager
def machine(orchestrator: Path, log: Path) -> Iterator[Cluster]:
    """A network namespace and a folder."""
    namespace = f"cluster-{os.getpid()}-{log.stem}"
    with contextlib.ExitStack() as undo:
        home = undo.enter_context(tempfile.TemporaryDirectory(prefix="cluster."))
        cluster = Cluster(namespace, home, orchestrator, log)
        subprocess.run(["ip", "netns", "add", namespace], check=True)
        undo.callback(subprocess.run, ["ip", "netns", "delete", namespace])
        cluster.run(*"ip link set lo up".split())
        undo.callback(cluster.down, "--purge", cluster.kubeconfig)
        yield cluster


@contextlib.contextmanager
def started(orchestrator: Path, log: Path, *flags: str) -> Iterator[Cluster]:
    with machine(orchestrator, log) as cluster:
        # The node's address, on a link that leads nowhere or to a second node.
        cluster.run(*"ip link add eth0 type veth peer name peer0".split())
        cluster.run(*f"ip address add {NODE_ADDRESS}/24 dev eth0".split())
        for link in ("eth0", "peer0"):
            cluster.run("ip", "link", "set", link, "up")
        cluster.up(*flags)
        yield cluster


@contextlib.contextmanager
def second_node(cluster: Cluster, images: Path) -> Iterator[None]:
    """A kubelet at the other end of the link of a cluster whose store listens at STORE."""
    with machine(cluster.orchestrator, cluster.log.with_stem("second")) as node:
        cluster.run(*f"ip link set peer0 netns {node.namespace}".split())
        node.run(*"ip address add 198.51.100.2/24 dev peer0".split())
        node.run(*"ip link set peer0 up".split())
        node.import_images(images)  # makes the data directory
        pki = shutil.copytree(f"{cluster.home}/data/pki", f"{node.home}/data/pki")
        store = [f"--store-endpoints={STORE}", f"--store-cacert={pki}/store-ca.crt"]
        store += [f"--store-cert={pki}/store-client.crt", f"--store-key={pki}/store-client.key"]
        node.launch("kubelet", "--node-name=second", "--cluster-cidr=10.244.1.0/24", *store)
        yield


def release_build() -> Path:
    subprocess.run("cargo build --release --bin orchestrator".split(), cwd=ROOT, check=True)
    return TARGET / "release/orchestrator"
