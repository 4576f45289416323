"""Prometheus' node exporter reports each machine's own name, links and disks."""

from addons.runner.build import Build
from addons.runner.shell import CURL, Shell

CHART = "prometheus-node-exporter"


def build(build: Build) -> None:
    build.keep(CHART, build.published(CHART))
    build.image("prometheus/node-exporter", build.debian(CHART), Entrypoint=[CHART], User="65534")


def job(shell: Shell) -> None:
    shell.helm(CHART, "monitoring")
    for machine in shell.machines:
        metrics = f"{CURL} http://{machine.address}:9100/metrics"
        shell.until(metrics, f'node_uname_info.*nodename="{machine.name}"')
        shell.expect(metrics, 'node_network_up{device="eth0"} 1')
        # A disk that is mounted later reaches the pod.
        shell.run(f"on {machine.name} mount -t tmpfs -o size=1M,X-mount.mkdir disk /opt/disk")
        shell.until(metrics, r'node_filesystem_size_bytes.*mountpoint="/opt/disk"} 1.048576e\+06')
