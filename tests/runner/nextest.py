"""Builds the tests with cargo, and lists and runs them with cargo-nextest."""

import json
import os
import re
import subprocess
import sys
import tomllib
from collections.abc import Mapping
from functools import cached_property
from pathlib import Path
from typing import NamedTuple
from xml.etree import ElementTree

HERE = Path(__file__).resolve().parent
CONFIG = HERE.parents[1] / ".config/nextest.toml"
# Where CONFIG has it written.
REPORT = HERE.parents[1] / "target/nextest/default/junit.xml"
TESTS_FAILED = 100


class Test(NamedTuple):
    executable: str
    name: str

    def filterset(self) -> str:
        return f"binary_id(={self.executable}) & test(={self.name})"


def suite_filters() -> dict[str, str]:
    """The filterset of each suite that has Rust tests."""
    profiles = tomllib.loads(CONFIG.read_text())["profile"]
    return {
        name: profile["default-filter"]
        for name, profile in profiles.items()
        if "default-filter" in profile
    }


def filterset(text: str, executables: list[str], *, exact: bool) -> str:
    """The tests that have `text` in their name, or whose executable it names."""
    pattern = re.sub(r"[^\w:]", lambda found: f"\\u{{{ord(found[0]):x}}}", text)
    if exact:
        return f"test(={pattern})"
    named = [one for one in executables if text in (one, one.rpartition("::")[2])]
    return union([f"test(~{pattern})", *(f"binary_id(={one})" for one in named)])


def union(filtersets: list[str]) -> str:
    return " | ".join(f"({one})" for one in filtersets) or "none()"


class Build:
    """The binaries and test executables of one profile and one set of features."""

    def __init__(self, nextest: Path, profile: str, targets: list[str], *, seeded_bugs: bool):
        self.nextest, self.profile, self.targets = nextest, profile, targets
        # Always the whole workspace: another selection has other features, and is compiled anew.
        self.selection = ["--locked", "--workspace"]
        if not seeded_bugs:
            self.selection.append("--no-default-features")
        self.environment = {**os.environ, "RUSTC_WRAPPER": str(HERE / "rustc-wrapper")}

    def cargo_options(self) -> list[str]:
        return [*self.selection, f"--profile={self.profile}"]

    def compile(self) -> None:
        command = ["cargo", "build", *self.cargo_options(), *self.targets]
        subprocess.run(command, env=self.environment, check=True)

    def command(self, action: str, tests: str) -> list[str]:
        options = [f"--cargo-profile={self.profile}", "--cargo-quiet"]
        options += [*self.selection, *self.targets, f"--filterset={tests}"]
        return [str(self.nextest), "nextest", action, *options]

    @cached_property
    def executables(self) -> list[str]:
        """Their ids: a crate's name, or that with `::` and the name of a test target."""
        command = [*self.command("list", "all()"), "--list-type=binaries-only", "-Tjson"]
        listing = json.loads(subprocess.check_output(command, env=self.environment))
        return list(listing["rust-binaries"])

    def matching(self, tests: str, harness: list[str]) -> list[Test]:
        command = [*self.command("list", tests), "--message-format=json", "--", *harness]
        listing = json.loads(subprocess.check_output(command, env=self.environment))
        return [
            Test(executable, name)
            for executable, suite in listing["rust-suites"].items()
            for name, case in suite["testcases"].items()
            if case["filter-match"]["status"] == "matches"
        ]

    def ignored(self, tests: str) -> list[Test]:
        return self.matching(tests, ["--ignored"])

    def run(self, tests: str, options: list[str], variables: Mapping[str, str]) -> int:
        """Runs the tests of a filterset, and returns how many have failed."""
        runner = f"--config=target.'cfg(all())'.runner=['{HERE / 'timed'}']"
        # A log has no progress bar, so it gets a line for each test.
        progress = [] if sys.stderr.isatty() else ["--status-level=pass"]
        command = [*self.command("run", tests), runner, *progress, *options]
        code = subprocess.run(command, env={**self.environment, **variables}).returncode
        if code not in (0, TESTS_FAILED):
            raise subprocess.CalledProcessError(code, "cargo-nextest")
        report = ElementTree.parse(REPORT).getroot()
        return int(report.attrib["failures"]) + int(report.attrib["errors"]) if code else 0
