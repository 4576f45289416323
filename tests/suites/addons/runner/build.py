"""Builds the images of add-ons from Go modules, Debian and conda-forge, without a registry.

A recipe runs every time. That is quick, because programs and layers are kept in the cache.
"""

import hashlib
import inspect
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from images import PATH, run, unpack_debian, write_files

SUITE = Path(__file__).resolve().parents[1]
FILES = SUITE / "files"
SITE_PACKAGES = "usr/local/lib/python3.11/dist-packages"
OCI = "application/vnd.oci.image."
MANIFEST = f"{OCI}manifest.v1+json"
# The path of the suite's own module of Go programs.
OWN = "github.com/cert-manager/cert-manager/programs"
# Without optimization, which compiles faster.
GO_FLAGS = ["-mod=mod", "-buildvcs=false", "-gcflags=all=-N -l -dwarf=false", "-ldflags=-s -w"]
GO_ENVIRONMENT = {"CGO_ENABLED": "0"}
# For each "MODULE FILE", texts and their replacements. The empty text stands for the whole file.
Patches = dict[str, list[tuple[str, str]]]


class Blob(NamedTuple):
    digest: str
    size: int

    def described(self, kind: str) -> dict[str, object]:
        return {"mediaType": OCI + kind, "digest": self.digest, "size": self.size}


def fingerprint(*parts: object) -> str:
    return hashlib.sha256(repr(parts).encode()).hexdigest()


class Build:
    """The images and manifests of one add-on."""

    def __init__(self, cache: Path, charts: Path | None, out: Path) -> None:
        self.cache = cache
        self.charts = charts
        # The folder of manifests and charts, in which the job's commands run.
        self.out = out
        # The manifest of each repository, whose name lacks the registry.
        self.images: dict[str, Blob] = {}
        for folder in ("blobs", "layers", "programs"):
            (cache / folder).mkdir(parents=True, exist_ok=True)

    # Sources

    def go_command(self, *words: str) -> str:
        module = self.cache / "module"
        files = sorted(one for one in (SUITE / "go").rglob("*") if one.is_file())
        wanted = fingerprint([one.read_text() for one in files])
        stamp = module / "stamp"

        def go(*words: str) -> str:
            environment = os.environ | GO_ENVIRONMENT
            return subprocess.check_output(["go", *words], cwd=module, env=environment, text=True)

        if not stamp.exists() or stamp.read_text() != wanted:
            print("resolving the Go modules", flush=True)
            for folder in (module, self.cache / "programs"):
                shutil.rmtree(folder, ignore_errors=True)
            shutil.copytree(SUITE / "go", module)
            # All at once, so that no later program changes the versions of an earlier one.
            go("list", "-mod=mod", "-deps", "tool", "./...")
            stamp.write_text(wanted)
        return go(*words)

    def source(self, module: str) -> Path:
        return Path(json.loads(self.go_command("mod", "download", "-json", module))["Dir"])

    def program(self, package: str, patches: Patches | None = None) -> Path:
        self.go_command("version")
        suffix = f"-{fingerprint(patches)[:8]}" if patches else ""
        program = self.cache / "programs" / (package.replace("/", "_") + suffix)
        if program.exists():
            return program

        print(f"building {package}", flush=True)
        module = self.cache / "module"
        for kind in ("mod", "sum"):
            shutil.copy(module / f"go.{kind}", module / f"patched.{kind}")
        for name in {place.split()[0] for place in patches or {}}:
            copy = self.cache / "patched" / name
            shutil.rmtree(copy, ignore_errors=True)
            shutil.copytree(self.source(name), copy)
            self.go_command("mod", "edit", f"-replace={name}={copy}", "patched.mod")
        for place, changes in (patches or {}).items():
            file = self.cache.joinpath("patched", *place.split())
            for old, new in changes:
                file.write_text(replaced(file.read_text(), old, new) if old else new)
        self.go_command("build", "-modfile=patched.mod", *GO_FLAGS, "-o", str(program), package)
        return program

    def standalone_program(self, module: str, package: str) -> Path:
        """Builds a package of MODULE@VERSION with the libraries of that release.

        That compiles client-go once more, so it is for programs that do not fit `go/go.mod`.
        """
        source = str(self.source(module))
        program = self.cache / "programs" / f"{module}/{package}".replace("/", "_")
        if not program.exists():
            print(f"building {package} of {module}", flush=True)
            self.go_command("-C", source, "build", *GO_FLAGS, "-o", str(program), f"./{package}")
        return program

    def published(self, name: str) -> Path:
        """Returns a chart that is in no Go module."""
        if self.charts is None or not (self.charts / name).exists():
            raise FileNotFoundError(f"--charts lacks {name}: see tests/docs/addons.md")
        return self.charts / name

    def rendered(self, name: str) -> None:
        """Gives the job a chart of what `helm template` has made of one."""
        files = {
            "Chart.yaml": f"apiVersion: v2\nname: {name}\nversion: 0.0.0\n",
            "rendered.yaml": self.published(f"{name}-chart.yaml").read_text(),
            "templates/all.yaml": '{{ .Files.Get "rendered.yaml" }}',
        }
        write_files(self.out / name, files)

    def keep(self, name: str, source: Path) -> None:
        """Gives the job a file or folder under that name."""
        (self.out / name).symlink_to(source)

    # Layers

    def blob(self, digest: str) -> Path:
        return self.cache / "blobs" / digest.removeprefix("sha256:")

    def store(self, content: bytes) -> Blob:
        blob = Blob(f"sha256:{hashlib.sha256(content).hexdigest()}", len(content))
        if not self.blob(blob.digest).exists():
            partial = self.blob(blob.digest).with_suffix(f".{os.getpid()}")
            partial.write_bytes(content)
            partial.rename(self.blob(blob.digest))
        return blob

    def layer(self, fill: Callable[[Path], object], *inputs: object) -> Blob:
        """Returns what `fill` puts into an empty folder. It runs once for the same inputs."""
        record = self.cache / "layers" / fingerprint(inspect.getsource(fill), inputs)
        if not record.exists():
            with tempfile.TemporaryDirectory() as folder:
                # apt downloads as a user of its own.
                Path(folder).chmod(0o755)
                root = Path(folder, "root")
                root.mkdir()
                fill(root)
                blob = self.store(subprocess.check_output(["tar", "--xattrs", "-cC", root, "."]))
            record.write_text(json.dumps(blob))
        return Blob(*json.loads(record.read_text()))

    def files(self, files: dict[str, str], links: dict[str, str] | None = None) -> Blob:
        def fill(root: Path) -> None:
            write_files(root, files)
            for name, target in (links or {}).items():
                (root / name).parent.mkdir(parents=True, exist_ok=True)
                (root / name).symlink_to(target)

        return self.layer(fill, files, links)

    def file(self, source: Path, place: str) -> Blob:
        def fill(root: Path) -> None:
            (root / place).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(source, root / place)

        return self.layer(fill, source.name, source.stat().st_mtime, place)

    def go(self, package: str, place: str) -> Blob:
        return self.file(self.program(package), place)

    def conda(self, package: str, program: str, place: str) -> Blob:
        """Returns a layer with one program of a package of conda-forge."""

        def fill(root: Path) -> None:
            prefix = root.with_name("conda")
            run("micromamba", "create", "-qyp", prefix, "-c", "conda-forge", "--no-deps", package)
            (root / place).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(prefix / "bin" / program, root / place)

        return self.layer(fill, package, program, place)

    def debian(self, packages: str = "") -> Blob:
        """Returns a base layer with these packages, Bash and BusyBox."""

        def fill(root: Path) -> None:
            unpack_debian(root, ["coreutils", *packages.split()], {})

        return self.layer(fill, packages)

    def pip(self, packages: str) -> Blob:
        """Returns a layer with packages of PyPI, for Debian's `python3`."""

        def fill(root: Path) -> None:
            target = root / SITE_PACKAGES
            options = ["--python-version=3.11", "--only-binary=:all:", "--no-warn-conflicts"]
            # pip chooses conditional dependencies for the Python that it runs with.
            pip = [sys.executable, "-m", "pip", "--python=/usr/bin/python3", "install", "--quiet"]
            run(*pip, f"--target={target}", *options, *packages.split())
            for script in target.glob("bin/*"):
                text = re.sub("^#!.*", "#!/usr/bin/python3", script.read_text())
                write_files(root, {f"usr/local/bin/{script.name}": text})

        return self.layer(fill, packages)

    def user(self, name: str, number: int) -> Blob:
        """Returns a layer with a user, a home and /tmp, as a base image has them."""

        def fill(root: Path) -> None:
            users = f"root:x:0:0::/root:/bin/sh\n{name}:x:{number}:{number}::/home/{name}:/bin/sh\n"
            groups = f"root:x:0:\n{name}:x:{number}:\n"
            write_files(root, {"etc/passwd": users, "etc/group": groups})
            own(root, number, f"home/{name}")
            (root / "tmp").mkdir()
            (root / "tmp").chmod(0o1777)

        return self.layer(fill, name, number)

    # Images

    def image(self, repository: str, *layers: Blob, **config: object) -> None:
        described = {
            "architecture": run("dpkg", "--print-architecture").strip(),
            "os": "linux",
            "config": {"Env": [PATH], **config},
            "rootfs": {"type": "layers", "diff_ids": [layer.digest for layer in layers]},
        }
        manifest = {
            "schemaVersion": 2,
            "mediaType": MANIFEST,
            "config": self.store(json.dumps(described).encode()).described("config.v1+json"),
            "layers": [layer.described("layer.v1.tar") for layer in layers],
        }
        self.images[repository] = self.store(json.dumps(manifest).encode())

    def go_image(self, repository: str, package: str, place: str, user: int = 0) -> None:
        self.distroless(repository, self.program(package), place, user)

    def distroless(self, repository: str, program: Path, place: str, user: int) -> None:
        """Makes an image that holds little but its entry point."""
        layers = (self.user("nonroot", 65532), self.file(program, place))
        self.image(repository, *layers, Entrypoint=[f"/{place}"], User=str(user))

    def busybox(self) -> None:
        """Makes the image `busybox`, for the workloads of jobs."""
        self.image("library/busybox", self.debian(), Cmd=["sh"])

    def export(self, repository: str, name: str) -> None:
        """Takes an image from the mirror, and gives it to the job as an OCI layout."""
        image = self.images.pop(repository)
        manifest = json.loads(self.blob(image.digest).read_text())
        index = {"schemaVersion": 2, "manifests": [image.described("manifest.v1+json")]}
        files = {"index.json": json.dumps(index), "oci-layout": '{"imageLayoutVersion": "1.0.0"}'}
        write_files(self.out / name, files)
        blobs = self.out / name / "blobs/sha256"
        blobs.mkdir(parents=True)
        for part in (image._asdict(), manifest["config"], *manifest["layers"]):
            shutil.copy(self.blob(part["digest"]), blobs)


def own(root: Path, user: int, *folders: str) -> None:
    for folder in folders:
        (root / folder).mkdir(parents=True, exist_ok=True)
        run("chown", "-R", str(user), root / folder)
        run("chmod", "-R", "u+w", root / folder)


def replaced(text: str, old: str, new: str) -> str:
    if old not in text:
        raise LookupError(f"a recipe replaces {old!r}, which its source lacks")
    return text.replace(old, new)
