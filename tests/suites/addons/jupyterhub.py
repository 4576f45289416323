"""JupyterHub starts a user's server behind its proxy, and keeps its files for the next start."""

from pathlib import Path

from images import run

from addons.runner.build import Build
from addons.runner.shell import CURL, Shell

PACKAGES = """jupyterhub==5.5.0 jupyterhub-kubespawner==7.1.0 jupyterhub-idle-culler==1.4.0
    jupyter-server pycurl"""
TOKEN = "0123456789abcdef"
VALUES = (
    # The program of this hook is in no package.
    "prePuller.hook.enabled=false",
    # The job acts as this service.
    f"hub.services.test.apiToken={TOKEN}",
    "hub.services.test.admin=true",
)


def proxy_package(root: Path) -> None:
    prefix = f"--prefix={root}/usr/local"
    run("npm", "install", "--silent", "--global", prefix, "configurable-http-proxy@5")


def build(build: Build) -> None:
    build.keep("jupyterhub", build.published("jupyterhub"))
    python = (build.debian("python3 libstdc++6"), build.pip(PACKAGES))
    for name in ("hub", "singleuser-sample"):
        layers = (*python, build.user("jovyan", 1000))
        build.image(f"jupyterhub/k8s-{name}", *layers, User="1000", WorkingDir="/home/jovyan")
    proxy = (build.debian("nodejs"), build.layer(proxy_package))
    build.image("jupyterhub/configurable-http-proxy", *proxy)
    iptables = build.files({}, {"usr/sbin/iptables": "xtables-nft-multi"})
    build.image("jupyterhub/k8s-network-tools", build.debian("iptables netbase"), iptables)
    place = "usr/local/bin/kube-scheduler"
    scheduler = build.conda("kubernetes-server=1.34.3", "kube-scheduler", place)
    build.image("kube-scheduler", build.debian(), scheduler)
    build.image("pause", build.debian(), Cmd=["sleep", "infinity"], StopSignal="SIGKILL")


def job(shell: Shell) -> None:
    def call(method: str, path: str) -> str:
        authorization = f"-H 'Authorization: token {TOKEN}'"
        return f"{CURL} --fail -X {method} {authorization} http://{shell.node.address}{path}"

    shell.helm("jupyterhub", "hub", *VALUES)
    shell.until(call("POST", "/hub/api/users/alice"))
    server = "/hub/api/users/alice/server"
    note = "/user/alice/api/contents/note.txt"

    shell.attempt(call("POST", server))
    content = '{"type": "file", "format": "text", "content": "remember"}'
    shell.until(f"{call('PUT', note)} -d @-", "note.txt", content)
    shell.until_field("pod/jupyter-alice", ".spec.schedulerName", "jupyterhub-user-scheduler")

    shell.attempt(call("DELETE", server))
    shell.run(f"kubectl wait pod/jupyter-alice --for=delete {shell.timeout}")
    shell.until(call("GET", "/hub/api/users/alice"), '"pending": null')
    shell.attempt(call("POST", server))
    shell.until(call("GET", note), "remember")
