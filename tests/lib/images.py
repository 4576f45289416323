"""Container images from Debian packages and local files, without a registry or a container engine."""

import hashlib
import io
import json
import os
import shutil
import subprocess
import tarfile
from pathlib import Path
from typing import NamedTuple

PATH = "PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"


class Image(NamedTuple):
    name: str
    layers: str  # names of folders, the lowest first
    config: dict[str, object]


def run(*command: str | Path) -> str:
    return subprocess.check_output(command, text=True)


def unpack_debian(root: Path, packages: list[str], links: dict[str, str]) -> None:
    """The packages with all that they depend on, and BusyBox for every command that they lack."""
    packages = ["bash", "busybox-static", *packages]
    debs = root.with_name("debs")
    (debs / "partial").mkdir(parents=True)
    options = ["Dir::State::status=/dev/null", f"Dir::Cache::archives={debs}", "Dir::Cache::pkgcache="]
    run("apt-get", "install", "-qqyd", "--no-install-recommends", *(f"-o{one}" for one in options), *packages)
    for deb in debs.glob("*.deb"):
        run("dpkg", "-x", deb, root)
    for unused in ("doc", "info", "locale", "man"):
        shutil.rmtree(root / "usr/share" / unused, ignore_errors=True)
    for folder in ("bin", "sbin", "lib", "lib64"):
        if not (root / folder).exists():
            (root / folder).symlink_to(f"usr/{folder}")
    for folder in ("root", "run", "tmp", "var/run"):
        (root / folder).mkdir(parents=True, exist_ok=True)
    (root / "tmp").chmod(0o1777)
    # Debian's ash drops variables with names such as `data-1`, which pods may set.
    links = {"bin/sh": "/bin/bash", **links}
    applets = dict.fromkeys(run(root / "bin/busybox", "--list-full").split(), "/bin/busybox")
    for name, target in (applets | links).items():
        if not os.path.lexists(root / name):
            (root / name).symlink_to(target)


def go_module(module: str) -> Path:
    return Path(json.loads(run("go", "mod", "download", "-json", module))["Dir"])


def write_files(root: Path, files: dict[str, str]) -> None:
    for name, text in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)
        (root / name).chmod(0o755 if text.startswith("#!") else 0o644)


def pack(images: list[Image], layers: Path, target: Path) -> None:
    """In the format of `docker save`."""

    def add(content: bytes, name: str | None = None) -> str:
        entry = tarfile.TarInfo(name or hashlib.sha256(content).hexdigest())
        entry.size = len(content)
        archive.addfile(entry, io.BytesIO(content))
        return entry.name

    used = sorted({layer for image in images for layer in image.layers.split()})
    platform = {"architecture": run("dpkg", "--print-architecture").strip(), "os": "linux"}
    partial, manifest = target.with_suffix(".partial"), []
    with tarfile.open(partial, "w") as archive:
        digests = {name: add(subprocess.check_output(["tar", "--xattrs", "-cC", layers / name, "."])) for name in used}
        for image in images:
            stack = [digests[layer] for layer in image.layers.split()]
            described = {
                **platform,
                "config": {"Env": [PATH], **image.config},
                "rootfs": {"type": "layers", "diff_ids": [f"sha256:{digest}" for digest in stack]},
            }
            manifest.append({"Config": add(json.dumps(described).encode()), "RepoTags": [image.name], "Layers": stack})
        add(json.dumps(manifest).encode(), "manifest.json")
    partial.rename(target)
