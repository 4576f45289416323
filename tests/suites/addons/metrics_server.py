"""metrics-server verifies the kubelets of both nodes, and answers `kubectl top`."""

from addons.runner.build import Build
from addons.runner.shell import Shell

MODULE = "sigs.k8s.io/metrics-server"


def build(build: Build) -> None:
    build.keep("metrics-server", build.source(MODULE) / "charts/metrics-server")
    package = f"{MODULE}/cmd/metrics-server"
    build.go_image("metrics-server/metrics-server", package, "metrics-server", 65534)


def job(shell: Shell) -> None:
    shell.helm("metrics-server", "metrics-server")
    # The orchestrator serves this API too, until an APIService leads elsewhere.
    service = "metrics-server/metrics-server +True"
    shell.until("kubectl get apiservice v1beta1.metrics.k8s.io", service)
    shell.until("kubectl top nodes", r"m1 +\d+m .*\nm2 +\d+m")
    shell.until("kubectl top pods", "metrics-server-")

    shell.uninstall()
    shell.until("kubectl top nodes", r"m1 +\d+m .*\nm2 +\d+m")
