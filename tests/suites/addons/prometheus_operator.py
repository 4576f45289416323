"""The Prometheus operator's Prometheus scrapes it, and both kubelets with verified TLS."""

from addons.runner.build import FILES, Build
from addons.runner.shell import Shell

MODULE = "github.com/prometheus-operator/prometheus-operator"
# Another add-on needs a newer release of its API's types.
PATCHES = {
    f"{MODULE} pkg/prometheus/promcfg.go": [
        ("strings.ToLower(config.Role)", "strings.ToLower(string(config.Role))")
    ]
}


def build(build: Build) -> None:
    build.keep("bundle.yaml", build.source(MODULE) / "bundle.yaml")
    reloader = "prometheus-config-reloader"
    for repository, name in (("prometheus-operator", "operator"), (reloader, reloader)):
        program = build.file(build.program(f"{MODULE}/cmd/{name}", PATCHES), f"bin/{name}")
        build.image(f"prometheus-operator/{repository}", program, Entrypoint=[name], User="65534")
    # Debian's Prometheus is built without discovery for Kubernetes.
    layers = (build.debian(), build.conda("prometheus=2.34.0", "prometheus", "bin/prometheus"))
    build.image("prometheus/prometheus", *layers, Entrypoint=["prometheus"], User="65534")


def job(shell: Shell) -> None:
    shell.install("-f bundle.yaml", "default")
    shell.apply((FILES / "prometheus.yaml").read_text())
    shell.wait("prometheus/main", "Available")
    proxy = "/api/v1/namespaces/default/services/prometheus-operated:web/proxy"
    for metric, count in (
        ("prometheus_operator_ready", "[1-9]"),
        ("node_memory_working_set_bytes", 2),
    ):
        shell.until(f"kubectl get --raw {proxy}/api/v1/query?query=count({metric})", f',"{count}"]')
