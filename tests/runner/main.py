"""`tests/run`: installs what the chosen tests need, builds them, runs them and reports."""

import argparse
import os
import re
import shlex
import shutil
import subprocess
import sys
from dataclasses import dataclass, field
from pathlib import Path

import system
import times
from nextest import Build, filterset, union
from options import chosen_suites, parse_arguments
from suites import ALL, DEFAULT, EMULATED, SEEDED_BUGS, SHORT, Suite

TOP = Path(__file__).resolve().parents[2]
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", TOP / "target")).resolve()
TOOLS = TARGET / "tools"
SKIPPED = TARGET / "skipped.txt"
TIMES = TARGET / "times.txt"

CANNOT_RUN_HERE = 3
# No package registry has the chart that this check needs, so CI may go without.
MAY_BE_SKIPPED = "prometheus::alerts:"


def fetch(tools: list[str]) -> None:
    subprocess.run(["tests/tools/fetch", TOOLS, *tools], check=True)


@dataclass
class Run:
    arguments: argparse.Namespace
    suites: list[Suite]
    steps: times.Steps = field(default_factory=times.Steps)
    # The filterset of each FILTER.
    filters: dict[str, str] = field(default_factory=dict)
    commands: int = 0
    failed: int = 0

    def __post_init__(self) -> None:
        # nextest takes libtest's options after `--`, except this one. Many tests mostly wait.
        option = re.compile(r"--test-threads[= ](\d+)")
        harness = shlex.join(self.arguments.harness)
        given = option.search(harness)
        self.threads = int(given[1]) if given else len(os.sched_getaffinity(0)) * 3 // 2
        self.harness = shlex.split(option.sub("", harness))

    def compile(self) -> list[tuple[Build, str]]:
        """Returns each build with the filterset of the tests that it is to run."""
        nextest, profile = TOOLS / "cargo-nextest", self.arguments.profile
        # The seeded bugs are a feature of the store, which a release must not get.
        apart = profile == "release"
        main = Build(nextest, profile, ["--bins", "--tests"], seeded_bugs=not apart)
        main.compile()
        for text in self.arguments.filters:
            exact = "--exact" in self.harness
            self.filters[text] = filterset(text, main.executables, exact=exact)
        tests = union([*self.filters.values(), *(suite.tests for suite in self.suites)])
        builds = [(main, tests)]
        unmatched = [
            text for text, one in self.filters.items() if not main.count(one, self.harness)
        ]
        if apart and (SEEDED_BUGS in self.suites or any(map(names_a_seeded_bug, unmatched))):
            bugs = Build(nextest, profile, ["--test=simulation"], seeded_bugs=True)
            bugs.compile()
            wanted = [self.filters[text] for text in unmatched]
            wanted += ["all()"] if SEEDED_BUGS in self.suites else []
            builds.append((bugs, f"({union(wanted)}) & ({SEEDED_BUGS.own})"))
            unmatched = [text for text in unmatched if not bugs.count(self.filters[text], [])]
        if unmatched:
            sys.exit(f"tests/run: no test matches {', '.join(map(repr, unmatched))}")
        return builds

    def install(self, main: Build) -> None:
        suites = [DEFAULT, *self.suites]
        if self.filters:
            named = union(list(self.filters.values()))
            peers = [suite for suite in ALL if suite.tools]
            suites += [one for one in peers if main.count(f"({one.own}) & ({named})", [])]
        system.install(package for suite in suites for package in suite.packages.split())
        fetch([tool for suite in suites for tool in suite.tools.split()])

    def test(self, build: Build, tests: str) -> None:
        variables = dict(SHORT)
        for suite in ALL if self.arguments.all or self.arguments.long else self.suites:
            variables |= suite.environment
        variables = {name: os.environ.get(name, value) for name, value in variables.items()}
        self.failed += build.run(
            tests, [f"--test-threads={self.threads}", "--", *self.harness], variables
        )

    def command(self, suite: Suite, command: str, main: Build) -> None:
        folder = "debug" if main.profile == "dev" else main.profile
        variables = {"CARGO_OPTIONS": " ".join(main.cargo_options()), "BINARIES": TARGET / folder}
        self.commands += 1
        if suite in EMULATED and not (system.is_root() and os.uname().machine == "x86_64"):
            code = CANNOT_RUN_HERE
        else:
            environment = {**main.environment, **{k: str(v) for k, v in variables.items()}}
            code = subprocess.run(command, shell=True, env=environment).returncode
        if code == CANNOT_RUN_HERE and suite.needs:
            with SKIPPED.open("a") as skipped:
                print(f"{suite.name}: needs {suite.needs}", file=skipped)
        elif code != 0:
            print(f"FAILED: {command}")
            self.failed += 1

    def execute(self) -> None:
        with self.steps.step("the test runner"):
            system.install(system.INDISPENSABLE)
            fetch(["cargo-nextest"])
        with self.steps.step("building"):
            builds = self.compile()
        main = builds[0][0]
        with self.steps.step("packages, clients and peers"):
            self.install(main)
        if shutil.disk_usage(os.environ.get("TMPDIR", "/tmp")).free < 3 << 30:
            print("tests/run: under 3 GiB are free for temporary files; nodes will evict pods")
        for build, tests in builds:
            if build.count(tests, self.harness):
                with self.steps.step("testing" if build is main else "testing with seeded bugs"):
                    self.test(build, tests)
        for suite in self.suites:
            for command in suite.commands:
                with self.steps.step(command):
                    self.command(suite, command, main)

    def report(self) -> bool:
        """Prints times and counts, and returns whether the run has passed."""
        tests = times.of_tests(TIMES)
        times.report(self.steps.times, tests)
        skips = SKIPPED.read_text().splitlines()
        if skips:
            print("\nskipped:", *sorted(set(skips)), sep="\n  ")
        if DEFAULT in self.suites and (left := [one for one in ALL if one not in self.suites]):
            print("\nleft to --all:", *(suite.name for suite in left))
        # To its harness, a test that skips itself has passed.
        passed = len(tests) + self.commands - self.failed - len(skips)
        print(f"\n{passed} passed, {self.failed} failed, {len(skips)} skipped")
        if os.environ.get("CI") == "true" and any(not s.startswith(MAY_BE_SKIPPED) for s in skips):
            print("tests/run: with CI=true a skipped test fails the run", file=sys.stderr)
            return False
        return self.failed == 0


def names_a_seeded_bug(text: str) -> bool:
    """Whether a filter is worth the second build, which takes minutes."""
    source = (TOP / "tests/store/simulation/bugs.rs").read_text()
    return any(text in f"bugs::{name}" for name in re.findall(r"#\[test\]\nfn (\w+)", source))


def main() -> int:
    arguments = parse_arguments()
    sys.stdout = os.fdopen(sys.stdout.fileno(), "w", buffering=1, closefd=False)
    os.chdir(TOP)
    TARGET.mkdir(parents=True, exist_ok=True)
    for record in (SKIPPED, TIMES):
        record.write_text("")
    os.environ.update(
        CARGO_TARGET_DIR=str(TARGET),
        PATH=f"{TOOLS / 'path'}:{os.environ['PATH']}:/usr/sbin:/sbin",
        TESTS_TOOLS=str(TOOLS),
        TESTS_SKIPPED=str(SKIPPED),
        TESTS_TIMES=str(TIMES),
    )
    run = Run(arguments, chosen_suites(arguments))
    try:
        run.execute()
    except subprocess.CalledProcessError as error:
        program = error.cmd if isinstance(error.cmd, str) else error.cmd[0]
        sys.exit(f"tests/run: {program} has failed with exit code {error.returncode}")
    except KeyboardInterrupt:
        return 130
    return 0 if run.report() else 1


if __name__ == "__main__":
    sys.exit(main())
