"""kube-state-metrics can list every kind that it knows, and reports nodes and Deployments."""

from addons.runner import workloads
from addons.runner.build import Build
from addons.runner.machines import Failed
from addons.runner.shell import Shell

MODULE = "k8s.io/kube-state-metrics/v2"


def build(build: Build) -> None:
    build.keep("standard", build.source(MODULE) / "examples/standard")
    build.go_image("kube-state-metrics/kube-state-metrics", MODULE, "kube-state-metrics", 65534)
    build.busybox()


def job(shell: Shell) -> None:
    shell.install("-k standard", "kube-system")
    shell.use("default")
    shell.apply(workloads.deployment(2))
    get = "kubectl get --raw /api/v1/namespaces/kube-system/services/kube-state-metrics"
    available = 'kube_deployment_status_replicas_available{.*deployment="web"} 2'
    shell.until(f"{get}:http-metrics/proxy/metrics", available)
    ready = 'kube_node_status_condition{node="m2",condition="Ready",status="true"} 1'
    shell.expect(f"{get}:http-metrics/proxy/metrics", ready)
    if 'result="error"' in shell.run(f"{get}:telemetry/proxy/metrics"):
        raise Failed("a list or a watch has failed")
