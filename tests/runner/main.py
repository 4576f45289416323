"""`tests/run`: installs what the chosen tests need, builds them, runs them and reports."""

import argparse
import os
import re
import shlex
import shutil
import subprocess
import sys
from collections.abc import Iterable
from dataclasses import dataclass, field
from pathlib import Path

import system
import times
from nextest import Build, Test, filterset, suite_filters, union
from options import PROGRAMS, chosen_suites, parse_arguments
from suites import ALL, DEFAULT, EMULATED, SEEDED_BUGS, Suite

TOP = Path(__file__).resolve().parents[2]
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", TOP / "target")).resolve()
TOOLS = TARGET / "tools"
SKIPPED = TARGET / "skipped.txt"
TIMES = TARGET / "times.txt"

CANNOT_RUN_HERE = 3
NO_CAPTURE = frozenset({"--nocapture", "--no-capture"})
SUITE_FILTERS = suite_filters()


def fetch(tools: list[str]) -> None:
    subprocess.run(["tests/tools/fetch", TOOLS, *tools], check=True)


def install(suites: list[Suite]) -> None:
    """Installs the packages and tools of these suites, and those of the default."""
    suites = [DEFAULT, *suites]
    system.install(package for suite in suites for package in suite.packages.split())
    fetch([tool for suite in suites for tool in suite.tools.split()])


def tests_of(suites: Iterable[Suite]) -> str:
    return union([SUITE_FILTERS[suite.name] for suite in suites if suite.name in SUITE_FILTERS])


def marked_tests() -> list[tuple[str, str]]:
    """The suite and the function's name of each test with `#[ignore = "suite NAME"]`."""
    mark = re.compile(r'#\[ignore = "suite ([\w-]+)"\]\s+(?:async )?fn (\w+)')
    files = [*TOP.glob("tests/**/*.rs"), *TOP.glob("orchestrator/tests/**/*.rs")]
    return [found for file in files for found in mark.findall(file.read_text())]


def check_marks(outside_suites: list[Test]) -> None:
    """Exits if one of these ignored tests is marked for a suite, since nothing would run it."""
    functions = {test.name.rpartition("::")[2] for test in outside_suites}
    for suite, function in marked_tests():
        if function in functions:
            sys.exit(f"tests/run: the profile {suite} in .config/nextest.toml misses {function}")


def built_binaries(build: Build) -> Path:
    return TARGET / ("debug" if build.profile == "dev" else build.profile)


def check_binaries_in_place(given: Path, built: Path) -> None:
    """Exits unless the paths that the tests have started lead to the binaries of --binaries."""
    for name in PROGRAMS:
        if not (built / name).samefile(given / name):
            sys.exit(f"tests/run: the tests have run {built / name}, which is not {given / name}")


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
        # nextest refuses these when it lists tests. With them, it runs one test at a time.
        self.shows_output = not NO_CAPTURE.isdisjoint(self.harness)
        self.harness = [word for word in self.harness if word not in NO_CAPTURE]

        # The suites' tests are ignored ones, so `select` must leave out the others.
        self.wants_ignored = bool({"--ignored", "--include-ignored"}.intersection(self.harness))
        if not self.wants_ignored:
            self.harness.insert(0, "--include-ignored")

    def select(self, build: Build) -> str:
        """Fills `filters`, and returns the filterset of all tests that are to run."""
        manual = build.ignored(f"not ({tests_of(ALL)})")
        check_marks(manual)

        for text in self.arguments.filters:
            named = filterset(text, build.executables, exact="--exact" in self.harness)
            self.filters[text] = self.without(named, manual)
        wanted = [*self.filters.values(), tests_of(self.suites)]
        if DEFAULT in self.suites:
            wanted.append(self.without("all()", build.ignored("all()")))
        return union(wanted)

    def without(self, tests: str, ignored: list[Test]) -> str:
        """Takes ignored tests out of a filterset, unless the command line asks for them."""
        if self.wants_ignored:
            return tests
        return f"({tests}) - ({union([test.filterset() for test in ignored])})"

    def compile(self) -> list[tuple[Build, str]]:
        """Returns each build with the filterset of the tests that it is to run."""
        nextest, profile = TOOLS / "cargo-nextest", self.arguments.profile
        # The seeded bugs are a feature of the store, which a release must not get.
        apart = profile == "release"
        main = Build(nextest, profile, ["--bins", "--tests"], seeded_bugs=not apart)
        main.compile()
        builds = [(main, self.select(main))]
        unmatched = [
            text for text, one in self.filters.items() if not main.matching(one, self.harness)
        ]
        if apart and (SEEDED_BUGS in self.suites or any(map(names_a_seeded_bug, unmatched))):
            bugs = Build(nextest, profile, ["--test=simulation"], seeded_bugs=True)
            bugs.compile()
            wanted = [self.filters[text] for text in unmatched]
            wanted += ["all()"] if SEEDED_BUGS in self.suites else []
            builds.append((bugs, f"({union(wanted)}) & ({tests_of([SEEDED_BUGS])})"))
            unmatched = [
                text for text in unmatched if not bugs.matching(self.filters[text], self.harness)
            ]
        if unmatched:
            sys.exit(f"tests/run: no test matches {', '.join(map(repr, unmatched))}")
        return builds

    def filtered_suites(self, main: Build) -> list[Suite]:
        """The suites with tools or packages that the tests of the filters need."""
        named = union(list(self.filters.values()))
        suites = [one for one in ALL if one.name in SUITE_FILTERS and (one.tools or one.packages)]
        # Each listing takes seconds, and most filters concern no suite.
        if not self.filters or not main.ignored(f"({tests_of(suites)}) & ({named})"):
            return []
        return [one for one in suites if main.ignored(f"({tests_of([one])}) & ({named})")]

    def test(self, build: Build, tests: str) -> None:
        variables: dict[str, str] = {}
        for suite in ALL if self.arguments.all or self.arguments.long else self.suites:
            variables |= suite.environment
        variables = {name: os.environ.get(name, value) for name, value in variables.items()}
        given, built = self.arguments.binaries, built_binaries(build)
        if given:
            variables |= {"TESTS_GIVEN_BINARIES": str(given), "TESTS_BUILT_BINARIES": str(built)}

        pace = "--no-capture" if self.shows_output else f"--test-threads={self.threads}"
        self.failed += build.run(tests, [pace, "--", *self.harness], variables)
        if given:
            check_binaries_in_place(given, built)

    def command(self, suite: Suite, command: str, main: Build) -> None:
        binaries = self.arguments.binaries or built_binaries(main)
        variables = {"CARGO_OPTIONS": " ".join(main.cargo_options()), "BINARIES": binaries}
        self.commands += 1
        refusal = system.refusal_of_root() if suite.needs.startswith("root") else ""
        if refusal or (suite in EMULATED and os.uname().machine != "x86_64"):
            code = CANNOT_RUN_HERE
        else:
            environment = {**main.environment, **{k: str(v) for k, v in variables.items()}}
            code = subprocess.run(command, shell=True, env=environment).returncode
        if code == CANNOT_RUN_HERE and suite.needs:
            with SKIPPED.open("a") as skipped:
                print(f"{suite.name}:", refusal or f"needs {suite.needs}", file=skipped)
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
            install([*self.suites, *self.filtered_suites(main)])
        if shutil.disk_usage(os.environ.get("TMPDIR", "/tmp")).free < 3 << 30:
            print("tests/run: under 3 GiB are free for temporary files; nodes will evict pods")
        for build, tests in builds:
            if build.matching(tests, self.harness):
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
        # To its harness, a test that skips itself has passed. It may skip several checks.
        passed = max(0, len(tests) + self.commands - self.failed - len(skips))
        print(f"\n{passed} passed, {self.failed} failed, {len(skips)} skipped")
        if os.environ.get("CI") == "true" and skips:
            print("tests/run: with CI=true a skipped test fails the run", file=sys.stderr)
            return False
        return self.failed == 0


def names_a_seeded_bug(text: str) -> bool:
    """Whether a filter is worth the second build, which takes minutes."""
    names = [function for suite, function in marked_tests() if suite == SEEDED_BUGS.name]
    return any(text in f"bugs::{name}" for name in names)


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
        TESTS_PREBUILT="1",
        TESTS_TOOLS=str(TOOLS),
        TESTS_SKIPPED=str(SKIPPED),
        TESTS_TIMES=str(TIMES),
    )
    run = Run(arguments, chosen_suites(arguments))
    try:
        if arguments.install:
            with run.steps.step("packages, clients and peers"):
                install(run.suites)
            return 0
        run.execute()
    except subprocess.CalledProcessError as error:
        program = error.cmd if isinstance(error.cmd, str) else error.cmd[0]
        sys.exit(f"tests/run: {program} has failed with exit code {error.returncode}")
    except KeyboardInterrupt:
        return 130
    return 0 if run.report() else 1


if __name__ == "__main__":
    sys.exit(main())
