"""Runs install.sh against a local HTTP server, whose tarballs hold tiny programs.

The script's PATH has only the tools that a test lends it, so it cannot reach this machine's package
manager or systemd. tests/suites/install covers the real packages and /usr/local.
"""

import contextlib
import hashlib
import io
import shutil
import subprocess
import sys
import tarfile
import tempfile
import unittest
from pathlib import Path

TOP = Path(__file__).resolve().parents[2]
sys.path.insert(0, str(TOP / "tests/lib"))
from file_server import serving  # noqa: E402

PACKAGING = TOP / "orchestrator/packaging"
SCRIPT = (PACKAGING / "install.sh").read_text()
PROGRAMS = ("orchestrator", "store")
MACHINES = {"amd64": "x86_64", "arm64": "aarch64"}
TOOLS = "cat chmod cp curl find grep gzip mkdir mktemp mv readlink rm sh sha256sum tar wc"
STORE_TARBALL = "store-1.0.0-linux-amd64.tar.gz"


def write_tarball(path: Path, name: str, command: str) -> None:
    files = {f"bin/{name}": f"#!/bin/sh\n{command}\n", f"lib/systemd/system/{name}.service": ""}
    files[f"share/doc/{name}/NOTICE"] = path.name
    with tarfile.open(path, "w:gz") as archive:
        for file, text in files.items():
            entry = tarfile.TarInfo(f"{path.name.removesuffix('.tar.gz')}/{file}")
            entry.size = len(text)
            entry.mode = 0o755 if file.startswith("bin/") else 0o644
            archive.addfile(entry, io.BytesIO(text.encode()))


def write_sums(folder: Path) -> None:
    files = sorted(folder.glob("*.*"))
    lines = (f"{hashlib.sha256(file.read_bytes()).hexdigest()}  {file.name}\n" for file in files)
    (folder / "SHA256SUMS").write_text("".join(lines))


def write_release(folder: Path, version: str, *architectures: str) -> None:
    folder.mkdir(exist_ok=True)
    for architecture in architectures:
        for name in PROGRAMS:
            tarball = folder / f"{name}-{version}-linux-{architecture}.tar.gz"
            write_tarball(tarball, name, f"echo {name} {version} {architecture}")
            for file in (
                f"{name}_{version}-1_{architecture}.deb",
                f"{name}-{version}-1.{MACHINES[architecture]}.rpm",
                f"{name}-{version}-image-{architecture}.tar",
            ):
                (folder / file).write_text(f"content of {file}\n")
    write_sums(folder)


class InstallTest(unittest.TestCase):
    def setUp(self) -> None:
        stack = contextlib.ExitStack()
        self.addCleanup(stack.close)
        self.top = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        self.home = self.top / "my home"
        self.prefix = self.home / ".local"
        self.tools = self.top / "tools"
        self.release = self.top / "release"
        for folder in (self.home, self.tools, self.top / "tmp"):
            folder.mkdir()

        write_release(self.release, "1.0.0", *MACHINES)
        self.server = stack.enter_context(serving(self.top))
        self.environment = {
            "PATH": str(self.tools),
            "HOME": str(self.home),
            "TMPDIR": str(self.top / "tmp"),
            "ORCHESTRATOR_DOWNLOAD_URL": f"{self.server}/release/",
        }
        for tool in TOOLS.split():
            self.lend(tool, tool)
        # A real flush can wait for minutes on a busy disk.
        self.fake("sync", '[ -f "$1" ]')
        self.fake("id", "echo 1000")
        self.fake("uname", "echo Linux x86_64")

    def lend(self, tool: str, program: str) -> None:
        path = shutil.which(program) or self.skipTest(f"{program} is not installed")
        (self.tools / tool).unlink(missing_ok=True)
        (self.tools / tool).symlink_to(path)

    def fake(self, tool: str, command: str) -> None:
        (self.tools / tool).unlink(missing_ok=True)
        (self.tools / tool).write_text(f"#!/bin/sh\n{command}\n")
        (self.tools / tool).chmod(0o755)

    def pipe(self, script: str, *arguments: str) -> subprocess.CompletedProcess[str]:
        done = subprocess.run(
            ["sh", "-s", "--", *arguments],
            input=script,
            env=self.environment,
            cwd=self.home,
            umask=0o077,
            capture_output=True,
            text=True,
            timeout=60,
        )
        self.assertEqual(list((self.top / "tmp").iterdir()), [])
        return done

    def install(self, *arguments: str, script: str = SCRIPT) -> str:
        done = self.pipe(script, *arguments)
        self.assertEqual(done.returncode, 0, done.stderr)
        return done.stdout

    def files(self) -> dict[str, bytes]:
        files = filter(Path.is_file, self.home.rglob("*"))
        return {str(file.relative_to(self.home)): file.read_bytes() for file in files}

    def assert_refuses(self, message: str, *arguments: str, code: int = 1) -> None:
        before = self.files()
        done = self.pipe(SCRIPT, *arguments)
        self.assertIn(message, done.stderr)
        self.assertEqual(done.returncode, code)
        self.assertEqual(self.files(), before)

    def assert_installed(self, name: str, build: str = "1.0.0 amd64") -> None:
        said = subprocess.check_output([self.prefix / "bin" / name], text=True)
        self.assertEqual(said, f"{name} {build}\n")

    def install_older_version(self) -> None:
        write_release(self.top / "old", "0.9.0", "amd64")
        self.install("--url", f"{self.server}/old", *PROGRAMS)
        self.assert_installed("store", "0.9.0 amd64")

    def test_a_user_gets_one_program_and_the_next_steps(self) -> None:
        said = self.install("store")
        self.assert_installed("store")
        self.assertEqual(set(self.files()), {".local/bin/store", ".local/share/doc/store/NOTICE"})
        self.assertEqual((self.prefix / "bin/store").stat().st_mode & 0o777, 0o755)
        self.assertIn(f'export PATH="{self.prefix}/bin:$PATH"', said)
        self.assertIn("store --data-dir", said)

        self.environment["PATH"] += f":{self.prefix}/bin"
        self.assertNotIn("export PATH", self.install("store", "store"))

    def test_a_prefix_and_a_local_folder(self) -> None:
        for typed in ("a/", "~/b", f"{self.home}/c"):
            self.install(f"--prefix={typed}", "--url=../release", "store")
            self.prefix = self.home / Path(typed).name
            self.assert_installed("store")

    def test_a_folder_below_the_home_and_a_url_without_a_scheme(self) -> None:
        self.install("--url=~/../release", "store")
        self.assert_installed("store")
        url = self.server.removeprefix("http://")
        self.assert_refuses("is neither a folder nor", "--url", url, "store", code=2)

    def test_a_value_with_a_newline_is_refused(self) -> None:
        self.assert_refuses("--prefix has a newline", "--prefix", "tools\n", "store", code=2)
        self.environment["ORCHESTRATOR_DOWNLOAD_URL"] += "\n"
        self.assert_refuses("ORCHESTRATOR_DOWNLOAD_URL has a newline", "store", code=2)

    def test_an_interrupted_run_keeps_the_old_programs(self) -> None:
        self.install_older_version()
        self.fake("sync", "kill -TERM $PPID")
        self.assert_refuses("interrupted", *PROGRAMS)

    def test_the_next_run_removes_the_copies_of_a_killed_one(self) -> None:
        self.install("store")
        installed = self.files()
        self.fake("sync", 'rm -r "${TMPDIR:?}"/*; kill -KILL $PPID')
        self.pipe(SCRIPT, "store")
        self.assertNotEqual(self.files(), installed)

        self.fake("sync", "true")
        self.install("store")
        self.assertEqual(self.files(), installed)

    def test_a_folder_that_forbids_programs_is_not_blamed_on_glibc(self) -> None:
        self.fake("cp", 'cat "$1" >"$2"')  # The copy is not executable, as on a noexec mount.
        self.assert_refuses("noexec", "store")

    def test_apt_replaces_a_package_of_the_same_version(self) -> None:
        if Path("/usr/local/lib/systemd/system/store.service").exists():
            self.skipTest("the script would refuse a package beside this machine's tarball")
        self.fake("id", "echo 0")
        self.fake("apt-get", 'echo "$@"')
        self.assertIn("--reinstall", self.install("--format=deb", "store"))

    def test_busybox_is_enough(self) -> None:
        for tool in [*TOOLS.split(), "wget"]:
            if tool != "sh":  # BusyBox's shell would prefer its own `id` to the fake one.
                self.lend(tool, "busybox")
        (self.tools / "curl").unlink()
        self.install("store")
        self.assert_installed("store")

    def test_an_upgrade_replaces_a_running_program(self) -> None:
        self.install_older_version()
        shutil.copy(self.tools / "sh", self.prefix / "bin/store")
        with subprocess.Popen([self.prefix / "bin/store"], stdin=subprocess.PIPE) as running:
            self.install(*PROGRAMS)
            running.communicate(b"exit 7\n")
        self.assertEqual(running.returncode, 7)
        for name in PROGRAMS:
            self.assert_installed(name)

    def test_a_bad_second_download_keeps_both_old_programs(self) -> None:
        self.install_older_version()
        tarball = self.release / STORE_TARBALL
        write_tarball(tarball, "store", "exit 1")
        self.assert_refuses("does not match its checksum", *PROGRAMS)
        write_sums(self.release)
        self.assert_refuses("store does not run here", *PROGRAMS)
        tarball.write_text("no archive")
        write_sums(self.release)
        self.assert_refuses("cannot unpack", *PROGRAMS)
        tarball.unlink()
        self.assert_refuses("cannot download", *PROGRAMS)

    def test_the_checksums_must_list_exactly_one_file(self) -> None:
        write_release(self.release, "2.0.0", "amd64")
        self.assert_refuses("more than one tarball", "store")
        (self.release / "SHA256SUMS").write_text("<html>Sign in</html>")
        self.assert_refuses("lists no tarball of store for amd64", "store")
        (self.release / "SHA256SUMS").unlink()
        self.assert_refuses("cannot download", "store")

    def test_a_destination_that_cannot_be_written(self) -> None:
        (self.prefix / "bin/store").mkdir(parents=True)
        self.assert_refuses("is a folder", *PROGRAMS)
        (self.home / "file").touch()
        self.assert_refuses("cannot write", "--prefix=file", "store")

    def test_root_gets_the_package_of_the_system(self) -> None:
        if Path("/usr/local/bin/store").exists():
            self.skipTest("the script would upgrade this machine's /usr/local/bin/store")
        # Without tar, not even a wrong choice of the format can write to /usr/local.
        (self.tools / "tar").unlink()
        self.fake("id", "echo 0")
        self.fake("uname", "echo Linux aarch64")
        packages = {"apt-get": "store_1.0.0-1_arm64.deb", "dnf": "store-1.0.0-1.aarch64.rpm"}
        for manager, file in packages.items():
            self.fake(manager, 'shift $(($# - 1)); cat "$1"')
            self.assertIn(f"content of {file}", self.install("store"))

            self.fake(manager, "exit 100")
            self.assert_refuses(f"{manager} has failed", "store")
            (self.release / file).write_text("damaged")
            self.assert_refuses("does not match its checksum", "store")
            (self.tools / manager).unlink()
            self.assert_refuses(f"needs {manager}", "--format", file[-3:], "store")

    def test_bad_input(self) -> None:
        for arguments, message in {
            "": "name the programs",
            "etcd": "unknown argument 'etcd'",
            "store --prefix": "--prefix needs a value",
            "store --format zip": "not 'zip'",
            "store --format deb": "needs root",
            "store --format rpm --prefix here": "only for --format tarball",
        }.items():
            self.assert_refuses(message, *arguments.split(), code=2)
        self.fake("uname", "echo Darwin arm64")
        self.assert_refuses("not for Darwin arm64", "store")
        del self.environment["ORCHESTRATOR_DOWNLOAD_URL"]
        self.assert_refuses("say where the downloads are", "store", code=2)
        self.assertIn("Usage:", self.install("--help"))

    def test_a_truncated_script_does_nothing(self) -> None:
        end = len(SCRIPT.rstrip())
        # The beginning of one function's name is the name of another.
        within_name = SCRIPT.index("download_program()") + len("download")
        for length in (within_name, *range(0, end, 499), *range(end - 24, end)):
            self.assertEqual(self.pipe(SCRIPT[:length], "store").stdout, "", length)
        self.assertEqual(self.files(), {})

    def test_an_assembled_release_knows_its_url_and_both_architectures(self) -> None:
        for architecture in MACHINES:
            write_release(self.top / architecture, "1.0.0", architecture)
        assemble = [f"{PACKAGING}/assemble", f"{self.server}/v1", "v1", *MACHINES]
        subprocess.check_output(assemble, cwd=self.top)
        checked = subprocess.check_output(["sha256sum", "-c", "SHA256SUMS"], cwd=self.top / "v1")
        self.assertIn(b"install.sh", checked)

        del self.environment["ORCHESTRATOR_DOWNLOAD_URL"]
        for architecture, machine in MACHINES.items():
            self.fake("uname", f"echo Linux {machine}")
            self.install("store", script=(self.top / "v1/install.sh").read_text())
            self.assert_installed("store", f"1.0.0 {architecture}")

        shutil.rmtree(self.top / "v1")
        (self.top / "amd64" / STORE_TARBALL).write_text("damaged")
        self.assertEqual(subprocess.run(assemble, cwd=self.top, capture_output=True).returncode, 1)


if __name__ == "__main__":
    unittest.main()
