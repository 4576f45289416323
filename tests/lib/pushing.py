"""Images in OCI layouts, and a local cluster whose nodes share no images on disk. Needs root."""

import gzip
import hashlib
import io
import json
import os
import platform
import random
import subprocess
import tarfile
from pathlib import Path

from cluster import Cluster
from kubeapi import Api, Json

OCI = "application/vnd.oci.image."
MANIFEST = f"{OCI}manifest.v1+json"
# The files of one layer.
Files = dict[str, bytes]


def digest_of(content: bytes) -> str:
    return f"sha256:{hashlib.sha256(content).hexdigest()}"


def noise(seed: object, megabytes: float) -> bytes:
    """Bytes that do not compress."""
    return random.Random(str(seed)).randbytes(int(megabytes * 1e6))


def busybox() -> Files:
    return {"bin/busybox": Path("/bin/busybox").read_bytes()}


class Layout:
    """An OCI layout directory with one image, which prints its file /version and waits."""

    def __init__(self, path: Path, *layers: Files) -> None:
        self.path = path
        (path / "blobs/sha256").mkdir(parents=True, exist_ok=True)
        tars = [self.tar(files) for files in layers]
        self.layers = [
            self.add(f"{OCI}layer.v1.tar+gzip", gzip.compress(tar, 1, mtime=0)) for tar in tars
        ]
        script = "echo $(busybox cat /version); trap exit TERM; busybox sleep 999 & wait"
        config = {
            "architecture": {"x86_64": "amd64", "aarch64": "arm64"}[platform.machine()],
            "os": "linux",
            "config": {"Env": ["PATH=/bin"], "Cmd": ["busybox", "sh", "-c", script]},
            "rootfs": {"type": "layers", "diff_ids": [digest_of(tar) for tar in tars]},
        }
        self.manifest = {
            "schemaVersion": 2,
            "mediaType": MANIFEST,
            "config": self.add(f"{OCI}config.v1+json", json.dumps(config).encode()),
            "layers": self.layers,
        }
        entry = self.add(MANIFEST, json.dumps(self.manifest).encode())
        self.digest: str = entry["digest"]
        (path / "index.json").write_text(json.dumps({"schemaVersion": 2, "manifests": [entry]}))
        (path / "oci-layout").write_text('{"imageLayoutVersion": "1.0.0"}')

    @staticmethod
    def tar(files: Files) -> bytes:
        out = io.BytesIO()
        with tarfile.open(fileobj=out, mode="w") as archive:
            for name, content in files.items():
                member = tarfile.TarInfo(name)
                member.size, member.mode = len(content), 0o755
                archive.addfile(member, io.BytesIO(content))
        return out.getvalue()

    def add(self, media: str, content: bytes) -> Json:
        digest = digest_of(content)
        (self.path / "blobs" / digest.replace(":", "/")).write_bytes(content)
        return {"mediaType": media, "digest": digest, "size": len(content)}


class Site:
    """A local cluster, from a thread in its network."""

    def __init__(self, cluster: Cluster, api: Api) -> None:
        self.cluster, self.api, self.home = cluster, api, Path(cluster.home)
        self.environment = {
            "PATH": os.environ["PATH"],
            "HOME": cluster.home,
            "TMPDIR": cluster.home,
            "KUBECONFIG": f"{cluster.home}/kubeconfig",
            "ORCHESTRATOR_DATA_DIR": f"{cluster.home}/data",
        }

    def attempt(self, *line: str | Path, **variables: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            line,
            env=self.environment | variables,
            cwd=self.home,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=300,
            check=False,
        )

    def run(self, *line: str | Path, **variables: str) -> str:
        done = self.attempt(*line, **variables)
        assert done.returncode == 0, f"{line}: {done.stdout[-9000:]}{done.stderr[-9000:]}"
        return done.stdout.strip()

    def orchestrator(self, *words: str | Path) -> str:
        return self.run(self.cluster.orchestrator, *words)

    def push(self, name: str, image: Layout, *flags: str) -> str:
        return self.orchestrator("image", "push", name, "--from", image.path, *flags)

    def address(self, machine: str) -> str:
        rows = [line.split() for line in self.orchestrator("machine", "ls").splitlines()]
        return next(row[2] for row in rows if row[0] == machine)

    def data(self, machine: str) -> Path:
        return self.home / "data/machines" / machine / "data"

    def join(self, name: str, *token_flags: str) -> None:
        """Unlike the machines of `up --masters`, this one has its own folder of images."""
        self.orchestrator("machine", "add", name)
        (self.data(name) / "images").unlink()
        (self.data(name) / "images").mkdir()
        token = self.orchestrator("token", "create", *token_flags)
        master = f"https://{self.address('master-1')}:6443"
        self.orchestrator("machine", "start", name, "--", f"--join={master}", f"--token={token}")
