"""Runs the tests of one package, and judges each Ginkgo spec and each top-level Go test."""

import json
import re
import shutil
from collections.abc import Sequence
from pathlib import Path
from typing import Any, NamedTuple

import envtest_sandbox as sandbox
from envtest_packages import Package

STALE_MANAGER = (
    'expects the error "field not declared in schema", which kube-apiserver gives if a field '
    "manager has an older API version that lacks a defaulted field"
)
# The tests that may fail, by package and name, with the reason.
KNOWN_FAILURES = {
    "ssa": {
        "TestApply_MigrateAPIVersion": STALE_MANAGER,
        "TestApplyAll_MigrateAPIVersion": STALE_MANAGER,
        "TestApply_MigrateAPIVersion_RealWorldExternalSecrets": STALE_MANAGER,
    },
    "jobset/controller": {
        "JobSet controller when the ElasticJobSet feature gate is disabled Elastic scaling "
        "behavior is blocked rejects updates to parallelism and completions": (
            "expects the refusal of a webhook that the suite does not install, so it passes only "
            "if its update conflicts with one of the controller"
        ),
    },
}

PASS, FAIL, SKIP, KNOWN = "PASS", "FAIL", "SKIP", "KNOWN"
# Every other state of a spec is a failure.
GINKGO_STATES = {"passed": PASS, "skipped": SKIP, "pending": SKIP}


class Test(NamedTuple):
    state: str
    name: str


class Result(NamedTuple):
    tests: list[Test]
    outcome: sandbox.Outcome
    log: Path

    def names(self, state: str) -> list[str]:
        return [test.name for test in self.tests if test.state == state]


def run(
    package: Package, servers: sandbox.Servers, folder: Path, logs: Path, flags: Sequence[str] = ()
) -> Result:
    """Leaves in `logs` the output, Ginkgo's report, and a sorted list of all verdicts."""
    log = logs / f"{package.file_stem}.log"
    report = log.with_suffix(".json")
    report.unlink(missing_ok=True)

    with sandbox.new_home() as home:
        written = home / "report.json"
        words = ["-test.v", "-test.timeout=30m", f"-test.skip={package.skip}"]
        if package.uses_ginkgo:
            # The seed gives both sides the same order of specs.
            words += ["-ginkgo.no-color", "-ginkgo.seed=1", f"-ginkgo.json-report={written}"]
        job = sandbox.Job(
            servers, package.binary(folder), [*words, *flags], package.source(folder), package.path
        )
        outcome = sandbox.run(job, home, log)
        if written.exists():
            shutil.copy(written, report)

    specs = ginkgo_specs(json.loads(report.read_bytes())) if report.exists() else []
    tests = all_tests(log.read_text(errors="replace"), specs, outcome.exit_code)
    known = KNOWN_FAILURES.get(package.name, {})
    tests = [Test(KNOWN, it.name) if it.state == FAIL and it.name in known else it for it in tests]

    log.with_suffix(".txt").write_text("".join(sorted(f"{it.name}\t{it.state}\n" for it in tests)))
    return Result(tests, outcome, log)


def ginkgo_specs(report: list[dict[str, Any]]) -> list[Test]:
    """The specs, and those steps around them that failed, such as a BeforeSuite."""
    specs = []
    for suite in report:
        for spec in suite["SpecReports"] or []:
            state = GINKGO_STATES.get(spec["State"], FAIL)
            if spec["LeafNodeType"] == "It":
                texts = [*(spec["ContainerHierarchyTexts"] or []), spec["LeafNodeText"]]
                specs.append(Test(state, " ".join(texts)))
            elif state == FAIL:
                specs.append(Test(FAIL, spec["LeafNodeType"]))
        specs += [Test(FAIL, reason) for reason in suite.get("SpecialSuiteFailureReasons") or []]
    return specs


def all_tests(output: str, specs: list[Test], exit_code: int) -> list[Test]:
    """Adds the Go tests to the specs, and a failure for whatever went wrong outside of a test."""
    tests = [Test(*found) for found in re.findall(r"--- (PASS|FAIL|SKIP): (\w+) \(", output)]

    # One Go test runs all specs. It counts only if its verdict is not theirs.
    before, banner, _ = output.partition("Running Suite:")
    if banner:
        name = re.findall(r"=== (?:RUN|CONT) +(\w+)", before)[-1]
        runner = Test(FAIL if has(specs, FAIL) else PASS, name)
        tests = [test for test in tests if test != runner]
    tests += specs

    has_finished = re.search(r"^(PASS|FAIL)$", output, re.MULTILINE)
    if not has_finished or exit_code not in ((0, 1) if has(tests, FAIL) else (0,)):
        tests.append(Test(FAIL, f"the test binary broke off with exit code {exit_code}"))
    elif not has(tests, PASS) and not has(tests, FAIL):
        tests.append(Test(FAIL, "no test ran"))
    if server_panicked(output):
        tests.append(Test(FAIL, "a server panicked"))
    return tests


def server_panicked(output: str) -> bool:
    return bool(re.search(r"panicked at \S+\.rs:", output))


def has(tests: list[Test], state: str) -> bool:
    return any(test.state == state for test in tests)
