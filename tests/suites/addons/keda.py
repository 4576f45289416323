"""KEDA scales a Deployment up from zero, through an external metric, and back."""

from addons.runner import workloads
from addons.runner.build import Build
from addons.runner.shell import Shell

MODULE = "github.com/kedacore/keda/v2@v2.20.2"
# One replica for each pod with that label.
SCALED_OBJECT = """
apiVersion: keda.sh/v1alpha1
kind: ScaledObject
metadata: {name: web}
spec:
  scaleTargetRef: {name: web}
  pollingInterval: 2
  cooldownPeriod: 2
  triggers: [{type: kubernetes-workload, metadata: {podSelector: role=client, value: "1"}}]
"""


def build(build: Build) -> None:
    build.keep("keda", build.source(MODULE) / "config")
    for image, package, place in (
        ("keda", "operator", "keda"),
        ("keda-metrics-apiserver", "adapter", "keda-adapter"),
        ("keda-admission-webhooks", "webhooks", "keda-admission-webhooks"),
    ):
        program = build.standalone_program(MODULE, f"cmd/{package}")
        build.distroless(f"kedacore/{image}", program, place, 65532)
    build.busybox()


def job(shell: Shell) -> None:
    shell.install("-k keda/default", "keda")
    shell.use("default")
    shell.apply(workloads.deployment(0))
    shell.apply(SCALED_OBJECT)
    shell.wait("scaledobject/web")
    for name in ("first", "second", "third"):
        workloads.start(shell, name, "")
        shell.run(f"kubectl label pod {name} role=client")
    # KEDA itself scales only to one. Beyond that, the HorizontalPodAutoscaler reads its metric.
    shell.until("kubectl get deployment web", "3/3")
    shell.run(f"kubectl delete pods -l role=client {shell.timeout}")
    shell.until("kubectl get deployment web", "0/0")
    shell.run(f"kubectl delete scaledobject web {shell.timeout}")
