"""Chooses the suites of `--all` that a run of CI adds, and prints them as options of tests/run.

    choose.py MINUTES

The change is what HEAD has and $CI_BASE has not. Without that variable the base is the upstream
branch, or, if HEAD is on it, the last commit that is a day older than HEAD.
"""

import os
import subprocess
import sys
from collections.abc import Sequence

from suites import ALL, Suite

DAY_SECONDS = 24 * 60 * 60
# By how much the suite whose turn it is may exceed the time.
OVERTIME_MINUTES = 10


def choose(suites: Sequence[Suite], changed: list[str], turn: int, minutes: float) -> list[Suite]:
    """The suite whose turn it is; then, as far as the time allows, those that are concerned."""
    first = turn % len(suites)
    chosen = [suites[first]] if suites[first].minutes <= minutes + OVERTIME_MINUTES else []
    others = [*suites[first + 1 :], *suites[:first]]
    for suite in sorted(others, key=lambda suite: -concern(suite, changed)):
        if concern(suite, changed) and sum(one.minutes for one in [*chosen, suite]) <= minutes:
            chosen.append(suite)
    return chosen


def concern(suite: Suite, changed: list[str]) -> int:
    return sum(path.startswith(suite.paths) for path in changed)


def git(*arguments: str) -> str:
    """What git prints, or nothing if it fails."""
    done = subprocess.run(["git", *arguments], capture_output=True, text=True, check=False)
    return done.stdout.strip() if done.returncode == 0 else ""


def changed_files() -> list[str]:
    base = git("merge-base", "HEAD", os.environ.get("CI_BASE") or "@{upstream}")
    if base in ("", git("rev-parse", "HEAD")):
        yesterday = int(git("log", "-1", "--format=%ct")) - DAY_SECONDS
        base = git("rev-list", "-1", f"--before={yesterday}", "HEAD")
    return (git("diff", "--name-only", base) if base else git("ls-files")).splitlines()


def main() -> None:
    changed = changed_files()
    chosen = choose(ALL, changed, int(git("rev-list", "--count", "HEAD")), float(sys.argv[1]))
    if left := [suite.name for suite in ALL if concern(suite, changed) and suite not in chosen]:
        print("concerned too, but left to their turn and to --all:", *left, file=sys.stderr)
    print(*(f"--with={suite.name}" for suite in chosen))


if __name__ == "__main__":
    main()
