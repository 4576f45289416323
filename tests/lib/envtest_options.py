"""The options of the suites that run Go tests in `envtest_sandbox`."""

import argparse
from pathlib import Path

from cluster import TARGET
from envtest_sandbox import PEER_PROGRAMS, Servers


def parse(parser: argparse.ArgumentParser, default_dir: Path) -> argparse.Namespace:
    """Adds the common options. The result also has the `servers`, and the folder of `logs`."""
    add = parser.add_argument
    add("--binaries", type=Path, default=TARGET / "release", help="the folder with orchestrator")
    add("--peer", type=Path, help="run on the etcd and kube-apiserver in this folder instead")
    add("--dir", type=Path, default=default_dir, help="keeps test binaries and logs")
    add("--build-only", action="store_true", help="build the test binaries, and run none")
    add("--jobs", type=int, default=1, help="test binaries that run at once [1]")
    args = parser.parse_intermixed_args()

    if args.jobs < 1:
        parser.error("--jobs must be at least 1")
    orchestrator = args.binaries / "orchestrator"
    programs = [args.peer / name for name in PEER_PROGRAMS] if args.peer else [orchestrator]
    for program in programs:
        if not args.build_only and not program.is_file():
            parser.error(f"there is no file {program}")

    args.dir = args.dir.resolve()
    args.servers = Servers((args.peer or orchestrator).resolve(), args.peer is not None)
    args.logs = args.dir / "logs" / ("peer" if args.peer else "ours")
    return args
