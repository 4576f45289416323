"""Judges the output of one Go test and its subtests by the list of differences. Pure."""

import re
from fnmatch import fnmatchcase
from typing import NamedTuple

from envtest_results import FAIL, PASS, server_panicked

PASSED = "passed"
PARTLY_LISTED = "passed but for listed subtests"
LISTED = "listed"
SKIPPED = "skipped or without a server"
FAILED = "FAILED"
STATES = (PASSED, PARTLY_LISTED, LISTED, SKIPPED, FAILED)


class Verdict(NamedTuple):
    state: str
    problems: list[str]


def top_level(name: str) -> str:
    """Cuts PACKAGE/TEST/SUBTEST to PACKAGE/TEST."""
    return "/".join(name.split("/")[:2])


def covers(entry: str, name: str) -> bool:
    return fnmatchcase(name, entry) or fnmatchcase(name, f"{entry}/*")


def judge(selected: str, output: str, exit_code: int, differences: list[str]) -> Verdict:
    test = top_level(selected)
    package = test.partition("/")[0]
    entries = [entry for entry in differences if top_level(entry) == test]
    results = re.findall(r"--- (PASS|FAIL|SKIP): (\S+) \(", output)
    states = {f"{package}/{name}": state for state, name in results}
    failed = [name for name, state in states.items() if state == FAIL]
    passed = [name for name, state in states.items() if state == PASS]

    # A subtest's failure also fails its parents, so only the innermost failures count.
    causes = [name for name in failed if not any(it.startswith(f"{name}/") for it in failed)]
    problems = [name for name in causes if not any(covers(entry, name) for entry in entries)]

    for entry in entries:
        problems += [f"listed, but passed: {name}" for name in passed if fnmatchcase(name, entry)]
        if selected == test != entry and not any(fnmatchcase(name, entry) for name in states):
            problems.append(f"listed, but did not run: {entry}")

    has_broken_off = exit_code != int(bool(failed))
    if has_broken_off and test not in entries:
        problems.append(f"the test timed out or panicked, with exit code {exit_code}")
    if "no tests to run" in output:
        problems.append("no test has this name")
    if server_panicked(output):
        problems.append("a server panicked")

    if problems:
        return Verdict(FAILED, problems)
    if failed or has_broken_off:
        return Verdict(PARTLY_LISTED if passed and test not in entries else LISTED, [])
    has_used_server = "adapter: starting kube-apiserver" in output
    return Verdict(PASSED if test in passed and has_used_server else SKIPPED, [])
