"""Reads the figures that `load` and the scripts of tests/bench print."""

import json
import re

# A figure by server, job and the name of its measure.
Results = dict[tuple[str, str, str], float]

LOAD_HEAD = "| job | server | "
# `load` prints a failed job as a row with a cause and without figures, and still exits with 0.
LOAD_FAILURE = re.compile(r"^\| ([^|\n]+) \| (\w+) (?:\| ){11}(.*?)(?: \|)?$", re.MULTILINE)
# tests/lib/rounds.py prints this line after each run, with the figures before rounding.
ROUND = re.compile(r"^(\w+): (\{.*\})$", re.MULTILINE)


def parse_load(output: str) -> Results:
    """Reads the final table of `load`, which has the medians."""
    _, head, rest = output.partition(LOAD_HEAD)
    table = (head + rest).partition("\n\n")[0]
    rows = [[cell.strip() for cell in line.split("|")[1:]] for line in table.splitlines()]
    return {
        (row[1], row[0], measure): float(cell)
        for row in rows[2:]
        for measure, cell in zip(rows[0], row, strict=False)
        if re.fullmatch(r"[\d.]+", cell)
    }


def parse_round(progress: str) -> Results:
    """Reads the progress of a script that has run one round."""
    return {
        (server, job, measure): value
        for server, run in ROUND.findall(progress)
        for job, measures in json.loads(run).items()
        for measure, value in measures.items()
    }


def failed_jobs(output: str) -> list[str]:
    failures = dict.fromkeys(LOAD_FAILURE.findall(output))
    return [f"{job} on {server}: {cause}" for job, server, cause in failures]
