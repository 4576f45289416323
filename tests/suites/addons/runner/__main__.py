"""Installs real add-ons from their published manifests, and checks that each does its job.

Each gets a new cluster of two machines. Needs root, helm, kubectl, curl and openssl; to build the
images also Go, apt, pip, npm, setcap and micromamba. See tests/docs/addons.md.
"""

import argparse
import contextlib
import importlib
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from cluster import TARGET, release_build

from addons.runner import machines, mirror
from addons.runner.build import SUITE, Build
from addons.runner.shell import Shell

NAMES = sorted(file.stem.replace("_", "-") for file in SUITE.glob("[a-z]*.py"))


def run_one(args: argparse.Namespace, name: str, stack: contextlib.ExitStack) -> str:
    """Builds an add-on and runs its job. Returns a summary."""
    addon = importlib.import_module(f"addons.{name.replace('-', '_')}")
    work = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="addons.")))
    home = work / "home"
    (home / "bin").mkdir(parents=True)
    build = Build(args.cache, args.charts, home)
    addon.build(build)
    if args.build_only:
        return "built"
    build.keep("bin/helm", args.helm)
    build.keep("bin/orchestrator", args.orchestrator)

    stack.enter_context(machines.network())
    stack.enter_context(mirror.serving(build))

    def machine(number: int) -> machines.Machine:
        log = args.out / f"{name}-m{number}.log"
        address = f"198.51.100.{number}"
        return stack.enter_context(
            machines.machine(work / f"m{number}", address, args.orchestrator, log)
        )

    transcript = stack.enter_context((args.out / f"{name}.txt").open("w", buffering=1))
    shell = Shell(home, machine(1), machine(2), args.limit, transcript)
    shell.start(*getattr(addon, "FLAGS", []))
    try:
        addon.job(shell)
        summary = shell.healthy()
        shell.record_state()
        shell.uninstall()
    except machines.Failed as error:
        shell.record_state()
        if args.pause:
            print(f"{error}\nHOME={home} nsenter -t {os.getpid()} -n kubectl ...", flush=True)
            signal.pause()
        raise
    return summary


def passes(args: argparse.Namespace, name: str) -> bool:
    begun = time.monotonic()
    try:
        with contextlib.ExitStack() as stack:
            summary = run_one(args, name, stack)
    except (machines.Failed, subprocess.CalledProcessError, FileNotFoundError) as error:
        print(f"FAILED {name:26} {error}", flush=True)
        return False
    print(f"passed {name:26} {time.monotonic() - begun:3.0f} s, {summary}", flush=True)
    return True


def arguments() -> argparse.Namespace:
    def path(text: str) -> Path:
        return Path(text).resolve()

    def program(text: str) -> Path:
        if (found := shutil.which(text)) is None:
            raise argparse.ArgumentTypeError(f"not installed: {text}")
        return path(found)

    parser = argparse.ArgumentParser("tests/suites/addons/run", description=__doc__)
    add = parser.add_argument
    add("addons", nargs="*", default=NAMES, help=f"default: {' '.join(NAMES)}")
    add("--charts", type=path, metavar="DIR", help="the charts that are in no Go module")
    add("--orchestrator", type=program, help="the binary (default: a release build is made)")
    add("--helm", type=program, default="helm", help="the Helm binary")
    add("--cache", type=path, default=TARGET / "addons", help="folder of programs and layers")
    add("--out", type=path, default=TARGET / "addons/out", help="folder for transcripts and logs")
    add("--limit", type=int, default=300, help="seconds for one step (default: 300)")
    add("--build-only", action="store_true", help="fill the cache, and start no cluster")
    add("--pause", action="store_true", help="after a failure, keep the cluster until Ctrl-C")
    args = parser.parse_args()
    if unknown := [name for name in args.addons if name not in NAMES]:
        parser.error(f"no such add-on: {', '.join(unknown)}")
    if missing := [name for name in ("kubectl", "curl", "openssl") if not shutil.which(name)]:
        parser.error(f"not installed: {', '.join(missing)}")
    if args.limit < 1:
        parser.error("--limit must be positive")
    if os.geteuid() != 0:
        parser.error("needs root")
    return args


def main() -> int:
    args = arguments()
    if not args.build_only:
        args.orchestrator = args.orchestrator or release_build()
    args.out.mkdir(parents=True, exist_ok=True)
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, lambda *_: sys.exit("interrupted"))
    passed = sum(passes(args, name) for name in args.addons)
    print(f"passed {passed} of {len(args.addons)}; transcripts and logs are in {args.out}")
    return 0 if passed == len(args.addons) else 1


if __name__ == "__main__":
    sys.exit(main())
