"""Bitnami's nginx serves at the addresses of its LoadBalancer."""

from addons.runner.build import FILES, Build
from addons.runner.shell import CURL, Shell


def build(build: Build) -> None:
    build.rendered("nginx")
    scripts = {
        "etc/nginx/nginx.conf": (FILES / "nginx.conf").read_text(),
        "opt/bitnami/scripts/libfs.sh": 'is_dir_empty() { [ -z "$(ls -A "$1")" ]; }\n',
    }
    logs = {
        "opt/bitnami/nginx/logs/access.log": "/dev/stdout",
        "opt/bitnami/nginx/logs/error.log": "/dev/stderr",
    }
    layers = (build.debian("nginx"), build.user("nginx", 1001), build.files(scripts, logs))
    build.image("bitnami/nginx", *layers, Cmd=["nginx"], User="1001")


def job(shell: Shell) -> None:
    shell.helm("nginx", "web")
    for machine in shell.machines:
        shell.until("kubectl get service nginx", machine.address)
        shell.until(f"{CURL} http://{machine.address}/?{machine.name}", "Welcome to nginx")
        shell.until("kubectl logs deployment/nginx", rf"GET /\?{machine.name}")
