"""Rancher's local-path-provisioner replaces the built-in one, with a folder of its own."""

from addons.runner import workloads
from addons.runner.build import Build
from addons.runner.shell import Shell

MODULE = "github.com/rancher/local-path-provisioner"
FLAGS = ["--disable=local-storage"]


def build(build: Build) -> None:
    build.keep("local-path.yaml", build.source(MODULE) / "deploy/local-path-storage.yaml")
    build.go_image("rancher/local-path-provisioner", MODULE, "usr/bin/local-path-provisioner")
    build.busybox()


def job(shell: Shell) -> None:
    shell.install("-f local-path.yaml", "local-path-storage")
    shell.use("default")
    for node in ("m1", "m2"):
        workloads.start_with_claim(shell, "db", node, storageClassName="local-path")
        shell.run("kubectl exec db -- sh -c 'echo orders >/data/rows'")
        shell.expect(f"on {node} sh -c 'cat /opt/local-path-provisioner/*/rows'", "orders")
        shell.run(f"kubectl delete pod/db pvc/db {shell.timeout}")
        shell.until(f"on {node} ls /opt/local-path-provisioner", "^$")
