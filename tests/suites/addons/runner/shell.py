"""A user's shell on a cluster of two machines, with a transcript."""

import base64
import json
import os
import re
import shlex
import subprocess
import time
from pathlib import Path
from typing import Any, TextIO

from addons.runner.machines import Failed, Machine

CURL = "curl -sS --max-time 10"
# Electing leaders and renewing Leases takes a few writes a second. A fight takes hundreds.
IDLE_WRITES_PER_SECOND_MAX = 10


class Shell:
    """Runs commands on the user's laptop. `on MACHINE COMMAND` runs one on that machine."""

    def __init__(
        self, home: Path, master: Machine, node: Machine, limit: int, transcript: TextIO
    ) -> None:
        self.home = home
        self.master = master
        self.node = node
        self.machines = (master, node)
        self.limit = limit
        self.transcript = transcript
        self.timeout = f"--timeout={limit}s"
        # The commands that uninstall what the job has installed, the last one first.
        self.removals: list[str] = []

    # Commands

    def attempt(self, line: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
        words = shlex.split(line)
        if words[0] == "on":
            [machine] = [one for one in self.machines if one.name == words[1]]
            words = [*machine.enter, *words[2:]]
        self.transcript.write(f"{time.strftime('%T')} $ {line}\n")
        done = subprocess.run(
            ["timeout", str(3 * self.limit), *words],
            input=stdin,
            cwd=self.home,
            env={"PATH": f"{self.home}/bin:{os.environ['PATH']}", "HOME": str(self.home)},
            capture_output=True,
            text=True,
            errors="replace",
        )
        self.transcript.write(f"{'' if '-ojson' in words else done.stdout}{done.stderr}\n")
        return done

    def run(self, line: str, stdin: str = "") -> str:
        done = self.attempt(line, stdin)
        if done.returncode != 0:
            raise Failed(f"{line}: {(done.stderr or done.stdout).strip()[-500:]}")
        return done.stdout

    def expect(self, line: str, pattern: str) -> None:
        if not re.search(pattern, output := self.run(line)):
            raise Failed(f"{line}: no {pattern!r} in {output[-300:]!r}")

    def until(self, line: str, pattern: str = "", stdin: str = "") -> None:
        """Repeats a command until it succeeds and prints a match."""
        deadline = time.monotonic() + self.limit
        while (done := self.attempt(line, stdin)).returncode or not re.search(pattern, done.stdout):
            if time.monotonic() > deadline:
                raise Failed(f"{line}: no {pattern!r} in {(done.stdout + done.stderr)[-300:]!r}")
            time.sleep(2)

    def refused(self, line: str, pattern: str = "denied the request") -> None:
        done = self.attempt(line)
        if done.returncode == 0 or not re.search(pattern, done.stderr):
            raise Failed(f"{line}: is not refused with {pattern!r}")

    # Objects

    def apply(self, manifest: str) -> None:
        """Tries again, because the webhook of a new add-on may not answer yet."""
        self.until("kubectl apply -f -", stdin=manifest)

    def wait(self, name: str, condition: str = "Ready") -> None:
        self.run(f"kubectl wait {name} --for=create {self.timeout}")
        self.run(f"kubectl wait {name} --for=condition={condition} {self.timeout}")

    def field(self, name: str, path: str) -> str:
        return self.run(f"kubectl get {name} '-ojsonpath={{{path}}}'")

    def until_field(self, name: str, path: str, pattern: str) -> None:
        self.until(f"kubectl get {name} '-ojsonpath={{{path}}}'", f"^(?:{pattern})$")

    def items(self, kinds: str) -> Any:
        return json.loads(self.run(f"kubectl get {kinds} -A -ojson"))["items"]

    def secret(self, name: str, key: str) -> str:
        data = json.loads(self.run(f"kubectl get secret {name} -ojson"))["data"]
        return base64.b64decode(data[key]).decode()

    def use(self, namespace: str) -> None:
        """Makes a namespace the current one, and creates it if it is missing."""
        self.attempt(f"kubectl create namespace {namespace}")
        self.run(f"kubectl config set-context --current --namespace={namespace}")

    # Installing

    def helm(self, chart: str, namespace: str, *values: str) -> None:
        """Installs, upgrades and tests a chart."""
        self.use(namespace)
        flags = shlex.join(f"--set={value}" for value in values)
        for verb in ("install", "upgrade"):
            self.run(f"helm {verb} {chart} ./{chart} --wait {self.timeout} {flags}")
        self.run(f"helm test {chart} {self.timeout}")
        self.removals.append(f"helm uninstall {chart} -n {namespace} --wait {self.timeout}")

    def install(self, source: str, namespace: str) -> None:
        """Applies `-f FILE` or `-k FOLDER`, and waits for the workloads of the namespace."""
        self.run("kubectl config set-context --current --namespace=default")
        self.run(f"kubectl apply --server-side {source}")
        self.removals.append(f"kubectl delete {source} --ignore-not-found {self.timeout}")
        self.use(namespace)
        self.run(f"kubectl rollout status deployments,daemonsets,statefulsets {self.timeout}")

    def uninstall(self) -> None:
        """Removes all that is installed. Lines without a namespace run in `default`."""
        self.run("kubectl config set-context --current --namespace=default")
        while self.removals:
            self.run(self.removals.pop())

    # The cluster

    def start(self, *flags: str) -> None:
        self.master.up("--kubeconfig=/root/kubeconfig", *flags)
        kubeconfig = (self.master.root / "root/kubeconfig").read_text()
        (self.home / ".kube").mkdir()
        remote = re.sub(r"https://\S+:", f"https://{self.master.address}:", kubeconfig)
        (self.home / ".kube/config").write_text(remote)
        (self.home / ".kube/config").chmod(0o600)

        (self.node.root / "root/token").write_text(self.run("on m1 orchestrator token create"))
        self.node.up(f"--join={self.master.address}", "--token-file=/root/token")

    def restart(self, *flags: str) -> None:
        """Restarts the master with other flags."""
        self.master.stop()
        self.master.up("--kubeconfig=/root/kubeconfig", *flags)

    def status_names(self, pattern: str) -> None:
        self.until("on m1 sh -c 'orchestrator status 2>&1; true'", pattern)

    def healthy(self) -> str:
        """Demands that pods are ready, claims bound and controllers at rest. Returns a summary."""
        unfinished = "--field-selector=status.phase!=Succeeded"
        ready = '{.status.conditions[?(@.type=="Ready")].status}'
        each = f"'-ojsonpath={{range .items[*]}}{ready},{{end}}'"
        self.until(f"kubectl get pods -A {unfinished} {each}", "^(True,)*$")
        if any(claim["status"]["phase"] != "Bound" for claim in self.items("pvc")):
            raise Failed("a claim is not bound")

        deadline = time.monotonic() + self.limit
        while (rate := self.writes_per_second()) > IDLE_WRITES_PER_SECOND_MAX:
            if time.monotonic() > deadline:
                raise Failed(f"the idle cluster makes {rate:.0f} writes a second")

        pods = self.items("pods")
        containers = [one for pod in pods for one in pod["status"].get("containerStatuses", [])]
        restarts = sum(one["restartCount"] for one in containers)
        return f"pods: {len(pods)}, restarts: {restarts}, idle writes a second: {rate:.1f}"

    def writes_per_second(self) -> float:
        def revision() -> int:
            listed = json.loads(self.run("kubectl get --raw /api/v1/namespaces?limit=1"))
            return int(listed["metadata"]["resourceVersion"])

        begun = time.monotonic()
        first = revision()
        time.sleep(4)
        return (revision() - first) / (time.monotonic() - begun)

    def record_state(self) -> None:
        self.attempt("kubectl get nodes,pods,pvc,services -A -owide")
        self.attempt("kubectl get events -A --field-selector=type=Warning")
        self.attempt("on m1 orchestrator status")
        names = "-ocustom-columns=:metadata.namespace,:metadata.name --no-headers"
        for pod in self.attempt(f"kubectl get pods -A {names}").stdout.splitlines():
            self.attempt(f"kubectl logs --all-containers --ignore-errors --tail=100 -n {pod}")
