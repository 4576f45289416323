"""cert-manager's CSI driver gives a pod on each node a certificate of its own."""

from addons import cert_manager, external_provisioner
from addons.runner import workloads
from addons.runner.build import Build
from addons.runner.shell import Shell

MODULE = "github.com/cert-manager/csi-driver"
# Its release sets the version when it links. Without one, the driver does not register.
PATCHES = {f"{MODULE} internal/version/version.go": [('AppVersion = ""', 'AppVersion = "v0.16.1"')]}


def build(build: Build) -> None:
    build.keep("csi-driver", build.source(MODULE) / "deploy/charts/csi-driver")
    layers = (build.debian("mount"), build.file(build.program(f"{MODULE}/cmd", PATCHES), "driver"))
    build.image("jetstack/cert-manager-csi-driver", *layers, Entrypoint=["/driver"])
    external_provisioner.build_sidecars(build)
    # The chart's release fills in where these are.
    for name in ("csi-node-driver-registrar", "livenessprobe"):
        build.images[f"jetstack/{name}"] = build.images[f"sig-storage/{name}"]
    cert_manager.build(build)
    build.busybox()


def job(shell: Shell) -> None:
    cert_manager.install(shell)
    shell.helm("csi-driver", "cert-manager")
    cert_manager.install_issuer(shell)
    attributes = {
        "csi.cert-manager.io/issuer-name": "ca",
        "csi.cert-manager.io/dns-names": "${POD_NAME}.example",
    }
    volume = {"driver": "csi.cert-manager.io", "readOnly": True, "volumeAttributes": attributes}
    for node in ("m1", "m2"):
        workloads.start(shell, f"web-{node}", node, {"csi": volume})
        certificate = shell.run(f"kubectl exec web-{node} -- cat /data/tls.crt")
        shell.run(f"openssl verify -CAfile ca.crt -verify_hostname web-{node}.example", certificate)
        shell.run(f"kubectl delete pod web-{node} {shell.timeout}")
