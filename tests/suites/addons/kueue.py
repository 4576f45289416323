"""Kueue holds a Job back until another has given up the quota."""

from addons.runner.build import Build
from addons.runner.shell import Shell

MODULE = "sigs.k8s.io/kueue"
# Kubeflow Trainer's OpenAPI definitions, which Kueue does not use, name types that are gone.
PATCHES = {
    "github.com/kubeflow/trainer/v2 pkg/apis/trainer/v1alpha1/zz_generated.openapi.go": [
        ("", "package v1alpha1")
    ]
}
QUEUES = """
apiVersion: kueue.x-k8s.io/v1beta2
kind: ResourceFlavor
metadata: {name: second-node}
spec: {nodeLabels: {kubernetes.io/hostname: m2}}
---
apiVersion: kueue.x-k8s.io/v1beta2
kind: ClusterQueue
metadata: {name: all}
spec:
  namespaceSelector: {}
  resourceGroups:
    - coveredResources: [cpu]
      flavors: [{name: second-node, resources: [{name: cpu, nominalQuota: 100m}]}]
---
apiVersion: kueue.x-k8s.io/v1beta2
kind: LocalQueue
metadata: {name: team}
spec: {clusterQueue: all}
"""
JOB = """
apiVersion: batch/v1
kind: Job
metadata: {name: NAME, labels: {kueue.x-k8s.io/queue-name: team}}
spec:
  template:
    spec:
      restartPolicy: Never
      containers:
        - name: main
          image: busybox:1
          command: [sh, -c, "until [ -e /tmp/done ]; do sleep 1; done"]
          resources: {requests: {cpu: 100m}}
"""


def build(build: Build) -> None:
    build.keep("kueue", build.source(MODULE) / "charts/kueue")
    program = build.program(f"{MODULE}/cmd/kueue", PATCHES)
    build.distroless("k8s-staging-images/kueue/kueue", program, "manager", 65532)
    build.busybox()


def job(shell: Shell) -> None:
    shell.helm("kueue", "kueue-system")
    shell.use("default")
    shell.apply(QUEUES)
    shell.apply(JOB.replace("NAME", "first"))
    shell.until_field("job/first", ".status.ready", "1")
    shell.apply(JOB.replace("NAME", "second"))
    shell.until_field("clusterqueue/all", ".status.pendingWorkloads", "1")
    shell.until_field("job/second", ".spec.suspend", "true")

    for name in ("first", "second"):
        shell.until(f"kubectl exec job/{name} -- touch /tmp/done")
        shell.wait(f"job/{name}", "Complete")
    shell.until_field("pods", ".items[*].spec.nodeName", "m2 m2")
    for kinds in ("jobs", "localqueues", "clusterqueues", "resourceflavors"):
        shell.run(f"kubectl delete {kinds} --all --cascade=foreground {shell.timeout}")
