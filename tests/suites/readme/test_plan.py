"""Checks, without a cluster, that no command of README.md escapes the suite."""

import sys
import unittest
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "lib"))

from cluster import ROOT
from page import commands
from steps import plan

README = (ROOT / "README.md").read_text()


class Plan(unittest.TestCase):
    def test_commands_are_found_in_blocks_and_sentences(self) -> None:
        page = "`up` or `a b`:\n```sh\n# only `a note`\nc d#e  # why\n\n```\n```\nf\n```\n"
        self.assertEqual(commands(page), ["a b", "c d#e", "f"])

    def test_an_open_block_is_refused(self) -> None:
        with self.assertRaisesRegex(ValueError, "not closed"):
            commands("```sh\ntrue\n")

    def test_each_command_has_a_step_and_the_two_main_ones_come_first(self) -> None:
        planned = [command for command, _ in plan(commands(README))]
        self.assertEqual(planned[:2], ["cargo run --release -- up", "tests/run"])

    def test_an_unknown_command_fails(self) -> None:
        for addition in ("```text\norchestrator top\n```", "Run `orchestrator top`."):
            with self.assertRaisesRegex(RuntimeError, "no step checks `orchestrator top`"):
                plan(commands(README + addition))

    def test_a_lost_command_fails(self) -> None:
        with self.assertRaisesRegex(RuntimeError, "no command for .*orchestrator status"):
            plan(commands(README.replace("orchestrator status", "")))


if __name__ == "__main__":
    unittest.main()
