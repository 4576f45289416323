"""Reads the figures that `load` and the scripts of tests/bench print."""

import json
import re
import statistics
from collections import defaultdict
from typing import NamedTuple

# A figure by server, job and the name of its measure.
Results = dict[tuple[str, str, str], float]

LOAD_HEAD = "| job | server | "
# `load` prints a failed job as a row with a cause and without figures, and still exits with 0.
LOAD_FAILURE = re.compile(r"^\| ([^|\n]+) \| (\w+) (?:\| ){11}(.*?)(?: \|)?$", re.MULTILINE)
# tests/lib/rounds.py prints this line after each run, with the figures before rounding.
ROUND = re.compile(r"^(\w+): (\{.*\})$", re.MULTILINE)


class FailedJob(NamedTuple):
    job: str
    server: str
    cause: str

    def is_expected(self) -> bool:
        """etcd blocks puts while it defragments, and on a slow machine it then refuses them."""
        is_refusal = self.cause.startswith("refused: ")
        return is_refusal and self.server == "etcd" and self.job.endswith("defragment")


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


def parse_rounds(progress: str) -> Results:
    """Reads the progress of a script, and returns the medians of its rounds."""
    values: defaultdict[tuple[str, str, str], list[float]] = defaultdict(list)
    for server, run in ROUND.findall(progress):
        for job, measures in json.loads(run).items():
            for measure, value in measures.items():
                values[server, job, measure].append(value)
    return {key: statistics.median(rounds) for key, rounds in values.items()}


def failed_jobs(output: str) -> list[FailedJob]:
    return [FailedJob(*cells) for cells in dict.fromkeys(LOAD_FAILURE.findall(output))]
