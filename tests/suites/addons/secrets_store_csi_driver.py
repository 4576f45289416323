"""The Secrets Store CSI driver mounts a secret on each node, and copies it to a Secret."""

from addons import external_provisioner
from addons.runner import workloads
from addons.runner.build import OWN, Build
from addons.runner.shell import Shell

MODULE = "sigs.k8s.io/secrets-store-csi-driver"
# Its source is older than the bindings of CSI that the other add-ons need.
PATCHES = {
    f"{MODULE} pkg/secrets-store/{part}server.go": [
        (f"{part}Server struct {{", f"{part}Server struct {{csi.Unimplemented{part.title()}Server;")
    ]
    for part in ("identity", "controller", "node")
}
PROVIDER = """
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: provider}
spec:
  selector: {matchLabels: {app: provider}}
  template:
    metadata: {labels: {app: provider}}
    spec:
      containers: [{name: main, image: "provider:1", volumeMounts: [{name: d, mountPath: /data}]}]
      volumes: [{name: d, hostPath: {path: /var/run/secrets-store-csi-providers}}]
---
apiVersion: secrets-store.csi.x-k8s.io/v1
kind: SecretProviderClass
metadata: {name: vault}
spec:
  provider: mock
  parameters: {objects: password}
  secretObjects: [{secretName: copy, type: Opaque, data: [{objectName: password, key: password}]}]
"""


def build(build: Build) -> None:
    (build.out / "deploy").mkdir()
    for file in (build.source(MODULE) / "deploy").glob("*.yaml"):
        if "windows" not in file.name:
            build.keep(f"deploy/{file.name}", file)
    program = build.file(build.program(f"{MODULE}/cmd/secrets-store-csi-driver", PATCHES), "driver")
    build.image("csi-secrets-store/driver", build.debian("mount"), program, Entrypoint=["/driver"])
    build.go_image("library/provider", f"{OWN}/secrets-provider", "provider")
    external_provisioner.build_sidecars(build)
    build.busybox()


def job(shell: Shell) -> None:
    shell.install("-f deploy", "kube-system")
    shell.use("default")
    shell.apply(PROVIDER)
    attributes = {"secretProviderClass": "vault"}
    volume = {
        "driver": "secrets-store.csi.k8s.io",
        "readOnly": True,
        "volumeAttributes": attributes,
    }
    for node in ("m1", "m2"):
        workloads.start(shell, f"web-{node}", node, {"csi": volume})
        shell.expect(f"kubectl exec web-{node} -- cat /data/password", "sesame")
    shell.until("kubectl get secret copy '-ogo-template={{base64decode .data.password}}'", "sesame")
    shell.run(f"kubectl delete pods web-m1 web-m2 {shell.timeout}")
    shell.until("kubectl get secrets -oname", "^$")
