"""Reads the tables in `pods/`. A row is `NAME | SETTINGS | SCRIPT`; indented lines continue it.

PATH=VALUE           a field of the container, or below a prefix of ALIASES. The value is JSON,
                     `[a,b]` or text, without spaces; without a value it is true
env.NAME=TEXT        a variable
SOURCE:PATH[:FIELD]  a mount, with fields of its own. The source is one of VOLUMES, `node/...`
                     in the pod's own folder of the node, or `/dev/...`
image=NAME           one of `fixtures.IMAGES`
via=WAY,WAY          one pod for each of these WAYS to run the script; by default `main`
first=FUNCTION       of `prelude.sh`, which the main process runs before a session
ends=CODE            the exit code under containerd, by default 0; `refused` if it cannot start
names=TEXT           whether the error of a start contains it is part of the view
"""

import json
import re
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from kubeapi import Json

HERE = Path(__file__).parent
NODE_FOLDER = Path("/run/node")
ALIASES = {
    "pod": "pod",
    "podsec": "pod.securityContext",
    "sec": "c.securityContext",
    "user": "c.securityContext.runAsUser",
    "group": "c.securityContext.runAsGroup",
    "privileged": "c.securityContext.privileged",
    "escalation": "c.securityContext.allowPrivilegeEscalation",
    "add": "c.securityContext.capabilities.add",
    "drop": "c.securityContext.capabilities.drop",
    "seccomp": "c.securityContext.seccompProfile.type",
    "limits": "c.resources.limits",
    "requests": "c.resources.requests",
    "grace": "pod.terminationGracePeriodSeconds",
}
NAME_FILE = {"items": [{"path": "sub/name", "fieldRef": {"fieldPath": "metadata.name"}}]}
VOLUMES: Json = {
    "empty": {"emptyDir": {}},
    "other": {"emptyDir": {}},
    "memory": {"emptyDir": {"medium": "Memory", "sizeLimit": "1Mi"}},
    "config": {"configMap": {"name": "files"}},
    "secret": {"secret": {"secretName": "files", "defaultMode": 0o440}},
    "downward": {"downwardAPI": NAME_FILE},
    "projected": {
        "projected": {"sources": [{"secret": {"name": "files"}}, {"downwardAPI": NAME_FILE}]}
    },
    "testbox": {"image": {"reference": "testbox:v1"}},
}
# In these the main process idles, and a client starts the script.
SESSIONS = ("exec", "stdin", "terminal", "resized", "debug")
# `entrypoint` sets no command. `sidecar` and `init` add a container that runs `leave_marks`.
WAYS = (
    "main",
    "entrypoint",
    "sidecar",
    "init",
    "stopped",
    "poststart",
    "prestop",
    "probe",
    *SESSIONS,
)


@dataclass
class Case:
    name: str
    script: str
    settings: list[str]
    via: str = "main"
    image: str = "base"
    first: str = "true"
    ends: str = "0"
    names: str = ""

    def command(self) -> list[str]:
        """Scripts are files of the image, where the kubelet does not expand `$(NAME)`."""
        return ["/bin/sh", f"/cases/{self.name}"]

    def spec(self) -> Json:
        container: Json = {"name": "c", "image": image_name(self.image), "imagePullPolicy": "Never"}
        pod: Json = {"restartPolicy": "Never", "automountServiceAccountToken": False}
        container |= self.start_fields()
        for word in self.settings:
            if re.match(r"[^=]+:/", word):
                self.mount(pod, container, *word.split(":"))
            elif word.startswith("env."):
                name, _, text = word.removeprefix("env.").partition("=")
                container.setdefault("env", []).append({"name": name, "value": text})
            else:
                head = re.split(r"[.=]", word)[0]
                whole = ALIASES.get(head, f"c.{head}") + word.removeprefix(head)
                assign({"pod": pod, "c": container}, whole)
        if self.via == "init":
            pod["initContainers"] = [container | {"name": "first", "command": call("leave_marks")}]
        if self.via == "sidecar":
            sidecar = container | {"name": "first", "command": call("leave_marks; idle")}
            pod["initContainers"] = [sidecar | {"restartPolicy": "Always"}]
        return pod | {"containers": [container]}

    def start_fields(self) -> Json:
        if self.via in SESSIONS:
            return {"command": call(f"{self.first}; idle")}
        hook = {"exec": {"command": call(f"record {' '.join(self.command())}")}}
        often = {"periodSeconds": 1, "timeoutSeconds": 300, "failureThreshold": 1}
        # Unlike a deletion, a failed probe stops the container and leaves its status and log.
        alive = {"exec": {"command": call("test ! -e /dev/shm/stop")}}
        stopped = {"livenessProbe": alive | often}
        on_stop = call("trap 'replay; exit 0' TERM; be_stopped")
        fields: dict[str, Json] = {
            "entrypoint": {},
            "stopped": {"command": self.command(), **stopped},
            "poststart": {"command": call("replay"), "lifecycle": {"postStart": hook}},
            "prestop": {"command": on_stop, "lifecycle": {"preStop": hook}, **stopped},
            "probe": {"command": call("replay"), "readinessProbe": hook | often},
        }
        return fields.get(self.via, {"command": self.command()})

    def mount(self, pod: Json, container: Json, source: str, path: str, *fields: str) -> None:
        volume: Json = {"name": source.strip("/").replace("/", "-")}
        if source.startswith("node"):
            own = f"{NODE_FOLDER}/{self.name}{source.removeprefix('node')}"
            volume["hostPath"] = {"path": own}
        elif source.startswith("/dev"):
            volume["hostPath"] = {"path": source}
        else:
            volume |= VOLUMES[source]
        if volume not in pod.setdefault("volumes", []):
            pod["volumes"].append(volume)
        mount = {"name": volume["name"], "mountPath": path}
        for field in fields:
            assign(mount, field)
        container.setdefault("volumeMounts", []).append(mount)


def image_name(short: str) -> str:
    return f"images.test/{short}:1"


def call(script: str) -> list[str]:
    return ["/bin/sh", "-c", f". /prelude.sh; {script}"]


def assign(target: Json, setting: str) -> None:
    path, _, text = setting.partition("=")
    *parents, last = path.split(".")
    for parent in parents:
        target = target.setdefault(parent, {})
    target[last] = value(text or "true")


def value(text: str) -> Any:
    try:
        return json.loads(text)
    except ValueError:
        return text[1:-1].split(",") if text.startswith("[") else text


def parse(table: str, row: str) -> list[Case]:
    name, settings, script = (cell.strip() for cell in row.split("|", 2))
    own = re.compile(r"(?<!\S)(via|image|first|ends|names)=(\S+)")
    options, words = dict(own.findall(settings)), own.sub("", settings).split()
    ways = options.pop("via", "main").split(",")
    if unknown := set(ways).difference(WAYS):
        raise ValueError(f"{table}-{name}: there is no way {unknown}")
    return [Case(f"{table}-{name}-{via}", script, words, via, **options) for via in ways]


def read(only: str = "") -> list[Case]:
    found = []
    for file in sorted(HERE.glob("pods/*.txt")):
        for row in re.sub(r"\n +", " ", file.read_text()).splitlines():
            if row and not row.startswith("#"):
                found += parse(file.stem, row)
    return [case for case in found if re.search(only, case.name)]
