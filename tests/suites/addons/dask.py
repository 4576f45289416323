"""Dask's operator starts a scheduler and workers for a job, which computes on them."""

import json

from images import run

from addons.runner.build import SITE_PACKAGES, Build
from addons.runner.shell import Shell

CHART = "dask-kubernetes-operator"
SUM = """import os, distributed
client = distributed.Client(os.environ["DASK_SCHEDULER_ADDRESS"])
client.wait_for_workers(2)
assert client.submit(sum, client.map(abs, range(10))).result() == 45"""


def pod(*command: str) -> dict[str, object]:
    return {"containers": [{"name": "main", "image": "dask:1", "args": command}]}


def build(build: Build) -> None:
    packages = build.pip("dask-kubernetes==2026.3.0")
    folder = f"./{SITE_PACKAGES}/dask_kubernetes/operator/deployment/helm"
    strip = f"--strip-components={folder.count('/') + 1}"
    run("tar", "-xf", build.blob(packages.digest), "-C", build.out, strip, f"{folder}/{CHART}")
    layers = (build.debian("python3 libstdc++6"), packages, build.user("dask", 1000))
    operator = ["kopf", "run", "-m", "dask_kubernetes.operator.controller"]
    build.image(f"dask/{CHART}", *layers, Entrypoint=operator)
    build.image("library/dask", *layers)


def job(shell: Shell) -> None:
    shell.helm(CHART, "dask")
    service = {
        "selector": {"dask.org/cluster-name": "sum", "dask.org/component": "scheduler"},
        "ports": [{"name": "tcp-comm", "port": 8786}],
    }
    cluster = {
        "scheduler": {"spec": pod("dask", "scheduler", "--no-dashboard"), "service": service},
        "worker": {"replicas": 2, "spec": pod("dask", "worker", "--no-nanny", "--no-dashboard")},
    }
    spec = {"job": {"spec": pod("python3", "-c", SUM)}, "cluster": {"spec": cluster}}
    kind = {"apiVersion": "kubernetes.dask.org/v1", "kind": "DaskJob"}
    shell.apply(json.dumps({**kind, "metadata": {"name": "sum"}, "spec": spec}))
    shell.until_field("daskjob/sum", ".status.jobStatus", "Successful")
    # The operator then removes the job's cluster.
    shell.until("kubectl get pods -l 'dask.org/component in (scheduler,worker)' -oname", "^$")
    shell.run(f"kubectl delete daskjob sum {shell.timeout}")
