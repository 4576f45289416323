"""The small applications that jobs give to add-ons. They need `Build.busybox`."""

import json

from addons.runner.build import Build
from addons.runner.shell import Shell


def pod(name: str, node: str, volume: dict[str, object] | None = None) -> str:
    """Returns a pod that serves its name on port 8080, and has the volume at /data."""
    script = f"echo {name} >/tmp/index.html; exec httpd -f -p 8080 -h /tmp"
    container: dict[str, object] = {
        "name": "main",
        "image": "busybox:1",
        "command": ["sh", "-c", script],
    }
    spec = {"terminationGracePeriodSeconds": 1, "containers": [container]}
    if node:
        spec["nodeSelector"] = {"kubernetes.io/hostname": node}
    if volume:
        container["volumeMounts"] = [{"name": "data", "mountPath": "/data"}]
        spec["volumes"] = [{"name": "data", **volume}]
    metadata = {"name": name, "labels": {"app": name}}
    return json.dumps({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec})


def start(shell: Shell, name: str, node: str, volume: dict[str, object] | None = None) -> None:
    shell.apply(pod(name, node, volume))
    shell.wait(f"pod/{name}")


def start_with_claim(shell: Shell, name: str, node: str, size: str = "1Gi", **more: object) -> None:
    """Starts a pod with a claim of the same name. `more` are fields of the claim's spec."""
    spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": size}}, **more}
    claim = {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name}}
    shell.apply(json.dumps({**claim, "spec": spec}))
    start(shell, name, node, {"persistentVolumeClaim": {"claimName": name}})


def serve(shell: Shell, name: str, node: str, kind: str = "ClusterIP", port: int = 80) -> None:
    """Starts a pod and a Service of the same name."""
    start(shell, name, node)
    shell.run(f"kubectl expose pod {name} --type={kind} --port={port} --target-port=8080")


GIT_SERVER = """#!/bin/sh -e
git init -q --initial-branch=main /srv/app
mkdir /srv/cgi-bin
printf '#!/bin/sh\\nexec git http-backend\\n' >/srv/cgi-bin/git
chmod +x /srv/cgi-bin/git
export GIT_PROJECT_ROOT=/srv GIT_HTTP_EXPORT_ALL=1
exec httpd -f -h /srv
"""
GIT_URL = "http://git.default.svc/cgi-bin/git/app"


def build_git(build: Build) -> None:
    identity = "[user]\nname = test\nemail = test@example.com\n"
    files = build.files({"serve": GIT_SERVER, "etc/gitconfig": identity})
    build.image("library/git", build.debian("git"), files, Cmd=["/serve"])
    build.busybox()


def start_git(shell: Shell) -> None:
    """Starts a server with an empty repository at GIT_URL."""
    shell.run("kubectl -n default run git --image=git:1 --port=80 --expose")
    shell.until("kubectl -n default exec git -- test -x /srv/cgi-bin/git")


def commit(shell: Shell, files: dict[str, str]) -> None:
    for name, text in files.items():
        write = f"install -D -m 644 /dev/stdin /srv/app/{name}"
        shell.run(f"kubectl -n default exec -i git -- {write}", text)
    shell.run("kubectl -n default exec git -- sh -c 'cd /srv/app; git add .; git commit -qm next'")


def deployment(replicas: object) -> str:
    return f"""
apiVersion: apps/v1
kind: Deployment
metadata: {{name: web, namespace: default}}
spec:
  replicas: {replicas}
  selector: {{matchLabels: {{app: web}}}}
  template:
    metadata: {{labels: {{app: web}}}}
    spec:
      terminationGracePeriodSeconds: 1
      containers: [{{name: web, image: "busybox:1", command: [sleep, infinity]}}]
"""
