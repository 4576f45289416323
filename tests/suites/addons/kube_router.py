"""kube-router is the pod network, routes between the nodes by BGP, and enforces a NetworkPolicy."""

from addons.runner import workloads
from addons.runner.build import Build
from addons.runner.shell import Shell

MODULE = "github.com/cloudnativelabs/kube-router/v2"
FLAGS = ["--disable=network,network-policy"]
DENY = """
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: deny}
spec: {podSelector: {matchLabels: {app: web-m2}}, policyTypes: [Ingress]}
"""


def build(build: Build) -> None:
    source = build.source(MODULE)
    build.keep("kube-router.yaml", source / "daemonset/generic-kuberouter.yaml")
    script = (source / "build/image-assets/cni-install").read_text()
    links = {"usr/libexec/cni": "/usr/lib/cni"}
    for family in ("iptables", "ip6tables"):
        for suffix in ("", "-save", "-restore"):
            links[f"usr/sbin/{family}{suffix}"] = "xtables-nft-multi"
    build.image(
        "cloudnativelabs/kube-router",
        build.debian("containernetworking-plugins conntrack iproute2 ipset iptables nftables"),
        build.files({"usr/local/bin/cni-install": script}, links),
        build.go(f"{MODULE}/cmd/kube-router", "usr/local/bin/kube-router"),
        Entrypoint=["kube-router"],
    )
    build.busybox()


def job(shell: Shell) -> None:
    shell.install("-f kube-router.yaml", "kube-system")
    shell.use("default")
    for node in ("m1", "m2"):
        workloads.serve(shell, f"web-{node}", node)
        shell.expect(f"on {node} ip link show master kube-bridge", "veth")
    shell.until("kubectl exec web-m1 -- timeout 5 wget -qO- web-m2", "web-m2")
    shell.until("kubectl exec web-m2 -- timeout 5 wget -qO- web-m1", "web-m1")

    shell.apply(DENY)
    shell.until("kubectl exec web-m1 -- sh -c 'timeout 5 wget -qO- web-m2 2>&1; true'", "refused")
    shell.expect("kubectl exec web-m2 -- timeout 5 wget -qO- web-m1", "web-m1")
