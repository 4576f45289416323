"""One installation of the chart, its operator, and its answers."""

import base64
import contextlib
import gzip
import http.client
import json
import secrets
import shlex
import subprocess
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any, TextIO

import chart
import mirror
from kubeapi import ApiError, manifest, until
from pushing import Layout, Site, busybox


class Fixtures:
    """The chart, the builds and the programs that all seeds share."""

    def __init__(self, site: Site, helm: Path) -> None:
        self.site = site
        self.programs = {"orchestrator": site.cluster.orchestrator, "helm": helm}
        self.builds = {
            name: Layout(site.home / name, busybox(), {"version": f"{name}\n".encode()})
            for name in ("good", "bad")
        }
        self.public_tags: dict[str, Layout] = {}
        mirror.serve(list(self.builds.values()), self.public_tags)
        chart.write(site.home / "chart")


class Application:
    def __init__(self, fixtures: Fixtures, namespace: str, log: TextIO) -> None:
        self.fixtures = fixtures
        self.api = fixtures.site.api
        self.namespace = namespace
        self.log = log
        self.group = f"{namespace}.example.org"
        self.core = f"/api/v1/namespaces/{namespace}"
        self.databases = f"/apis/{self.group}/v1/namespaces/{namespace}/databases"

    def paste(self, line: str) -> subprocess.CompletedProcess[str]:
        """Runs a command line of `orchestrator` or `helm` as it is."""
        program, *words = shlex.split(line)
        done = self.fixtures.site.attempt(self.fixtures.programs[program], *words)
        print(f"$ {line}\n{done.stdout}{done.stderr}", file=self.log, flush=True)
        return done

    def run(self, line: str) -> str:
        """Runs a command that must succeed, in the namespace."""
        done = self.paste(f"{line} -n {self.namespace}")
        assert done.returncode == 0, f"{line}: {done.stderr}"
        return done.stdout

    def push(self, build: str) -> None:
        self.run(f"orchestrator image push {chart.PUSHED_IMAGE} --from ./{build}")

    def publish_helper(self, build: str) -> None:
        self.fixtures.public_tags[f"{self.namespace}/helper:v1"] = self.fixtures.builds[build]

    def install(self) -> None:
        self.api.send("POST", "/api/v1/namespaces", manifest("Namespace", self.namespace))
        self.push("good")
        self.publish_helper("good")
        self.run("helm install shop ./chart")
        until("the CRD", lambda: self.find(self.databases))
        self.api.send(
            "POST", self.databases, manifest("Database", "db", f"{self.group}/v1", size=1)
        )

    def find(self, path: str) -> Any:
        try:
            return self.api.get(path)
        except ApiError:
            return None

    def visible_databases(self) -> Any:
        """The Databases that the operator's service account may list."""
        spec = {
            "user": f"system:serviceaccount:{self.namespace}:operator",
            "resourceAttributes": {"verb": "list", "group": self.group, "resource": "databases"},
        }
        review = {
            "apiVersion": "authorization.k8s.io/v1",
            "kind": "SubjectAccessReview",
            "spec": spec,
        }
        answer = self.api.send("POST", "/apis/authorization.k8s.io/v1/subjectaccessreviews", review)
        found = self.find(self.databases)
        return found["items"] if found and json.loads(answer)["status"]["allowed"] else []

    def generate_password(self) -> None:
        if self.find(f"{self.core}/secrets/db-password"):
            return
        for database in self.visible_databases():
            owner = {"apiVersion": f"{self.group}/v1", "kind": "Database", "name": "db"}
            secret = manifest("Secret", "db-password", stringData={"password": secrets.token_hex()})
            secret["metadata"]["ownerReferences"] = [
                {**owner, "uid": database["metadata"]["uid"], "controller": True}
            ]
            self.api.send("POST", f"{self.core}/secrets", secret)

    @contextlib.contextmanager
    def operated(self) -> Iterator[None]:
        """Runs the operator as a thread. It gives a Database without a password a random one."""

        def operate() -> None:
            while not stop.wait(0.3):
                with contextlib.suppress(ApiError):
                    self.generate_password()

        stop = threading.Event()
        thread = threading.Thread(target=operate, daemon=True)
        thread.start()
        try:
            yield
        finally:
            stop.set()
            thread.join()

    def page(self, path: str) -> str:
        connection = http.client.HTTPConnection("127.0.0.1", timeout=2)
        try:
            connection.request("GET", path, headers={"Host": f"{self.namespace}.localhost"})
            response = connection.getresponse()
            return f"{response.status} {response.read().decode().strip()}"
        except (OSError, http.client.HTTPException) as error:
            return repr(error)
        finally:
            connection.close()

    def release(self) -> str:
        """The status and the values of Helm's newest record. A rewind gives it another number."""
        records = self.api.get(f"{self.core}/secrets?labelSelector=owner%3Dhelm")["items"]
        if not records:
            return "none"
        newest = max(records, key=lambda record: int(record["metadata"]["labels"]["version"]))
        packed = base64.b64decode(base64.b64decode(newest["data"]["release"]))
        release = json.loads(gzip.decompress(packed))
        return f"{release['info']['status']} with {release.get('config')}"

    def answers(self) -> dict[str, str]:
        password = self.find(f"{self.core}/secrets/db-password")
        owners = password["metadata"].get("ownerReferences", []) if password else []
        return {
            "web": self.page("/web"),
            "helper": self.page("/helper"),
            "operator": str([database.get("size") for database in self.visible_databases()]),
            "owners of the password": str([owner["name"] for owner in owners]),
            "release": self.release(),
        }

    def has_one_running_pod(self) -> bool:
        pods = self.api.get(f"{self.core}/pods")["items"]
        states = [(pod["status"]["phase"], "deletionTimestamp" in pod["metadata"]) for pod in pods]
        return states == [("Running", False)]

    def replace_pods(self) -> None:
        """After an earlier mistake, the new pod may never run."""
        self.api.send("DELETE", f"{self.core}/pods")
        with contextlib.suppress(TimeoutError):
            until("a new pod", self.has_one_running_pod, 10)
