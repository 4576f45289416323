"""CoreDNS takes the place of the built-in DNS, at the same address."""

from addons.runner import workloads
from addons.runner.build import Build
from addons.runner.shell import Shell

FLAGS = ["--disable=dns"]


def build(build: Build) -> None:
    build.keep("coredns", build.published("coredns"))
    program = build.conda("coredns=1.8.4", "coredns", "coredns")
    build.image("coredns/coredns", build.debian(), program, Entrypoint=["/coredns"])
    build.busybox()


def job(shell: Shell) -> None:
    shell.helm("coredns", "kube-system", "service.clusterIP=10.96.0.10")
    shell.use("default")
    for node in ("m1", "m2"):
        workloads.serve(shell, f"web-{node}", node)
    shell.until("kubectl exec web-m1 -- timeout 5 wget -qO- web-m2", "web-m2")
    shell.until("kubectl exec web-m2 -- timeout 5 wget -qO- web-m1", "web-m1")

    # It is CoreDNS that has answered.
    pod = shell.field("pods -n kube-system -l k8s-app=coredns", ".items[0].metadata.name")
    metrics = f"/api/v1/namespaces/kube-system/pods/{pod}:9153/proxy/metrics"
    shell.expect(f"kubectl get --raw {metrics}", 'coredns_dns_responses_total.*rcode="NOERROR"')
