"""The store's chart through scaling, an upgrade, lost volumes and both ways of recovery."""

import base64
import contextlib
import http.client
import os
import re
import ssl
from pathlib import Path

from checker import Checker
from cluster import ROOT, TARGET, Cluster
from kubeapi import DEFAULT, PODS, Api, Json, manifest, until

HELM = Path(os.environ.get("TESTS_TOOLS", TARGET / "tools"), "helm-4").absolute()
CHART = ROOT / "store/packaging/chart"
CLAIMS = f"{DEFAULT}/persistentvolumeclaims"
STATEFUL_SET = "/apis/apps/v1/namespaces/default/statefulsets/db"
VALUES = (
    "backup.url=/backup/db,backup.claimName=backup,backup.passphraseSecret=passphrase,"
    "extraArgs={--backup-min-free-bytes=0},storage.size=1Gi,resources.requests.cpu=10m"
)


class Release:
    """The release `db`."""

    def __init__(self, cluster: Cluster, api: Api) -> None:
        self.cluster = cluster
        self.api = api

    def helm(self, values: str) -> str | None:
        """Returns Helm's output if it fails."""
        print(f"helm upgrade --set {values}", flush=True)
        log = self.cluster.log.with_name("helm.log")
        words = ["upgrade", "--install", "--reuse-values", "db", str(CHART), f"--set={values}"]
        code = self.cluster.start(log, HELM, self.cluster.kubeconfig, *words).wait()
        return log.read_text() if code else None

    def upgrade(self, values: str) -> None:
        failure = self.helm(values)
        assert failure is None, failure
        until("the pods are up to date and ready", self.is_rolled_out, 150)

    def is_rolled_out(self) -> bool:
        found = self.api.get(STATEFUL_SET)
        if found["status"].get("observedGeneration") != found["metadata"]["generation"]:
            return False
        pods = self.api.get(PODS)["items"]
        revision = found["status"]["updateRevision"]
        return len(pods) == found["spec"]["replicas"] and all(serves(pod, revision) for pod in pods)

    def addresses(self) -> list[str]:
        return [pod["status"]["podIP"] for pod in self.api.get(PODS)["items"]]

    def checker(self) -> Checker:
        home = Path(self.cluster.home)
        for name, content in self.api.get(f"{DEFAULT}/secrets/db-client")["data"].items():
            (home / name).write_bytes(base64.b64decode(content))
        context = ssl.create_default_context(cafile=home / "ca.crt")
        context.load_cert_chain(home / "tls.crt", home / "tls.key")
        address = self.api.get(f"{DEFAULT}/services/db")["spec"]["clusterIP"]
        return Checker(address, "db.default.svc", context)

    def lose_volumes(self, *numbers: int) -> None:
        """Stops all members, and deletes the claims of some."""
        print(f"the volumes {numbers} are lost", flush=True)
        self.api.send("DELETE", STATEFUL_SET)
        until("the pods are gone", lambda: not self.api.get(PODS)["items"])
        self.delete_claims(*numbers)

    def delete_claims(self, *numbers: int) -> None:
        left = len(self.api.get(CLAIMS)["items"]) - len(numbers)
        for number in numbers:
            self.api.send("DELETE", f"{CLAIMS}/data-db-{number}")
        until("the claims are gone", lambda: len(self.api.get(CLAIMS)["items"]) == left)


def serves(pod: Json, revision: str) -> bool:
    return (
        pod["metadata"]["labels"]["controller-revision-hash"] == revision
        and "deletionTimestamp" not in pod["metadata"]
        and any(status["ready"] for status in pod["status"].get("containerStatuses", []))
    )


def saved_revision(address: str) -> float:
    """The end of the backup, by a member's metrics."""
    with contextlib.closing(http.client.HTTPConnection(address, 2381, timeout=10)) as connection:
        connection.request("GET", "/metrics")
        page = connection.getresponse().read().decode()
    found = re.search(r"^store_backup_saved_revision (\S+)", page, re.MULTILINE)
    return float(found[1]) if found else 0


def expect_members(release: Release, checker: Checker, count: int) -> None:
    names = {f"db-{number}" for number in range(count)}
    until(f"{count} voters", lambda: set(checker.voters()) == names, 150)
    for address in release.addresses():
        assert checker.has_all_writes(address), f"{address} lacks an acknowledged write"


def change_under_load(release: Release, checker: Checker, etcd_tag: str) -> None:
    # The second growth finds the volumes of removed members.
    for count in (5, 3, 5, 3):
        release.upgrade(f"members={count}")
        expect_members(release, checker, count)

    voters = checker.voters()
    release.upgrade(f"image.repository=store/etcd,image.tag={etcd_tag},backup.retention=48h")
    images = {pod["spec"]["containers"][0]["image"] for pod in release.api.get(PODS)["items"]}
    assert images == {f"store/etcd:{etcd_tag}"}, images
    assert checker.voters() == voters, "an upgrade has replaced a member"

    print("the founder loses its volume", flush=True)
    release.api.send("DELETE", f"{CLAIMS}/data-db-0")
    release.api.send("DELETE", f"{PODS}/db-0")
    until("a new id", lambda: checker.voters().get("db-0") not in (None, voters["db-0"]))
    until("the pods are ready", release.is_rolled_out)


def recover(release: Release, checker: Checker) -> None:
    release.lose_volumes(0, 2)
    release.upgrade("recover.survivor=1")
    assert "data-db-3 is from before" in (release.helm("recover.survivor=-1") or "")
    release.delete_claims(3, 4)
    release.upgrade("recover.survivor=-1")
    expect_members(release, checker, 3)

    revision = int(checker.call("maintenance/status", {})["header"]["revision"])
    until("the backup", lambda: max(map(saved_revision, release.addresses())) >= revision)
    release.lose_volumes(0, 1, 2)
    # The survivor has begun a second timeline.
    backups = Path(release.cluster.home).glob("data/storage/*_default_backup/db/2*Z-*")
    timeline = max(path.name for path in backups)
    release.upgrade(f"recover.fromBackup=true,recover.restoreArgs={{--timeline={timeline}}}")
    release.upgrade("recover.fromBackup=false")
    expect_members(release, checker, 3)


def check(cluster: Cluster, api: Api, etcd_tag: str) -> None:
    # All members run on the one node, and so can share this claim.
    claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
    api.send("POST", CLAIMS, manifest("PersistentVolumeClaim", "backup", spec=claim))
    secret = manifest("Secret", "passphrase", stringData={"passphrase": "only for this test"})
    api.send("POST", f"{DEFAULT}/secrets", secret)
    release = Release(cluster, api)
    release.upgrade(VALUES)

    checker = release.checker()
    with checker.writing():
        change_under_load(release, checker, etcd_tag)
    expect_members(release, checker, 3)
    print(f"{len(checker.acknowledged)} writes; the longest pause: {checker.longest_pause:.1f} s")

    recover(release, checker)
    print("no write is lost")
