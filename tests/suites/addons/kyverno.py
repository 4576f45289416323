"""Kyverno denies a pod, changes one, fills a new namespace, and reports on what exists."""

from addons.runner import workloads
from addons.runner.build import Build
from addons.runner.shell import Shell

MODULE = "github.com/kyverno/kyverno@v1.19.1"
CONTROLLERS = ("background-controller", "cleanup-controller", "reports-controller")
POLICY = """
apiVersion: kyverno.io/v1
kind: ClusterPolicy
metadata: {name: team}
spec:
  rules:
    - name: require-app
      match: {any: [{resources: {kinds: [Pod], namespaces: [default]}}]}
      validate: {failureAction: Enforce, pattern: {metadata: {labels: {app: "?*"}}}}
    - name: add-team
      match: {any: [{resources: {kinds: [Pod], namespaces: [default]}}]}
      mutate: {patchStrategicMerge: {metadata: {labels: {team: blue}}}}
    - name: add-settings
      match: {any: [{resources: {kinds: [Namespace], names: [blue]}}]}
      generate:
        apiVersion: v1
        kind: ConfigMap
        name: settings
        namespace: blue
        data: {data: {team: blue}}
"""


def build(build: Build) -> None:
    build.keep("kyverno.yaml", build.source(MODULE) / "config/install-latest-testing.yaml")
    packages = {"kyverno": "kyverno", "kyvernopre": "kyverno-init"}
    packages |= {name: name for name in CONTROLLERS}
    for image, package in packages.items():
        program = build.standalone_program(MODULE, f"cmd/{package}")
        build.distroless(f"kyverno/{image}", program, f"ko-app/{package}", 65532)
    build.busybox()


def job(shell: Shell) -> None:
    shell.install("-f kyverno.yaml", "kyverno")
    shell.use("default")
    workloads.start(shell, "earlier", "")
    shell.apply(POLICY)
    shell.wait("clusterpolicy/team")
    # The webhook's rules may be written after the condition.
    unlabelled = "kubectl run bare --image=busybox:1 --dry-run=server"
    shell.until(f"sh -c '! {unlabelled} 2>&1'", "(?s)denied the request.*require-app")
    workloads.start(shell, "later", "")
    shell.until_field("pod/later", ".metadata.labels.team", "blue")
    shell.run("kubectl create namespace blue")
    shell.until_field("-n blue configmap/settings", ".data.team", "blue")
    shell.until("kubectl get policyreports", r"Pod\s+earlier\s+1\s")
    shell.run(f"kubectl delete clusterpolicy team {shell.timeout}")
