"""MetalLB does not fight the built-in balancer, and without it announces an address on the LAN."""

from addons.runner import workloads
from addons.runner.build import Build
from addons.runner.shell import CURL, Shell

MODULE = "go.universe.tf/metallb"
ADDRESS = "198.51.100.100"
POOL = f"""
apiVersion: metallb.io/v1beta1
kind: IPAddressPool
metadata: {{name: lan}}
spec: {{addresses: [{ADDRESS}/32]}}
---
apiVersion: metallb.io/v1beta1
kind: L2Advertisement
metadata: {{name: lan}}
"""


def build(build: Build) -> None:
    build.keep("metallb.yaml", build.source(MODULE) / "config/manifests/metallb-native.yaml")
    for name in ("controller", "speaker"):
        build.go_image(f"metallb/{name}", f"{MODULE}/{name}", name)
    build.busybox()


def job(shell: Shell) -> None:
    workloads.serve(shell, "web", "m2", "LoadBalancer", 8000)
    shell.until(f"{CURL} http://{shell.node.address}:8000", "web")
    shell.install("-f metallb.yaml", "metallb-system")
    shell.apply(POOL)
    shell.status_names("add servicelb to --disable")
    shell.healthy()

    shell.restart("--disable=servicelb")
    shell.use("default")
    shell.until_field("service/web", ".status.loadBalancer.ingress[*].ip", ADDRESS)
    shell.until(f"{CURL} http://{ADDRESS}:8000", "web")
    shell.run(f"kubectl delete service web {shell.timeout}")
