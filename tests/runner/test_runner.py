"""The choice of suites in CI, and the table of suites."""

import subprocess
import unittest
from pathlib import Path

import system
from choose import choose
from suites import ALL, DEFAULT, EMULATED, Suite

TOP = Path(__file__).resolve().parents[2]
SUITES = [Suite(name, "", paths=(f"{name}/",), minutes=2) for name in "abcd"]


def chosen(changed, turn, minutes):
    return "".join(suite.name for suite in choose(SUITES, changed, turn, minutes))


class Choice(unittest.TestCase):
    def test_each_suite_has_its_turn_even_without_time(self):
        self.assertEqual([chosen(["b/1"], turn, 0) for turn in range(5)], list("abcda"))

    def test_a_machine_that_is_far_behind_adds_nothing(self):
        self.assertEqual(chosen(["b/1"], 0, -10), "")

    def test_the_most_concerned_suites_take_the_time_that_is_left(self):
        changed = ["a/1", "b/1", "c/1", "c/2", "elsewhere"]
        self.assertEqual(chosen(changed, 0, 5), "ac")
        self.assertEqual(chosen(changed, 0, 100), "acb")


class Table(unittest.TestCase):
    def test_every_path_has_files(self):
        files = subprocess.check_output(["git", "ls-files"], cwd=TOP, text=True).splitlines()
        for path in {path for suite in ALL for path in suite.paths}:
            self.assertTrue(any(file.startswith(path) for file in files), path)

    def test_every_package_can_be_detected(self):
        for suite in (DEFAULT, *ALL, *EMULATED):
            self.assertLessEqual(set(suite.packages.split()), set(system.EVIDENCE))
