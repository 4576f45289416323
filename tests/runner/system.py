"""The system packages that the tests need, and their installation with apt."""

import os
import shutil
import subprocess
import sys
from collections.abc import Iterable
from pathlib import Path

# A program or a file that shows each package to be installed.
EVIDENCE = {
    "binutils": "objdump",
    "busybox-static": "/usr/share/doc/busybox-static",
    "ca-certificates": "update-ca-certificates",
    "chromium": "chromium",
    "containerd": "containerd",
    "containernetworking-plugins": "/usr/lib/cni/bridge",
    "cpio": "cpio",
    "curl": "curl",
    "debian-archive-keyring": "/usr/share/keyrings/debian-archive-keyring.gpg",
    "dpkg": "dpkg-deb",
    "e2fsprogs": "mkfs.ext4",
    "faketime": "faketime",
    "fonts-inter": "/usr/share/fonts/opentype/inter",
    "gcc": "cc",
    "gcc-aarch64-linux-gnu": "aarch64-linux-gnu-gcc",
    "git": "git",
    "iperf3": "iperf3",
    "iproute2": "ip",
    "iptables": "iptables-legacy",
    "jq": "jq",
    "jsonnet": "jsonnet",
    "libc6-dev-arm64-cross": "/usr/aarch64-linux-gnu/include/stdio.h",
    "libcap2-bin": "setcap",
    "libprotobuf-dev": "/usr/include/google/protobuf/descriptor.proto",
    "make": "make",
    "mmdebstrap": "mmdebstrap",
    "nftables": "nft",
    "openssh-client": "ssh",
    "openssl": "openssl",
    "podman": "podman",
    "postgresql": "/usr/lib/postgresql",
    "protobuf-compiler": "protoc",
    "qemu-system-x86": "qemu-system-x86_64",
    "radvd": "radvd",
    "restic": "restic",
    "ripgrep": "rg",
    "rpm": "rpmbuild",
    "runc": "runc",
    "runsc": "runsc",
    "skopeo": "skopeo",
    "strace": "strace",
    "systemd": "systemd-analyze",
    "tcpdump": "tcpdump",
    "uidmap": "newuidmap",
    "util-linux": "nsenter",
    "wireguard-go": "wireguard-go",
    "wireguard-tools": "wg",
    "wrk": "wrk",
    "zstd": "zstd",
}
# Without root, the tests that need any other package are skipped.
INDISPENSABLE = frozenset({"curl", "gcc", "git", "make", "openssl"})


def is_root() -> bool:
    return os.geteuid() == 0


def refusal_of_root() -> str:
    """Why the tests that need root cannot run here, as the harness says it. Empty if they can."""
    probe = Path(__file__).resolve().parents[1] / "src/probe.sh"
    return subprocess.run([probe, "root"], stdout=subprocess.PIPE, text=True).stdout.strip()


def is_installed(package: str) -> bool:
    evidence = EVIDENCE[package]
    return Path(evidence).exists() if evidence.startswith("/") else bool(shutil.which(evidence))


def install(packages: Iterable[str]) -> None:
    """Installs those that are missing; without root, names them."""
    missing = sorted({package for package in packages if not is_installed(package)})
    if not is_root():
        if needed := " ".join(sorted(INDISPENSABLE.intersection(missing))):
            sys.exit(f"tests/run: packages are missing (as root: apt-get install {needed})")
        if missing:
            print("not installed, for want of root:", *missing)
        return
    # tests/tools/fetch downloads packages too, so it needs the lists in any case.
    if missing or not any(Path("/var/lib/apt/lists").glob("*Packages*")):
        subprocess.run(["apt-get", "update", "-qq"], check=bool(missing))
    if missing:
        print("installing", *missing)
        subprocess.run(
            ["apt-get", "install", "-y", "-qq", "--no-install-recommends", *missing],
            env={**os.environ, "DEBIAN_FRONTEND": "noninteractive"},
            stdout=subprocess.DEVNULL,
            check=True,
        )
