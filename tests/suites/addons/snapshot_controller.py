"""snapshot-controller's chart brings its own CRDs. Snapshots of CSI and built-in volumes work."""

import json
import shutil

from addons import external_provisioner
from addons.runner import workloads
from addons.runner.build import Build
from addons.runner.shell import Shell

MODULE = "github.com/kubernetes-csi/external-snapshotter/v8"
KIND = {"apiVersion": "snapshot.storage.k8s.io/v1", "kind": "VolumeSnapshot"}
CLASS = """
apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshotClass
metadata: {name: folders}
driver: folders.example.com
deletionPolicy: Delete
"""
SIDECAR = """
apiVersion: v1
kind: Pod
metadata: {name: csi-snapshotter}
spec:
  nodeName: m2
  serviceAccountName: csi-snapshotter
  containers:
    - name: main
      image: registry.k8s.io/sig-storage/csi-snapshotter:v8
      volumeMounts: [{name: socket, mountPath: /run/csi}]
      args: [--csi-address=/run/csi/csi.sock]
  volumes: [{name: socket, hostPath: {path: /var/lib/kubelet/plugins/folders}}]
"""


def build(build: Build) -> None:
    chart = build.out / "snapshot-controller"
    shutil.copytree(build.published(chart.name), chart)
    # A checkout lacks this file, which the chart's release makes of the same sources.
    if not (chart / "crds.yaml").exists():
        crds = build.source(MODULE.replace("/v8", "/client/v8")).glob("config/crd/*.k8s.io_*.yaml")
        (chart / "crds.yaml").write_text("\n---\n".join(file.read_text() for file in crds))

    rbac = "deploy/kubernetes/csi-snapshotter/rbac-csi-snapshotter.yaml"
    build.keep("snapshotter.yaml", build.source(MODULE) / rbac)
    for name in ("snapshot-controller", "csi-snapshotter"):
        build.go_image(f"sig-storage/{name}", f"{MODULE}/cmd/{name}", name)
    external_provisioner.build(build)


def snapshot_and_restore(shell: Shell, name: str, storage: str | None) -> None:
    """The classes of volumes and of snapshots have the same name. None means the default ones."""
    workloads.start_with_claim(shell, name, "m2", storageClassName=storage)
    shell.run(f"kubectl exec {name} -- sh -c 'echo before >/data/rows'")
    spec = {"source": {"persistentVolumeClaimName": name}, "volumeSnapshotClassName": storage}
    shell.apply(json.dumps({**KIND, "metadata": {"name": name}, "spec": spec}))
    shell.until_field(f"volumesnapshot/{name}", ".status.readyToUse", "true")
    shell.run(f"kubectl exec {name} -- sh -c 'echo after >/data/rows'")

    source = {"apiGroup": "snapshot.storage.k8s.io", "kind": "VolumeSnapshot", "name": name}
    copy = f"{name}-copy"
    workloads.start_with_claim(shell, copy, "m2", storageClassName=storage, dataSource=source)
    shell.expect(f"kubectl exec {copy} -- cat /data/rows", "before")
    shell.run(f"kubectl delete volumesnapshot/{name} {shell.timeout}")
    shell.run(f"kubectl delete pods,pvc {name} {copy} {shell.timeout}")


def job(shell: Shell) -> None:
    shell.helm("snapshot-controller", "kube-system")
    external_provisioner.install(shell)
    shell.install("-f snapshotter.yaml", "default")
    shell.apply(f"{CLASS}---{SIDECAR}")
    snapshot_and_restore(shell, "csi", "folders")
    snapshot_and_restore(shell, "beside", None)

    # The chart takes its CRDs along, and the bundled ones return.
    shell.run("kubectl delete pod csi-snapshotter")
    shell.uninstall()
    snapshot_and_restore(shell, "afterwards", None)
