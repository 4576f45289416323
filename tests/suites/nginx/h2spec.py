"""Runs h2spec against both proxies. Ours may fail only the checks that the manual lists."""

import subprocess
from pathlib import Path
from xml.etree import ElementTree

import backends
import proxies

# An invalid preface is answered as a bad request of HTTP/1.
KNOWN = {"http2/3.5/2"}
# nginx fails many checks by silence, and its result is only shown.
TIMEOUT_SECONDS = {"ours": 10, "nginx": 1}


def results(side: str) -> dict[str, bool]:
    """Whether each check has passed. Those that h2spec skips are left out."""
    report = proxies.LOGS / f"h2spec-{side}.xml"
    report.unlink(missing_ok=True)
    flags = ["--tls", "--insecure", "--strict", f"--junit-report={report}"]
    flags.append(f"--timeout={TIMEOUT_SECONDS[side]}")
    server = [f"--host={proxies.ADDRESSES[side]}", "--port=443", "--path=/h2spec"]
    with report.with_suffix(".log").open("w") as log:
        subprocess.run([proxies.TOOLS / "h2spec", *flags, *server], stdout=log, timeout=900)

    return {
        f"{suite.get('package')}/{nth}: {check.get('classname')}": len(check) == 0
        for suite in ElementTree.parse(report).iter("testsuite")
        for nth, check in enumerate(suite.iter("testcase"), 1)
        if check.find("skipped") is None
    }


def run(orchestrator: Path) -> bool:
    with proxies.started(orchestrator, "h2spec"), backends.in_another_process():
        checks = {side: results(side) for side in proxies.ADDRESSES}

    for side, passed in checks.items():
        print(f"{side} passes {sum(passed.values())} of {len(passed)} checks")
        for name in (name for name in passed if not passed[name]):
            print(f"  fails {name}")
    failed = {name.partition(":")[0] for name, passed in checks["ours"].items() if not passed}
    return bool(checks["ours"]) and failed <= KNOWN
