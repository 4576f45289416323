"""The command line of `tests/run`."""

import argparse
import sys
from pathlib import Path

from suites import ALL, DEFAULT, EMULATED, Suite

PROGRAMS = ("orchestrator", "store")


def folder_of_programs(text: str) -> Path:
    folder = Path(text).resolve()
    for name in PROGRAMS:
        if not (folder / name).is_file():
            raise argparse.ArgumentTypeError(f"there is no file {folder / name}")
    return folder


def parse_arguments() -> argparse.Namespace:
    def listed(suites: tuple[Suite, ...]) -> str:
        return "\n".join(f"  {suite.name:<20}{suite.summary}" for suite in suites)

    parser = argparse.ArgumentParser(
        prog="tests/run",
        usage="tests/run [OPTION...] [FILTER...] [-- HARNESS_OPTION...]",
        formatter_class=argparse.RawDescriptionHelpFormatter,
        description="Installs what the tests need and runs them. Run it as root, best in a\n"
        "virtual machine: without root, the tests that need it are skipped and listed.",
        epilog=f"suites that --all adds:\n{listed(ALL)}\n\nand --long, in QEMU:\n{listed(EMULATED)}"
        "\n\nenvironment:\n"
        "  CI=true             a skipped test fails the run\n"
        "  FUZZ_SECONDS        how long to fuzz, all targets together\n"
        "  FUZZ_SEED           the first seed (fuzz/README.md)",
    )
    add = parser.add_argument
    add("filters", nargs="*", metavar="FILTER", help="a part of a test's name, or an executable")
    add("--all", action="store_true", help="add heavy peers, tests of tools, and long fuzzing")
    add("--long", action="store_true", help="as --all, and add the suites that run in QEMU")
    add("--install", action="store_true", help="only install packages and tools, for `cargo test`")
    names = [suite.name for suite in (*ALL, *EMULATED)]
    for option, text in (("--with", "add a suite"), ("--only", "run a suite and not the default")):
        add(option, action="append", default=[], choices=names, metavar="SUITE", help=text)
    add(
        "--profile",
        default="release",
        help="cargo's profile: `release` (the default), `checked` for assertions and overflow "
        "checks in the binaries too, or `dev` for quick rebuilds",
    )
    add(
        "--binaries",
        type=folder_of_programs,
        metavar="DIR",
        help="test this folder's `orchestrator` and `store` instead of the built ones; it must be "
        "on the file system of the target folder",
    )
    words = sys.argv[1:]
    end = words.index("--") if "--" in words else len(words)
    arguments = parser.parse_intermixed_args(words[:end])
    arguments.harness = words[end + 1 :]
    # These names were filters before there were suites.
    for word, name in (("cgroup2", "cgroup2"), ("debian", "debian"), ("apidiff", "tools")):
        if word in arguments.filters:
            arguments.filters.remove(word)
            arguments.only.append(name)
    return arguments


def chosen_suites(arguments: argparse.Namespace) -> list[Suite]:
    """The suites that run whole."""
    names = arguments.only + vars(arguments)["with"]
    suites = [suite for suite in (*ALL, *EMULATED) if suite.name in names]
    if arguments.filters or arguments.only:
        return suites
    wide = (*ALL, *EMULATED) if arguments.long else ALL if arguments.all else ()
    return [DEFAULT, *wide, *(suite for suite in suites if suite not in wide)]
