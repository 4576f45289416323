"""Flux's Helm controller installs and upgrades a release, undoes a drift, and uninstalls it."""

from addons import flux
from addons.runner import workloads
from addons.runner.build import Build
from addons.runner.shell import Shell

CHART = {
    "web/Chart.yaml": "{apiVersion: v2, name: web, version: 1.0.0}",
    "web/templates/web.yaml": workloads.deployment("{{ .Values.replicas }}"),
}
RELEASE = """
apiVersion: helm.toolkit.fluxcd.io/v2
kind: HelmRelease
metadata: {name: web}
spec:
  interval: 10s
  chart: {spec: {chart: web, sourceRef: {kind: GitRepository, name: app}}}
  driftDetection: {mode: enabled}
  values: {replicas: 1}
"""


def build(build: Build) -> None:
    flux.build(build, "helm")


def job(shell: Shell) -> None:
    flux.install(shell, CHART)
    shell.apply(RELEASE)
    shell.wait("helmrelease/web")
    shell.apply(RELEASE.replace("replicas: 1", "replicas: 2"))
    shell.until("helm list --deployed", r"web\s+flux-system\s+2\s")
    shell.run("kubectl scale -n default deployment web --replicas=0")
    shell.until_field("-n default deployment/web", ".spec.replicas", "2")
    shell.run(f"kubectl delete helmrelease web {shell.timeout}")
    shell.until("kubectl get -n default deployments -oname", "^$")
