"""A private containerd, alone or on each machine of a cluster.

Needs root, a C compiler, and Debian's containerd, runc and containernetworking-plugins.
"""

import contextlib
import hashlib
import io
import json
import signal
import subprocess
import tarfile
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

from cluster import Cluster, MakeCluster, end, started_many

PAUSE = "sandbox.test/pause:1"
PAUSE_SOURCE = """
#include <signal.h>
#include <unistd.h>
int main(void) { signal(SIGCHLD, SIG_IGN); signal(SIGTERM, _exit); for (;;) pause(); }
"""
CONFIG = """
version = 2
root = "{folder}/root"
state = "{folder}/state"
disabled_plugins = ["io.containerd.internal.v1.opt"]
[grpc]
address = "{folder}/containerd.sock"
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "{pause}"
netns_mounts_under_state_dir = true
restrict_oom_score_adj = {restrict}
# The defaults of containerd 2.
enable_unprivileged_ports = true
enable_unprivileged_icmp = true
[plugins."io.containerd.grpc.v1.cri".cni]
bin_dir = "{folder}/bin"
conf_dir = "{folder}/net.d"
[plugins."io.containerd.grpc.v1.cri".registry]
config_path = "{folder}/certs.d"
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runsc]
runtime_type = "io.containerd.runsc.v1"
options = {{ TypeUrl = "io.containerd.runsc.v1.options", ConfigPath = "{folder}/runsc.toml" }}
"""
# The kernel's stack, in the pod's namespace. On new kernels Debian's runsc takes each namespace for
# the node's, and refuses to put its own stack there.
RUNSC = """
root = "{folder}/runsc"
[runsc_config]
network = "host"
"""
HANDLER = """
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.{name}]
runtime_type = "io.containerd.runc.v2"
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.{name}.options]
Root = "{folder}/{name}"
"""
# Kubernetes' suite expects the second.
HANDLERS = ("runc", "test-handler")
CAP_SYS_RESOURCE = 1 << 24


def may_lower_oom() -> bool:
    capabilities = Path("/proc/self/status").read_text().partition("CapEff:")[2].split()[0]
    return bool(int(capabilities, 16) & CAP_SYS_RESOURCE)


def tar(files: Mapping[str, bytes]) -> bytes:
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w") as archive:
        for name, content in files.items():
            entry = tarfile.TarInfo(name)
            entry.size, entry.mode = len(content), 0o755
            archive.addfile(entry, io.BytesIO(content))
    return packed.getvalue()


def pack_program(program: Path, name: str, target: Path) -> Path:
    """An image whose only file and entry point is a static program."""
    layer = tar({program.name: program.read_bytes()})
    config = {
        "architecture": subprocess.getoutput("dpkg --print-architecture"),
        "os": "linux",
        "config": {"Entrypoint": [f"/{program.name}"]},
        "rootfs": {"type": "layers", "diff_ids": [f"sha256:{hashlib.sha256(layer).hexdigest()}"]},
    }
    manifest = [{"Config": "config.json", "RepoTags": [name], "Layers": ["layer.tar"]}]
    files = {
        "layer.tar": layer,
        "config.json": json.dumps(config).encode(),
        "manifest.json": json.dumps(manifest).encode(),
    }
    target.write_bytes(tar(files))
    return target


def compile_static(source: str, target: Path) -> Path:
    line = ["cc", "-Os", "-static", "-xc", "-", "-o", str(target)]
    subprocess.run(line, input=source, text=True, check=True)
    return target


def pack_pause(folder: Path) -> Path:
    return pack_program(compile_static(PAUSE_SOURCE, folder / "pause"), PAUSE, folder / "pause.tar")


class Containerd:
    """All its files are in `folder`, but for the sockets in /run/containerd/s and CNI's cache.

    `enter` is the command that leads into the kubelet's namespaces. Take the node down before
    `stop`: containers outlive containerd. With `pause`, from `pack_pause`, it needs no compiler.
    """

    def __init__(
        self, folder: Path, log: Path, enter: Sequence[str | Path] = (), pause: Path | None = None
    ) -> None:
        self.folder, self.log, self.enter = folder, log, enter
        self.socket = folder / "containerd.sock"
        self.flag = f"--container-runtime-endpoint=unix://{self.socket}"
        self.process: subprocess.Popen[bytes] | None = None
        (folder / "bin").mkdir(parents=True)
        (folder / "bin/loopback").symlink_to(Path("/usr/lib/cni/loopback").resolve(strict=True))
        handlers = "".join(HANDLER.format(folder=folder, name=name) for name in HANDLERS)
        config = CONFIG.format(folder=folder, pause=PAUSE, restrict=json.dumps(not may_lower_oom()))
        (folder / "config.toml").write_text(config + handlers)
        (folder / "runsc.toml").write_text(RUNSC.format(folder=folder))
        self.pause = pause or pack_pause(folder)
        log.write_text("")

    def start(self) -> None:
        self.socket.unlink(missing_ok=True)
        line = [*self.enter, "containerd", f"--config={self.folder}/config.toml"]
        with self.log.open("ab") as out:
            self.process = subprocess.Popen(line, stdout=out, stderr=out, start_new_session=True)
        deadline = time.monotonic() + 60
        while not self.socket.exists():
            if self.process.poll() is not None or time.monotonic() > deadline:
                raise RuntimeError(f"containerd does not start: see {self.log}")
            time.sleep(0.05)
        self.import_images(self.pause)

    def stop(self) -> None:
        if self.process:
            end(self.process)

    @contextlib.contextmanager
    def hung(self) -> Iterator[None]:
        """Its socket stays open meanwhile, but no call is answered."""
        assert self.process
        self.process.send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            self.process.send_signal(signal.SIGCONT)

    def add_handler(self, name: str, runc: Path | None = None) -> None:
        """Takes effect at the next start."""
        with (self.folder / "config.toml").open("a") as config:
            config.write(HANDLER.format(folder=self.folder, name=name))
            if runc:
                config.write(f'BinaryName = "{runc}"\n')

    def ctr(self, *words: str) -> str:
        line = ["ctr", f"--address={self.socket}", "--namespace=k8s.io", *words]
        return subprocess.check_output(line, text=True)

    def import_images(self, archive: Path) -> None:
        self.ctr("images", "import", str(archive))


@contextlib.contextmanager
def on_machines(
    orchestrator: Path,
    log: Path,
    masters: int,
    nodes: int,
    *flags: str,
    make: MakeCluster = Cluster,
) -> Iterator[tuple[Cluster, dict[str, Containerd]]]:
    """As `started_many`, with each machine's containerd by the machine's name."""
    runtimes: dict[str, Containerd] = {}
    with contextlib.ExitStack() as undo:
        top = Path(undo.enter_context(tempfile.TemporaryDirectory(prefix="containerd.")))
        pause = pack_pause(top)

        def start_missing(cluster: Cluster) -> None:
            for folder in cluster.machines():
                name = folder.name
                # The machine's `up` has begun, and waits for its runtime.
                if name not in runtimes and (folder / "output").exists():
                    enter = cluster.on_machine(name)
                    own_log = log.with_stem(f"{log.stem}-{name}-containerd")
                    runtimes[name] = Containerd(top / name, own_log, enter, pause)
                    undo.callback(runtimes[name].stop)
                    runtimes[name].start()

        flags += (f"--container-runtime-endpoint=unix://{top}/{{machine}}/containerd.sock",)
        fresh = started_many(
            orchestrator, log, masters, nodes, *flags, meanwhile=start_missing, make=make
        )
        with fresh as cluster:
            yield cluster, runtimes
