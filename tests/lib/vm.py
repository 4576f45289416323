"""A disposable Debian 13 under QEMU: systemd, cgroup v2, AppArmor, Docker, ufw and an NFS server.

It is emulated, since a /dev/kvm is often there and useless. QEMU runs in a network namespace that
has only a loopback device, so the guest has no way out. Its disk is built once and never written.
"""

import os
import shutil
import signal
import subprocess
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

PACKAGES = (
    "systemd-sysv,udev,dbus,kmod,iproute2,iptables,nftables,procps,sudo,curl,openssh-server,"
    "apparmor,docker.io,docker-cli,ufw,nfs-kernel-server,linux-image-cloud-amd64,tiny-initramfs,"
    "containerd,containernetworking-plugins,python3,dbus-user-session,libpam-systemd,uidmap"
)
ADDRESS = "10.0.2.15"
# The guest's ports that are open at 127.0.0.1 of QEMU's namespace.
PORTS = [22, 80, 6443, 7443]
FILES = {
    "etc/hostname": "debian\n",
    "etc/hosts": "127.0.0.1 localhost debian\n",
    "etc/resolv.conf": "nameserver 127.0.0.1\n",
    "etc/systemd/network/ethernet.network": "[Match]\nDriver=virtio_net\n"
    f"[Network]\nAddress={ADDRESS}/24\nGateway=10.0.2.2\nLinkLocalAddressing=no\n",
    # With pam_systemd here, each command by ssh would wait for a systemd of its user.
    "etc/pam.d/common-session": "session required pam_unix.so\n",
    # The default would be lost at a reboot.
    "etc/systemd/journald.conf.d/keep.conf": "[Journal]\nStorage=persistent\n",
    "etc/systemd/system.conf.d/emulated.conf": "[Manager]\nDefaultTimeoutStartSec=600\n",
}
# They would only take time.
MASKED = "apt-daily.timer apt-daily-upgrade.timer e2scrub_reap getty.target ldconfig nfs-blkmap"
# Emulation is some twenty times slower, and the machine may be busy.
PATIENCE_SECONDS = 600
# How every script in the guest begins.
STRICT = "set -eo pipefail; "


class Failure(Exception):
    """The guest did not do what was expected."""


def run(*command: str | Path, stdin: str = "", timeout: float | None = PATIENCE_SECONDS) -> str:
    try:
        done = subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=timeout)
    except subprocess.TimeoutExpired as error:
        raise Failure(str(error)) from None
    if done.returncode != 0:
        words = " ".join(map(str, command)).split(STRICT)[-1]
        raise Failure(f"exit code {done.returncode} of: {words}\n{done.stdout}{done.stderr}")
    return done.stdout


def eventually[T](what: str, attempt: Callable[[], T]) -> T:
    """Repeats an attempt until it neither fails nor returns something false."""
    deadline, last = time.monotonic() + PATIENCE_SECONDS, ""
    while time.monotonic() < deadline:
        try:
            if result := attempt():
                return result
        except Failure as failure:
            last = f": {failure}"
        time.sleep(3)
    raise Failure(f"never happened: {what}{last}")


class Machine:
    """The guest whose files are in one folder. It may have been started by another process."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder.resolve()
        self.folder.mkdir(parents=True, exist_ok=True)

    def build(self) -> None:
        """Builds the disk, unless it is there with the same packages and files."""
        stamp = self.folder / "stamp"
        recipe = repr((PACKAGES, FILES, MASKED))
        if stamp.exists() and stamp.read_text() == recipe:
            return
        stamp.unlink(missing_ok=True)
        with tempfile.TemporaryDirectory(dir=self.folder) as scratch:
            root = Path(scratch, "root")
            options = ["--variant=apt", f"--include={PACKAGES}"]
            run("mmdebstrap", *options, "trixie", root, timeout=None)
            self.write_disk(root)
        stamp.write_text(recipe)

    def write_disk(self, root: Path) -> None:
        key = self.folder / "key"
        if not key.exists():
            run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-C", "tests", "-f", key)
        keys = {"root/.ssh/authorized_keys": key.with_suffix(".pub").read_text()}
        for name, text in {**FILES, **keys}.items():
            (root / name).parent.mkdir(parents=True, exist_ok=True)
            (root / name).unlink(missing_ok=True)
            (root / name).write_text(text)
        shutil.copy(shutil.which("busybox") or "busybox", root / "usr/local/bin")
        run("systemctl", "--root", root, "enable", "systemd-networkd")
        run("systemctl", "--root", root, "mask", *MASKED.split())
        # Compiling Debian's profiles takes minutes under emulation.
        for profile in (root / "etc/apparmor.d").iterdir():
            if profile.is_file():
                profile.unlink()
        shutil.copy(next((root / "boot").glob("vmlinuz-*")), self.folder / "kernel")
        (self.folder / "disk").unlink(missing_ok=True)
        run("mkfs.ext4", "-q", "-d", root, self.folder / "disk", "16G")

    def pid(self) -> int | None:
        """QEMU's, while it runs."""
        try:
            pid = int((self.folder / "pid").read_text())
            command = Path(f"/proc/{pid}/cmdline").read_text()
        except OSError, ValueError:
            return None
        return pid if str(self.folder / "pid") in command else None

    def start(self) -> None:
        if self.pid():
            raise Failure("the machine runs already; stop it first")
        with (self.folder / "shared").open("wb") as shared:
            shared.truncate(4 << 30)
        forwards = "".join(f",hostfwd=tcp:127.0.0.1:{port}-{ADDRESS}:{port}" for port in PORTS)
        options: dict[str, str | Path] = {
            "accel": "tcg",
            "cpu": "qemu64,-cx16",  # QEMU 7.2 emulates cmpxchg16b wrongly.
            "m": "3072",
            "display": "none",
            "kernel": self.folder / "kernel",
            # QEMU translates a program anew for each address at which it runs.
            "append": "root=/dev/nvme0n1 rw console=ttyS0 mitigations=off norandmaps quiet",
            "serial": f"file:{self.folder}/console.log",
            "nic": f"user,model=virtio-net-pci,restrict=on{forwards}",
            "pidfile": self.folder / "pid",
        }
        run(
            *("unshare", "--net", "sh", "-c", 'ip link set lo up && exec "$@"', "sh"),
            *("qemu-system-x86_64", "-nodefaults", "-daemonize"),
            *(word for name, value in options.items() for word in (f"-{name}", value)),
            # The kernel needs no module for NVMe, and so no initial RAM disk.
            *("-drive", f"file={self.folder}/disk,format=raw,if=none,id=root,snapshot=on"),
            *("-device", "nvme,drive=root,serial=1", "-device", "virtio-rng-pci"),
            *("-drive", f"file={self.folder}/shared,format=raw,if=virtio,readonly=on"),
        )
        self.wait_for_boot(other_than="")

    def stop(self) -> None:
        """Cuts the power. All that the guest has written is lost."""
        if pid := self.pid():
            os.kill(pid, signal.SIGKILL)
            eventually("QEMU ends", lambda: not self.pid())
        (self.folder / "shared").unlink(missing_ok=True)

    def reboot(self) -> None:
        before = self.boot_id()
        self.sh("systemd-run --quiet --on-active=1 --timer-property=AccuracySec=1 systemctl reboot")
        self.wait_for_boot(other_than=before)

    def boot_id(self) -> str:
        return self.sh("cat /proc/sys/kernel/random/boot_id")

    def wait_for_boot(self, other_than: str) -> None:
        eventually("the machine boots", lambda: self.boot_id() != other_than)
        self.sh("systemctl is-system-running --wait || true")

    def share(self, folder: Path) -> None:
        """Puts a copy of a folder on the guest's second disk. Through ssh it would take minutes."""
        self.sh("! mountpoint -q /mnt || umount /mnt")
        run("mkfs.ext4", "-qF", "-O", "^has_journal", "-d", folder, self.folder / "shared")

    def mount_shared(self) -> None:
        self.sh("mountpoint -q /mnt || { blockdev --flushbufs /dev/vda; mount -r /dev/vda /mnt; }")

    def beside(self, *command: str | Path) -> list[str | Path]:
        """A command that runs on this machine, at full speed, and reaches the guest's PORTS."""
        if not (pid := self.pid()):
            raise SystemExit("the machine does not run; start it first")
        return ["nsenter", f"--target={pid}", "--net", *command]

    def ssh(self) -> list[str | Path]:
        options = [
            "LogLevel=error",
            "BatchMode=yes",
            "ConnectTimeout=30",
            "ServerAliveInterval=20",
            "StrictHostKeyChecking=no",
            "UserKnownHostsFile=/dev/null",
            "KexAlgorithms=curve25519-sha256",  # The default takes seconds under emulation.
        ]
        words = (f"-o{option}" for option in options)
        return self.beside("ssh", "-F", "none", "-i", self.folder / "key", *words, "root@127.0.0.1")

    def sh(self, script: str, stdin: str = "") -> str:
        """Runs a script in the guest, which fails with its first command that fails."""
        return run(*self.ssh(), STRICT + script, stdin=stdin).strip()
