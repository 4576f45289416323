"""The round trip of one seed: record, break, rewind, compare."""

import contextlib
import re
import subprocess

import chart
from application import Application
from kubeapi import until
from mistakes import MISTAKES, OUTSIDE_THE_RELEASE

BINDINGS = f"/apis/{chart.RBAC}/v1/clusterrolebindings"
WRITE = re.compile(r"^(?:create|update|delete|restart|replace|restore) .*", re.MULTILINE)
REMEDY = re.compile(r"^leave .*\n  [^:\n]+: (orchestrator .*)", re.MULTILINE)
LOST_IMAGE = f"image/{chart.PUSHED_IMAGE}: this will fail"


class Trip:
    def __init__(self, app: Application, mistakes: list[str], *, by_release: bool) -> None:
        self.app = app
        self.mistakes = mistakes
        # The suite also measures older binaries, which have neither --wait nor --release.
        self.can_wait = "--wait" in app.fixtures.site.orchestrator("rewind", "--help")
        self.rewind = f"orchestrator rewind -n {app.namespace}"
        if by_release and self.can_wait and OUTSIDE_THE_RELEASE.isdisjoint(mistakes):
            self.rewind += " --release shop"
        self.before: dict[str, str] = {}

    def run(self) -> str:
        """Says how the application came back, or raises."""
        app = self.app
        neighbour = f"{app.namespace}-neighbour"
        app.install()
        app.api.send("POST", BINDINGS, chart.binding(neighbour, "view"))
        until("the first answers", self.record)
        self.rewind += f" --to {app.api.get('/orchestrator/v1/history')['now']}"

        app.api.send("DELETE", f"{BINDINGS}/{neighbour}")
        for name in self.mistakes:
            MISTAKES[name](app)
        until("other answers after the mistakes", lambda: app.answers() != self.before)
        until("the end of all deletions", self.has_settled)

        verdict = self.recover()
        assert not app.find(f"{BINDINGS}/{neighbour}"), "another namespace's binding is back"
        again = app.paste(f"{self.rewind} --dry-run")
        assert again.returncode == 0, again.stderr
        assert not WRITE.search(again.stdout), f"a second rewind would write:\n{again.stdout}"
        assert "leave  host/" not in again.stdout, f"a served host is listed:\n{again.stdout}"
        return verdict

    def record(self) -> bool:
        self.before = self.app.answers()
        return all(self.before[page].startswith("200 ") for page in ("web", "helper"))

    def has_settled(self) -> bool:
        """Whether the garbage collector and the node have caught up with the mistakes."""
        app = self.app
        if app.find(f"{app.core}/secrets/db-password") and not app.find(f"{app.databases}/db"):
            return False
        if claim := app.find(f"{app.core}/persistentvolumeclaims/data"):
            return "deletionTimestamp" not in claim["metadata"]
        trash = app.api.get(
            f"/orchestrator/v1/bin/namespaces/{app.namespace}/persistentvolumeclaims"
        )
        return any(not item["pending"] for item in trash["items"])

    def recover(self) -> str:
        app = self.app
        verdict = "restored"
        if "no-image" in self.mistakes and LOST_IMAGE in app.paste(f"{self.rewind} --yes").stdout:
            app.push("good")
            verdict = "restored, after a push of the image that the plan names"

        done = app.paste(f"{self.rewind} --yes" + " --wait --timeout 60s" * self.can_wait)
        # After --wait, only the proxy may lag behind.
        if self.answers_as_before(5 if self.can_wait else 15):
            assert done.returncode == 0, f"it works, but rewind fails: {done.stderr}"
            return verdict
        return f"mended by {self.follow_remedies(done)}"

    def follow_remedies(self, done: subprocess.CompletedProcess[str]) -> str:
        remedies = list(dict.fromkeys(REMEDY.findall(done.stdout)))
        assert remedies, f"rewind exits with {done.returncode} and no remedy: {self.differences()}"
        for remedy in remedies:
            pasted = self.app.paste(f"{remedy} --yes" if " rewind " in remedy else remedy)
            assert pasted.returncode == 0, f"{remedy}: {pasted.stderr}"
        assert self.answers_as_before(60), f"after the remedies: {self.differences()}"
        return ", ".join(" ".join(remedy.split()[1:3]) for remedy in remedies)

    def answers_as_before(self, seconds: float) -> bool:
        """An old pod that is about to be replaced does not count."""
        with contextlib.suppress(TimeoutError):
            return until(
                "the earlier answers",
                lambda: self.app.has_one_running_pod() and not self.differences(),
                seconds,
            )
        return False

    def differences(self) -> list[str]:
        return [
            f"{question} was {self.before[question]!r} and is {answer!r}"
            for question, answer in self.app.answers().items()
            if answer != self.before[question]
        ]
