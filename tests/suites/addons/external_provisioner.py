"""external-provisioner publishes each node's room, and a claim goes to the node that has enough."""

import json

from addons.runner import workloads
from addons.runner.build import FILES, OWN, Build
from addons.runner.shell import Shell

MODULE = "github.com/kubernetes-csi/external-provisioner/v6"


def build_sidecars(build: Build) -> None:
    """Makes the images that every CSI driver runs on a node."""
    for repository, name in (
        ("node-driver-registrar", "csi-node-driver-registrar"),
        ("livenessprobe", "livenessprobe"),
    ):
        package = f"github.com/kubernetes-csi/{repository}/cmd/{name}"
        build.go_image(f"sig-storage/{name}", package, name)


def build(build: Build) -> None:
    build.keep("provisioner.yaml", build.source(MODULE) / "deploy/kubernetes/rbac.yaml")
    build.keep("driver.yaml", FILES / "folder-driver.yaml")
    build.go_image("sig-storage/csi-provisioner", f"{MODULE}/cmd/csi-provisioner", "provisioner")
    driver = build.go(f"{OWN}/folder-driver", "driver")
    build.image("library/folder-driver", build.debian(), driver, Entrypoint=["/driver"])
    build_sidecars(build)
    build.busybox()


def install(shell: Shell) -> None:
    """Gives m1 room for 1 GiB, and m2 for 100."""
    for node, gibibytes in (("m1", 1), ("m2", 100)):
        shell.run(f"on {node} install -D /dev/stdin /opt/disk/capacity", str(gibibytes << 30))
    shell.install("-f provisioner.yaml -f driver.yaml", "default")
    shell.until_field("csistoragecapacities", ".items[*].capacity", "1Gi 100Gi|100Gi 1Gi")


def job(shell: Shell) -> None:
    install(shell)
    # By its load alone, the scheduler would choose m1.
    load = {"name": "load", "image": "busybox:1", "command": ["sleep", "infinity"]}
    spec = {"nodeName": "m2", "containers": [{**load, "resources": {"requests": {"cpu": "1"}}}]}
    shell.run(f"kubectl run load --image=busybox:1 --overrides='{json.dumps({'spec': spec})}'")

    workloads.start_with_claim(shell, "db", "", "10Gi", storageClassName="folders")
    shell.until_field("pod/db", ".spec.nodeName", "m2")
    shell.expect("kubectl get events --field-selector=reason=ProvisioningFailed -oname", "^$")
    shell.run("kubectl exec db -- sh -c 'echo orders >/data/rows'")
    shell.expect("on m2 sh -c 'cat /opt/disk/pvc-*/rows'", "orders")

    shell.run(f"kubectl delete pod/db pvc/db {shell.timeout}")
    shell.until("on m2 ls /opt/disk", "^capacity$")
