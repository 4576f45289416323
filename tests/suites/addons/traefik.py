"""Traefik takes no site from the built-in controller. Without that, it serves its own."""

from addons.runner import workloads
from addons.runner.build import Build
from addons.runner.shell import CURL, Shell

ROUTE = """
apiVersion: traefik.io/v1alpha1
kind: IngressRoute
metadata: {name: shop}
spec:
  routes: [{match: Host(`route.example`), services: [{name: shop, port: 80}]}]
"""


def build(build: Build) -> None:
    build.keep("traefik", build.published("traefik"))
    program = build.conda("traefik=3.7.1", "traefik", "traefik")
    build.image("library/traefik", build.debian(), program, Entrypoint=["/traefik"])
    build.busybox()


def job(shell: Shell) -> None:
    def serves(host: str, scheme: str = "http") -> None:
        for machine in shell.machines:
            shell.until(f"{CURL} -k -H Host:{host} {scheme}://{machine.address}", "^shop")

    workloads.serve(shell, "shop", "m2")
    shell.run("kubectl create ingress old --rule=old.example/*=shop:80")
    serves("old.example")

    # Its Service waits for the ports, so Helm must not. The value keeps it from calling home.
    release = "traefik ./traefik -n traefik --set=global.checkNewVersion=false"
    shell.run(f"helm install {release} --create-namespace")
    shell.removals.append(f"helm uninstall traefik -n traefik --wait {shell.timeout}")
    shell.run(f"kubectl rollout status deployment/traefik -n traefik {shell.timeout}")
    shell.status_names("add ingress to --disable")
    serves("old.example")

    shell.restart("--disable=ingress")
    shell.run(f"helm upgrade {release} --wait {shell.timeout}")
    shell.run("kubectl create ingress new --class=traefik --rule=new.example/*=shop:80")
    shell.apply(ROUTE)
    serves("new.example")
    serves("new.example", "https")
    serves("route.example")
    shell.until("kubectl get ingress new", shell.master.address)
