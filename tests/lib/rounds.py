"""Measures ours, an earlier release and Kubernetes in turns, and prints medians in Markdown."""

import argparse
import contextlib
import json
import statistics
import sys
from collections.abc import Callable, Sequence
from pathlib import Path

from peer import ApiServer
from simulation import Cluster

OURS, BASELINE, PEER = "ours", "baseline", "Kubernetes"
# The result of one run, by row and name.
Figures = dict[str, dict[str, float]]
type Sides[T] = dict[str, Callable[[contextlib.ExitStack], T]]
# The cell of each row; empty where there is no figure.
Column = Callable[[str], str]


def program(text: str) -> Path:
    if not Path(text).is_file():
        message = f"there is no file {text}"
        raise argparse.ArgumentTypeError(message)
    return Path(text).resolve()


def parse_flags(parser: argparse.ArgumentParser, programs: Sequence[str]) -> argparse.Namespace:
    """Adds the flags that say who is compared and how often, and parses the command line."""
    parser.add_argument("binary", type=program, help="the program `orchestrator`")
    parser.add_argument("--baseline", type=program, metavar="BINARY", help="an earlier one")
    if programs:
        parser.add_argument("--peer", type=Path, help=f"a folder with {', '.join(programs)}")
    parser.add_argument("--rounds", type=int, default=1, help="runs of each, in turns [1]")
    args = parser.parse_args()
    if args.rounds < 1:
        parser.error("it takes one round")
    if missing := [it for it in programs if args.peer and not (args.peer / it).exists()]:
        parser.error(f"first run: tests/tools/kubernetes {args.peer} {' '.join(missing)}")
    return args


def parse_sides(
    parser: argparse.ArgumentParser,
    ours: type[Cluster] = Cluster,
    peer: type[ApiServer] | None = None,
) -> tuple[argparse.Namespace, Sides[Cluster]]:
    """As `parse_flags`, with a control plane for each side."""
    args = parse_flags(parser, peer.PROGRAMS if peer else ())
    sides: Sides[Cluster] = {OURS: lambda undo: ours(args.binary, undo)}
    if args.baseline:
        sides[BASELINE] = lambda undo: ours(args.binary, undo, args.baseline)
    if peer and args.peer:
        sides[PEER] = lambda undo: peer(args.binary, undo, args.peer.resolve())
    return args, sides


class Rounds:
    """Each run has a new cluster. Every other round takes the sides in reverse order."""

    def __init__[T](self, sides: Sides[T], count: int, run: Callable[[T], Figures]) -> None:
        self.runs: dict[str, list[Figures]] = {side: [] for side in sides}
        for nth in range(count):
            for side in reversed(sides) if nth % 2 else sides:
                print(f"round {nth + 1} of {count}: {side}", file=sys.stderr)
                with contextlib.ExitStack() as undo:
                    self.runs[side].append(run(sides[side](undo)))
                # A later run may fail, and then there is no table.
                print(f"{side}: {json.dumps(self.runs[side][-1])}", file=sys.stderr)

    def values(self, side: str, row: str, name: str) -> list[float]:
        return [run[row][name] for run in self.runs.get(side, []) if name in run.get(row, {})]

    def median(self, name: str, side: str = OURS, digits: int = 0) -> Column:
        return lambda row: median_text(self.values(side, row, name), digits)

    def spread(self, name: str, side: str = OURS, digits: int = 0) -> Column:
        return lambda row: spread_text(self.values(side, row, name), digits)

    def ratio(self, name: str, side: str, digits: int = 2) -> Column:
        """Ours divided by that side's of the same round."""

        def cell(row: str) -> str:
            pairs = zip(self.values(OURS, row, name), self.values(side, row, name), strict=False)
            return spread_text([our / its for our, its in pairs if its > 0], digits)

        return cell

    def beside(self, name: str, digits: int = 0) -> dict[str, Column]:
        """One figure of every side, and ours as a share of the others."""
        columns = {side: self.spread(name, side, digits) for side in self.runs}
        return columns | {f"÷ {side}": self.ratio(name, side) for side in (BASELINE, PEER)}

    def print_table(self, corner: str, columns: dict[str, Column]) -> None:
        """Leaves out empty rows and columns."""
        runs = (run for side in self.runs.values() for run in side)
        rows = dict.fromkeys(row for run in runs for row in run)
        columns = {head: cell for head, cell in columns.items() if any(map(cell, rows))}
        print(f"| {' | '.join([corner, *columns])} |\n|---|{'--:|' * len(columns)}")
        for row in rows:
            if any(cells := [cell(row) for cell in columns.values()]):
                print(f"| {' | '.join([row, *cells])} |")
        print()


def median_text(values: list[float], digits: int) -> str:
    return f"{statistics.median(values):,.{digits}f}" if values else ""


def spread_text(values: list[float], digits: int) -> str:
    """The median, and of several values also the lowest and the highest."""
    text = median_text(values, digits)
    if len(values) > 1:
        text += f" ({min(values):,.{digits}f}\N{EN DASH}{max(values):,.{digits}f})"
    return text
