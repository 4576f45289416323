"""The runner of the release's check, with fake steps and packages in a repository of its own."""

import contextlib
import io
import os
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path
from unittest import mock

import check_process
from check_candidate import git, prepare
from check_run import Run
from check_steps import FURTHER_STEPS, Step, suite_step
from check_table import exit_code
from check_verdicts import tests_run

HERE = Path(__file__).resolve().parent
PASS = "echo '2 passed, 0 failed, 0 skipped'"
FAIL = "echo '1 passed, 1 failed, 0 skipped'; exit 1"
SKIP = "echo '1 passed, 0 failed, 1 skipped'"
# Every build gives other binaries.
PACKAGE = """
echo build >>builds
mkdir -p "$WORK/packages" top/bin
for name in orchestrator store; do
  cp builds top/bin/$name
  tar -czf "$WORK/packages/$name-1-linux-amd64.tar.gz" top/bin/$name
done
cd "$WORK/packages"
sha256sum *.gz >SHA256SUMS
"""
RUNNER = """
import sys, pathlib, check_process, test_check_run as test
check_process.HEARTBEAT_SECONDS = 0.1
check_process.interrupt_on_signals()
work = pathlib.Path(sys.argv[1])
steps = [test.fake("a", test.PASS), test.fake("b", sys.argv[2])]
test.Run(work, "1.0", test.prepare(work, test.PACKAGE), steps).execute([], [], {})
"""


def fake(name, script, **fields):
    return Step(name, 1, "", f"echo {name} >>ran; {script}", tests_run, **fields)


def check(work, steps, only=(), repeat=(), version="1.0"):
    with contextlib.redirect_stdout(io.StringIO()):
        run = Run(work, version, prepare(work, PACKAGE), steps)
        run.execute(only, repeat, {})
    return exit_code(run.results)


def commit():
    author = ["-c", "user.name=test", "-c", "user.email=test@example.org"]
    git(*author, "commit", "--quiet", "--allow-empty", "--message=test")


def ran():
    return "".join(Path("ran").read_text().split())


class Runner(unittest.TestCase):
    def setUp(self):
        # Under a hook, Git's variables would lead these commits into the tester's repository.
        variables = {name: text for name, text in os.environ.items() if not name.startswith("GIT_")}
        variables |= {"GIT_CONFIG_GLOBAL": os.devnull, "GIT_CONFIG_SYSTEM": os.devnull}
        environment = mock.patch.dict(os.environ, variables, clear=True)
        environment.start()
        self.addCleanup(environment.stop)

        scratch = tempfile.TemporaryDirectory()
        self.addCleanup(scratch.cleanup)
        self.addCleanup(os.chdir, Path.cwd())
        os.chdir(scratch.name)
        git("init", "--quiet")
        commit()
        self.work = Path(scratch.name, "work")
        self.work.mkdir()

    def table(self):
        return (self.work / "table.md").read_text()

    def test_a_run_goes_on_with_the_steps_that_have_no_result(self):
        steps = [fake("a", PASS), fake("b", f'cmp builds "$BIN/store"; {PASS}')]
        self.assertEqual(check(self.work, steps, only=["b"]), 3)
        self.assertIn("| `a` | **not run** |", self.table())

        self.assertEqual(check(self.work, steps), 0)
        self.assertEqual(ran(), "ba")

    def test_a_failure_stays_until_it_is_repeated_and_then_stays_visible(self):
        self.assertEqual(check(self.work, [fake("a", FAIL), fake("b", PASS)]), 1)
        mended = [fake("a", PASS), fake("b", PASS)]
        self.assertEqual(check(self.work, mended), 1)
        self.assertEqual(check(self.work, mended, only=["a"]), 1)

        self.assertEqual(check(self.work, mended, repeat=["a"]), 0)
        self.assertEqual(ran(), "aba")
        self.assertIn("attempt 1 **failed**: 1 of 2<br>attempt 2 passed: 2 of 2", self.table())
        self.assertEqual(len(list(self.work.glob("results/*/a-?.log"))), 2)

    def test_a_skip_is_no_pass(self):
        self.assertEqual(check(self.work, [fake("a", SKIP)]), 3)

    def test_a_step_that_lacks_something_stops_no_other_and_is_tried_again(self):
        steps = [fake("a", f"[ -e tool ] || {{ echo no tool; exit 3; }}; {PASS}"), fake("b", PASS)]
        self.assertEqual(check(self.work, steps), 3)
        self.assertIn("| `a` | **not run**: no tool |", self.table())

        Path("tool").touch()
        self.assertEqual(check(self.work, steps), 0)
        self.assertEqual(ran(), "aba")
        self.assertNotIn("attempt", self.table())

    def test_a_hung_step_fails_and_stops_no_other(self):
        hung = f"trap '' INT; {PASS}; setsid sleep 300 & echo $! >child; wait"
        steps = [fake("a", hung), fake("b", PASS)]
        with (
            mock.patch.object(Step, "minutes_max", lambda step: 0.01 if step.name == "a" else 1),
            mock.patch.multiple(check_process, HEARTBEAT_SECONDS=0.1, GRACE_SECONDS=1),
        ):
            self.assertEqual(check(self.work, steps), 1)
        self.assertIn("| `a` | **failed**: ended after", self.table())
        self.assertIn("| `b` | passed", self.table())
        self.assertFalse(Path("/proc", Path("child").read_text().strip()).exists())

    def test_a_daemon_ends_with_its_step_and_leaves_no_zombie_meanwhile(self):
        script = f"""(setsid sleep 300 & echo $! >daemon); (sleep 0.1 & echo $! >short)
            timeout 60 sh -c 'while [ -e /proc/$(cat short) ]; do sleep 0.1; done'; {PASS}"""
        self.assertEqual(check(self.work, [fake("a", script)]), 0)
        self.assertFalse(Path("/proc", Path("daemon").read_text().strip()).exists())

    def test_a_new_commit_runs_the_failed_steps_and_says_which_rows_are_older(self):
        check(self.work, [fake("a", FAIL), fake("b", PASS), fake("c", SKIP)])
        earlier = f"in an earlier build, of `{git('rev-parse', 'HEAD')[:8]}`"
        commit()
        self.assertEqual(check(self.work, [fake(name, PASS) for name in "abc"]), 3)
        self.assertEqual(ran(), "abca")
        self.assertIn(f"**failed** {earlier}: 1 of 2<br>attempt 2 passed: 2", self.table())
        self.assertIn(f"| `b` | passed {earlier}: 2 of 2 |", self.table())
        self.assertIn("2 of an earlier build", self.table())

    def test_repeat_adds_to_the_earlier_failures_and_only_does_not(self):
        steps = [fake("a", FAIL), fake("b", PASS), fake("c", PASS)]
        check(self.work, steps, only=["a", "b"])
        commit()
        check(self.work, steps, only=["b"], repeat=["b"])
        check(self.work, steps, repeat=["b"])
        self.assertEqual(ran(), "abbab")

    def test_other_binaries_of_the_same_commit_are_another_build(self):
        check(self.work, [fake("a", PASS)])
        (self.work / "bin/store").write_text("changed")
        check(self.work, [fake("a", PASS)])
        self.assertIn("| `a` | passed in an earlier build", self.table())

    def test_a_new_version_has_no_results(self):
        check(self.work, [fake("a", PASS)])
        commit()
        check(self.work, [fake("a", PASS)], version="1.1")
        self.assertEqual(ran(), "aa")
        self.assertIn("| `a` | passed: 2 of 2 |", self.table())

    def test_a_step_during_which_a_binary_changes_is_not_recorded(self):
        with self.assertRaisesRegex(SystemExit, "has changed"):
            check(self.work, [fake("a", f'echo >"$BIN/store"; {PASS}')])
        self.assertIn("| `a` | **not run** |", self.table())

    def test_uncommitted_changes_are_refused(self):
        Path("source").touch()
        git("add", "source")
        with self.assertRaisesRegex(SystemExit, "source"):
            check(self.work, [fake("a", PASS)])

    def test_the_log_gets_only_the_report_of_its_own_attempt(self):
        steps = [fake("a", "echo new >report", report="report"), fake("b", ":", report="report")]
        check(self.work, steps)
        logs = [log.read_text() for log in sorted(self.work.glob("results/*/*.log"))]
        self.assertEqual(logs, ["report: new\n", ""])

    def test_an_interrupted_step_cleans_up_loses_its_children_and_is_not_recorded(self):
        # The child leaves the process group. The step's own signal ends the grace period.
        script = """trap 'touch cleaned; kill $PPID; exit' INT
            setsid sh -c 'echo $$ >child; echo started; exec sleep 300' & wait"""
        with subprocess.Popen(
            [sys.executable, "-B", "-c", RUNNER, self.work, script],
            env=os.environ | {"PYTHONPATH": str(HERE)},
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
        ) as runner:
            self.assertTrue(any(b"min: started" in line for line in runner.stdout))
            runner.terminate()
            _, errors = runner.communicate(timeout=100)

        self.assertIn(b"KeyboardInterrupt", errors)
        self.assertTrue(Path("cleaned").exists())
        self.assertFalse(Path("/proc", Path("child").read_text().strip()).exists())
        self.assertEqual(check(self.work, [fake("a", PASS), fake("b", PASS)]), 0)
        self.assertEqual(ran(), "abb")
        self.assertNotIn("attempt", self.table())


class RealSteps(unittest.TestCase):
    def test_every_step_has_a_name_of_its_own(self):
        listing = subprocess.check_output([HERE / "check", "--list"], text=True)
        names = [line.split()[0] for line in listing.split("\n\n")[1].splitlines()]
        self.assertEqual(len(names), len(set(names)))
        self.assertLessEqual({"default", "envtest", "upgrade"}, set(names))

    def test_every_script_parses_and_none_passes_without_output(self):
        for step in (*FURTHER_STEPS, suite_step("copies", 1, "", True)):
            with self.subTest(step.name):
                self.assertEqual(subprocess.call(["bash", "-nc", step.script]), 0)
                self.assertEqual(step.judge(0, "").state, "failed")
