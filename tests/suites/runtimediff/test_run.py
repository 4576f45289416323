"""Checks the tables, and that the comparison can fail. No node is started."""

import contextlib
import dataclasses
import io
import subprocess
import sys
import unittest
from pathlib import Path

sys.path.insert(1, str(Path(__file__).resolve().parents[2] / "lib"))

import cases
import compare
import fixtures

ALL = cases.read()
KNOWN = compare.read_known()
GOOD = ["ends: 0", "> a", "> b"]


def passes(theirs, ours, name="users-root-main"):
    views = {compare.REFERENCE: {name: theirs}, compare.OURS: {name: ours} if ours else {}}
    with contextlib.redirect_stdout(io.StringIO()):
        return compare.check([case for case in ALL if case.name == name], KNOWN, views)


class Tables(unittest.TestCase):
    def test_each_row_is_a_pod_with_a_name_of_its_own(self):
        self.assertEqual(len({case.name for case in ALL}), len(ALL))
        for case in ALL:
            self.assertRegex(case.name, r"^[a-z0-9-]{1,63}$")
            self.assertTrue(case.spec()["containers"])

    def test_each_image_way_and_known_difference_has_a_pod(self):
        self.assertEqual({case.image for case in ALL}, set(fixtures.IMAGES))
        self.assertEqual({case.via for case in ALL}, set(cases.WAYS))
        for entry in KNOWN:
            self.assertTrue(cases.read(entry.case), entry)

    def test_the_scripts_parse(self):
        scripts = "\n".join(case.script for case in ALL)
        subprocess.run(["sh", "-n"], input=scripts, text=True, check=True)

    def test_settings_become_fields(self):
        [case] = cases.parse("t", "a | user=7 add=[A,B] pod.hostPID node/dir:/v:readOnly | x | y")
        spec = case.spec()
        [container] = spec["containers"]
        self.assertEqual((case.script, spec["hostPID"]), ("x | y", True))
        self.assertEqual(spec["volumes"][0]["hostPath"], {"path": "/run/node/t-a-main/dir"})
        self.assertIs(container["volumeMounts"][0]["readOnly"], True)
        security = {"runAsUser": 7, "capabilities": {"add": ["A", "B"]}}
        self.assertEqual(container["securityContext"], security)


class Comparison(unittest.TestCase):
    def test_any_other_view_fails(self):
        self.assertTrue(passes(GOOD, [*GOOD, "note: not compared"]))
        reordered, failed = ["ends: 0", "> b", "> a"], ["ends: 1", *GOOD[1:]]
        for ours in (GOOD[:2], [*GOOD, "> b"], reordered, failed, ["ends: refused"], None):
            self.assertFalse(passes(GOOD, ours), ours)

    def test_equal_failures_fail(self):
        typo = [*GOOD, "> /cases/a: line 2: idz: not found"]
        for view in (["broken: not in time"], ["ends: refused"], ["ends: 0"], typo):
            self.assertFalse(passes(view, view), view)

    def test_a_pods_address_is_mapped_but_not_its_gateway(self):
        self.assertTrue(passes([*GOOD, "> 10.244.0.2"], [*GOOD, "> 10.244.0.17"]))
        self.assertFalse(passes([*GOOD, "> 10.244.0.2"], [*GOOD, "> 10.244.0.1"]))

    def test_a_known_difference_covers_only_its_line_pod_and_direction(self):
        name = "devices-node-dev-message-main"
        theirs = [*GOOD, "> mount /dev/termination-log ext4 rw"]
        self.assertTrue(passes(theirs, GOOD, name))
        self.assertFalse(passes(theirs, GOOD[:2], name))
        self.assertFalse(passes(theirs, GOOD))
        self.assertFalse(passes(GOOD, theirs, name))

    def test_a_known_difference_needs_its_words_in_the_manual(self):
        self.assertFalse(dataclasses.replace(KNOWN[0], listed="no page says this").is_listed())


if __name__ == "__main__":
    unittest.main()
