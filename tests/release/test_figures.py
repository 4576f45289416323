"""The parsers, charts and report of tests/release/figures, on made-up results."""

import contextlib
import io
import re
import sys
import tempfile
import unittest
from pathlib import Path

sys.path.insert(1, str(Path(__file__).resolve().parents[1] / "lib"))

from check_steps import TOP
from figures_charts import BESIDE_ETCD, BESIDE_KUBERNETES
from figures_run import FiguresRun, stage
from figures_steps import MEASUREMENTS, Measurement
from rounds import OURS, PEER, Rounds

LOAD_ROWS = """\
| put, Go client | ours | 900 | 1.00 | 2.50 | 30 | 40 | 6000 | 50 | 55 | 1.30 | 0.100 | note |
| put, Go client | etcd | 800 | 2.00 | 3.50 | 20 | 70 | 5000 | 90 | 95 | 7.00 | \N{EN DASH} |  |

| job | rate ÷ etcd | rate ÷ limit |
|---|--:|--:|
| put, Go client | 1.12 | 0.50 |
"""


def load_output():
    """Takes the table's head from the source of `load`, so that a renamed column shows here."""
    source = (TOP / "tests/src/load/table.rs").read_text()
    head = re.search(r'HEAD: &str = "([^"]+)"', source)[1]
    return "| fill | ours | 1 |\n\n" + re.sub(r"\\\n *", "", head).replace(r"\n", "\n") + LOAD_ROWS


def rounds_output():
    def run(factor):
        requests = {"create a Pod": 4, "the first list of 5,000": 5000, "the second list": 6000}
        rows = {job: {"cpu": cpu * factor} for job, cpu in requests.items()}
        return rows | {"all jobs": {"seconds": factor, "each": 2 * factor, "megabytes": 3 * factor}}

    ours, peer = iter([7, 1, 0.5]), iter([2, 10, 30])
    with contextlib.redirect_stderr(io.StringIO()) as progress:
        Rounds({OURS: lambda _: next(ours), PEER: lambda _: next(peer)}, 3, run)
    return progress.getvalue()


def bars(chart, log):
    return [panel["values"] for panel in chart.content(log, "1.0.0", "2.0.0", "a core")["panels"]]


class Charts(unittest.TestCase):
    def test_the_stores_bars_come_from_the_table_of_load(self):
        expected = [[900, 800], [2.5, 3.5], [30, 20], [40, 70], [50, 90], [6, 5]]
        self.assertEqual(bars(BESIDE_ETCD, load_output()), expected)

    def test_the_control_planes_bars_are_the_medians_of_its_rounds(self):
        expected = [[n, 10 * n] for n in range(1, 7)]
        self.assertEqual(bars(BESIDE_KUBERNETES, rounds_output()), expected)

    def test_a_missing_figure_is_not_drawn_as_zero(self):
        with self.assertRaisesRegex(ValueError, "etcd / put, Go client / written B each"):
            bars(BESIDE_ETCD, load_output().replace("5000", "\N{EN DASH}"))


class Measurements(unittest.TestCase):
    def test_every_benchmark_is_run(self):
        commands = " ".join(it.command for it in MEASUREMENTS)
        scripts = {path.name for path in (TOP / "tests/bench").iterdir() if path.is_file()}
        self.assertEqual(set(re.findall(r"tests/bench/(\S+)", commands)), scripts)

    def test_every_page_exists(self):
        pages = {it.page.partition("#")[0] for it in MEASUREMENTS}
        self.assertEqual([page for page in pages if not (TOP / page).exists()], [])


class Report(unittest.TestCase):
    def setUp(self):
        scratch = tempfile.TemporaryDirectory()
        self.addCleanup(scratch.cleanup)
        self.work = Path(scratch.name)

    def measure(self, command, build="", repeat=()):
        programs = [self.work / name for name in ("orchestrator", "store")]
        for program in programs:
            program.write_text(f"#!/bin/sh\necho {program.name} 1.0.0 {build}\n")
            program.chmod(0o755)

        candidate = stage(programs, self.work / "bin")
        run = FiguresRun(self.work, candidate, [Measurement("a", 1, "a.md", command)])
        with contextlib.redirect_stdout(io.StringIO()):
            run.execute([], repeat, {})
        self.report = (self.work / "report.md").read_text()
        return run

    def test_it_has_the_command_and_all_rows(self):
        (self.work / "rows").write_text(LOAD_ROWS)
        self.assertTrue(self.measure('cat "$BIN/../rows"').is_measured("a"))
        self.assertIn('cat "$BIN/../rows"', self.report)
        self.assertIn(LOAD_ROWS, self.report)

    def test_results_are_kept_until_a_binary_changes(self):
        self.measure("echo first")
        self.assertEqual(self.measure("echo second").last_log("a"), "first\n")
        self.assertEqual(self.measure('"$BIN/store"', build="b").last_log("a"), "store 1.0.0 b\n")

    def test_a_failed_repetition_counts_and_hides_no_earlier_result(self):
        self.measure("echo first")
        self.assertFalse(self.measure("false", repeat=["a"]).is_measured("a"))
        self.assertIn("```text\nfirst\n```", self.report)

    def test_a_failed_job_of_load_fails_despite_exit_code_0(self):
        run = self.measure("echo '| put | etcd | | | | | | | | | | | no leader |'")
        self.assertFalse(run.is_measured("a"))
        self.assertIn("put on etcd: no leader", self.report)

    def test_only_etcd_may_refuse_puts_and_only_while_it_defragments(self):
        def is_measured(job, server):
            row = f"echo '| {job} | {server} | | | | | | | | | | | refused: timed out |'"
            return self.measure(row, repeat=["a"]).is_measured("a")

        self.assertTrue(is_measured("during: defragment", "etcd"))
        self.assertIn("measured; during: defragment on etcd: refused: timed out", self.report)
        self.assertFalse(is_measured("during: defragment", "ours"))
        self.assertFalse(is_measured("put", "etcd"))
