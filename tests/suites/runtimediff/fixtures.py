"""What the pods find: their images, and the node's files and devices."""

import os
import shutil
import stat
import struct
import tempfile
from pathlib import Path

from cases import HERE, NODE_FOLDER, Case, image_name
from containerd import compile_static, pack_pause
from images import Image, pack, run, write_files
from kubeapi import LIBC

ECHO = ["/bin/echo", "entrypoint"]
# The layers above `base`, and the configuration.
IMAGES: dict[str, tuple[str, dict[str, object]]] = {
    "base": ("", {}),
    "layered": ("upper", {}),
    "no-passwd": ("no-passwd", {}),
    "linked-etc": ("linked-etc", {}),
    "name": ("", {"User": "app"}),
    "uid": ("", {"User": "1000"}),
    "names": ("", {"User": "app:staff"}),
    "ids": ("", {"User": "4000:5000"}),
    "ghost": ("", {"User": "ghost"}),
    "env": ("", {"Env": ["PATH=/bin", "A=image", "B=x=y", "EMPTY=", "HOME=/image"]}),
    "no-env": ("", {"Env": []}),
    "workdir": ("", {"WorkingDir": "/not/yet", "User": "app"}),
    "volume": ("", {"Volumes": {"/data": {}, "/new": {}}}),
    "usr1": ("", {"StopSignal": "SIGUSR1"}),
    "signal-12": ("", {"StopSignal": "12"}),
    "entrypoint": ("", {"Entrypoint": ECHO, "Cmd": ["cmd", "$(A)"]}),
    "cmd": ("", {"Cmd": ECHO}),
}
FILES = {
    "base/etc/passwd": "root:x:0:0::/root:/bin/sh\napp:x:1000:1001::/home/app:/bin/sh\n",
    "base/etc/group": "root:x:0:\nwheel:x:10:root\nstaff:x:50:app\naudio:x:63:app\napp:x:1001:\n",
    "base/data/file": "image\n",
    "base/data/gone": "image\n",
    "base/data/dir/old": "image\n",
    "base/opt/script": '#!/bin/sh\necho "$0" "$@"\n',
    "upper/data/file": "upper\n",
    "upper/data/.wh.gone": "",
    "upper/data/dir/.wh..wh..opq": "",
    "upper/data/dir/new": "upper\n",
    "no-passwd/etc/.wh.passwd": "",
    "no-passwd/etc/.wh.group": "",
}
LINKS = {
    "base/var/run": "/run",
    "base/links/absolute": "/data",
    "base/links/relative": "../data",
    "base/links/chain": "relative",
    "base/links/above": "../../../data",
    "base/links/dangling": "/run/absent/target",
    "base/links/file": "/data/file",
    "base/links/loop": "loop",
    "linked-etc/etc/resolv.conf": "../run/resolve/stub.conf",
    "linked-etc/etc/hosts": "/data/file",
}
# Prints the state that it was started with. BusyBox changes its signals and gives up a setuid bit.
STATUS_SOURCE = r"""
#include <stdio.h>
#include <string.h>
int main(int count, char **prefixes) {
  char line[4096];
  FILE *status = fopen("/proc/self/status", "r");
  while (fgets(line, sizeof line, status))
    for (int nth = 1; nth < count; nth++)
      if (strstr(line, prefixes[nth]) == line) fputs(line, stdout);
}
"""
# `cap_net_raw=ep`, in revision 2 of the attribute.
NET_RAW = struct.pack("<5I", 0x02000001, 1 << 13, 0, 0, 0)
# No driver has this major number. Opening fails with ENXIO, or before that in the device filter.
UNASSIGNED = 60
DEVICES = {
    "null": (1, 3),
    "zero": (1, 5),
    "full": (1, 7),
    "random": (1, 8),
    "urandom": (1, 9),
    "tty": (5, 0),
    "ptmx": (5, 2),
    "net/tun": (10, 200),
    "fuse": (10, 229),
    "stick": (UNASSIGNED, 0),
    "dri/card0": (UNASSIGNED, 1),
}
CLONE_NEWNS, CLONE_NEWUTS, CLONE_NEWIPC = 0x20000, 0x4000000, 0x8000000


def pack_images(cases: list[Case], folder: Path) -> None:
    """Writes `images.tar` and `pause.tar`."""
    scripts = {f"base/cases/{case.name}": f". /prelude.sh\n{case.script}\n" for case in cases}
    images = [
        Image(image_name(name), f"base {layers}", config)
        for name, (layers, config) in IMAGES.items()
    ]
    applets = set(run("/bin/busybox", "--list").split()) - {"busybox"}
    with tempfile.TemporaryDirectory(dir=folder) as scratch:
        top = Path(scratch)
        write_files(top, FILES | scripts)
        write_links(top, LINKS | {f"base/bin/{name}": "busybox" for name in applets})
        add_special_files(top / "base")
        pack(images, top, folder / "images.tar")
    pack_pause(folder)


def add_special_files(root: Path) -> None:
    shutil.copy("/bin/busybox", root / "bin")
    shutil.copy(HERE / "prelude.sh", root)
    for name, mode in (("tmp", 0o1777), ("run", 0o755), ("root", 0o700)):
        (root / name).mkdir()
        (root / name).chmod(mode)
    status = compile_static(STATUS_SOURCE, root / "bin/status")
    for name, mode in (("setuid", 0o4755), ("setgid", 0o2755), ("capable", 0o755)):
        shutil.copy(status, root / "opt" / name)
        (root / "opt" / name).chmod(mode)
    os.setxattr(root / "opt/capable", "security.capability", NET_RAW)
    os.link(root / "opt/script", root / "opt/hard")
    os.mkfifo(root / "opt/fifo")
    make_device(root / "opt/stick", stat.S_IFCHR, UNASSIGNED, 0)
    for name in ("data", "data/file"):
        os.chown(root / name, 1000, 1001)


def write_links(root: Path, links: dict[str, str]) -> None:
    for name, target in links.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).symlink_to(target)


def make_device(path: Path, kind: int, major: int, minor: int) -> None:
    path.parent.mkdir(exist_ok=True)
    os.mknod(path, kind, os.makedev(major, minor))
    path.chmod(0o666)


def mount_new(kind: str, path: Path, options: str = "mode=755") -> None:
    path.mkdir(exist_ok=True)
    run("mount", "-n", "-t", kind, "-o", options, kind, path)


def isolate() -> None:
    """Gives this process its own /dev, /run and /var/log: pods and runc write to the node's."""
    if LIBC.unshare(CLONE_NEWNS | CLONE_NEWUTS | CLONE_NEWIPC) != 0:
        raise SystemExit("cannot make namespaces: run it as root")
    run("mount", "--make-rprivate", "/")
    dev = Path("/dev")
    for path in (Path("/run"), Path("/var/log"), dev):
        mount_new("tmpfs", path)
    for name, numbers in DEVICES.items():
        make_device(dev / name, stat.S_IFCHR, *numbers)
    make_device(dev / "disk", stat.S_IFBLK, UNASSIGNED, 0)
    os.chown(dev / "dri/card0", 0, 44)
    (dev / "dri/card0").chmod(0o660)
    write_links(dev, {"fd": "/proc/self/fd", "by-id": "stick"})
    mount_new("devpts", dev / "pts", "newinstance,gid=5,mode=620,ptmxmode=666")
    mount_new("tmpfs", dev / "shm", "mode=1777")
    mount_new("mqueue", dev / "mqueue", "rw")
    (dev / "shm/of-node").touch()
    run("mount", "--make-rshared", "/")


def make_node_folder(case: Case) -> None:
    """The sources of `node/...`."""
    folder = NODE_FOLDER / case.name
    write_files(folder, {"file": "node\n", "dir/file": "node\n"})
    write_links(folder, {"link": "dir", "file-link": str(folder / "file")})
    os.mkfifo(folder / "fifo")
    os.mknod(folder / "socket", stat.S_IFSOCK | 0o600)
    mount_new("tmpfs", folder / "mount", "nosuid,nodev,noexec,noatime")
