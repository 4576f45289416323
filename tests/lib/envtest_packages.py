"""Other projects' Go packages whose tests start envtest, and the build of their test binaries."""

import os
import shutil
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from cluster import ROOT

MODULES = {
    "controller-runtime": ("sigs.k8s.io/controller-runtime", "v0.25.3"),
    "ssa": ("github.com/fluxcd/pkg/ssa", "v0.78.0"),
    "trust-manager": ("github.com/cert-manager/trust-manager", "v0.25.0"),
    "jobset": ("sigs.k8s.io/jobset", "v0.12.0"),
}
CLIENT_GO = "k8s.io/client-go@v0.37.2"
# As tests/tools/fetch compiles clients, so that both share Go's cache.
GO_VARIABLES = {"CGO_ENABLED": "0", "GOGC": "400", "GOMEMLIMIT": "2GiB"}
GO_FLAGS = (
    "-buildvcs=false",
    "-gcflags=all=-N -l -dwarf=false",
    "-gcflags=std=-dwarf=false",
    "-ldflags=-s -w",
)


class Package(NamedTuple):
    project: str
    path: str
    uses_ginkgo: bool = True
    # A pattern for `go test -skip`.
    skip: str = ""

    @property
    def name(self) -> str:
        short = self.path.removeprefix("pkg/").removeprefix("test/integration/")
        return str(Path(self.project, short))

    @property
    def file_stem(self) -> str:
        return self.name.replace("/", "-")

    @property
    def import_path(self) -> str:
        return str(Path(MODULES[self.project][0], self.path))

    @property
    def version(self) -> str:
        return MODULES[self.project][1]

    def source(self, folder: Path) -> Path:
        """The copy of the module, from which the tests read their CRDs."""
        return folder / f"{self.project}@{self.version}"

    def binary(self, folder: Path) -> Path:
        return folder / f"{self.file_stem}@{self.version}.test"


PACKAGES = (
    Package("controller-runtime", "pkg/builder"),
    Package("controller-runtime", "pkg/cache"),
    Package("controller-runtime", "pkg/client"),
    # The two skipped subtests download kube-apiserver 1.28.
    Package("controller-runtime", "pkg/client/apiutil", skip="^Test/^aggregatedDiscovery=false$"),
    Package("controller-runtime", "pkg/cluster"),
    Package("controller-runtime", "pkg/controller"),
    Package("controller-runtime", "pkg/controller/controllerutil"),
    Package("controller-runtime", "pkg/envtest"),
    Package("controller-runtime", "pkg/handler"),
    Package("controller-runtime", "pkg/internal/controller"),
    Package("controller-runtime", "pkg/internal/recorder"),
    Package("controller-runtime", "pkg/internal/testing/controlplane"),
    Package("controller-runtime", "pkg/manager"),
    Package("controller-runtime", "pkg/manager/internal/integration"),
    Package("controller-runtime", "pkg/metrics/filters"),
    Package("controller-runtime", "pkg/reconcile"),
    Package("controller-runtime", "pkg/source"),
    Package("controller-runtime", "pkg/webhook"),
    Package("ssa", ".", uses_ginkgo=False),
    Package("ssa", "jsondiff", uses_ginkgo=False),
    Package("trust-manager", "test/integration/bundle"),
    Package("trust-manager", "test/integration/clusterbundle"),
    Package("jobset", "test/integration/controller"),
    Package("jobset", "test/integration/webhook"),
)


def select(names: Sequence[str]) -> list[Package]:
    """The packages of these names or projects, in the order of the names."""
    selected = []
    for name in names:
        found = [package for package in PACKAGES if name in (package.project, package.name)]
        if not found:
            known = "\n  ".join(package.name for package in PACKAGES)
            sys.exit(f"there is no project or package {name}; the packages are:\n  {known}")
        selected += found
    return list(dict.fromkeys(selected))


def build(packages: Sequence[Package], folder: Path) -> None:
    """Builds the test binaries that the folder lacks."""
    missing = [package for package in packages if not package.binary(folder).exists()]
    if missing:
        write_module(folder)

    for package in missing:
        print(f"building {package.name} {package.version}", file=sys.stderr)
        if not package.source(folder).exists():
            copy_source(package, folder)
        link(package.binary(folder), "test", "-c", "-vet=off", target=package.import_path)


def build_starter(folder: Path) -> Path:
    """Builds the program that only starts envtest, if the folder lacks it."""
    binary = folder / f"start@{MODULES['controller-runtime'][1]}"
    if not binary.exists():
        write_module(folder)
        shutil.copy(ROOT / "tests/tools/envtest-start.go", folder / "module")
        link(binary, "build", target="envtest-start.go")
    return binary


def write_module(folder: Path) -> None:
    """One module requires all packages, also unselected ones, so client-go is compiled once."""
    (folder / "module").mkdir(parents=True, exist_ok=True)
    (folder / "module/go.mod").write_text("module suites\n\ngo 1.26.0\n")
    go(folder, "get", "-t", CLIENT_GO, *(f"{it.import_path}@{it.version}" for it in PACKAGES))


def copy_source(package: Package, folder: Path) -> None:
    cached = go(folder, "list", "-m", "-f={{.Dir}}", MODULES[package.project][0])
    copy = folder / "source.new"
    shutil.rmtree(copy, ignore_errors=True)
    shutil.copytree(cached, copy)

    # A Go module keeps no file modes, and some tests run scripts.
    for path in (copy, *copy.rglob("*")):
        path.chmod(0o755 if path.is_dir() or path.suffix == ".sh" else 0o644)
    copy.rename(package.source(folder))


def link(binary: Path, *command: str, target: str) -> None:
    unfinished = Path(f"{binary}.new")
    go(binary.parent, *command, *GO_FLAGS, f"-o={unfinished}", target)
    unfinished.chmod(0o755)
    unfinished.rename(binary)


def go(folder: Path, *arguments: str) -> str:
    done = subprocess.run(
        ["go", *arguments],
        cwd=folder / "module",
        env=os.environ | GO_VARIABLES,
        capture_output=True,
        text=True,
        check=False,
    )
    if done.returncode != 0:
        sys.exit(f"go {' '.join(arguments)} failed:\n{done.stdout}{done.stderr}")
    return done.stdout.strip()
