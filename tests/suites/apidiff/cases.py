"""The requests: those of `requests/`, and those generated from the objects of `objects/`.

A scenario is a list of steps in a namespace of its own. No request depends on an answer, other than
through the variables `$version`, `$continue` and `$token`, so that answers can be recorded.
"""

import copy
import json
import re
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

Json = Any
Pointer = tuple[str | int, ...]

HERE = Path(__file__).parent
TABLE = "application/json;as=Table;v=v1;g=meta.k8s.io"
JSON_PATCH = "application/json-patch+json"
APPLY = "application/apply-patch+yaml"
INVALID = "Bad value/!/%"
# Fields whose keys the writer chooses.
MAPS = set(
    "labels annotations matchLabels nodeSelector data binaryData limits requests hard max capacity attributes counters "
    "userAnnotations unverifiedUserAnnotations allocatedResources allocatedResourceStatuses podFixed".split()
)
SCALABLE = {"Deployment", "ReplicaSet", "StatefulSet", "ReplicationController"}


@dataclass
class Step:
    request: str
    body: Json = None
    type: str = ""
    accept: str = "application/json"
    user: str = ""
    group: str = ""
    # The answer depends on a cache that follows earlier writes. The request must be repeatable.
    eventually: bool = False
    # The answer does not set the variables.
    keep: bool = False
    # What tells it from others of the same request. A step that has one changes nothing.
    mutation: str = ""


def scenarios() -> Iterator[tuple[str, list[Step]]]:
    kinds = [kind for file in sorted(HERE.glob("objects/*.json")) for kind in json.loads(file.read_text())]
    yield "discovery", list(discovery({kind["apiVersion"] for kind in kinds}))
    for kind in kinds:
        yield "-".join([kind["kind"].lower(), *re.findall(r"^\w+(?=.*/)|v\d$", kind["apiVersion"])]), [*setup(), *Kind(**kind).steps()]
    for file in sorted(HERE.glob("requests/*.jsonl")):
        yield file.stem, [*setup(), *(Step(**json.loads(line)) for line in file.read_text().splitlines())]


def variables(namespace: str) -> dict[str, str]:
    groups = {"$core": "v1", "$apps": "apps/v1", "$rbac": "rbac.authorization.k8s.io/v1"}
    return {name: f"{root(group)}/namespaces/{namespace}" for name, group in groups.items()} | {"$namespace": namespace}


def root(api_version: str) -> str:
    return f"/apis/{api_version}" if "/" in api_version else f"/api/{api_version}"


def setup() -> Iterator[Step]:
    yield Step("POST /api/v1/namespaces", {"metadata": {"name": "$namespace"}})
    yield Step("POST $core/serviceaccounts", {"metadata": {"name": "default"}})


def discovery(api_versions: set[str]) -> Iterator[Step]:
    for path in ["/api", "/apis"]:
        yield Step(f"GET {path}", eventually=True)
        yield Step(f"GET {path}", accept="application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList")
    yield Step("GET /apis/autoscaling")
    for api_version in sorted(api_versions | {f"{group}.k8s.io/v1" for group in ["apiextensions", "authentication", "authorization"]}):
        yield Step(f"GET {root(api_version)}")
        yield Step(f"GET /openapi/v3{root(api_version)}", mutation="document")
    yield Step("GET /openapi/v2", mutation="document")


@dataclass
class Kind:
    """An entry of `objects/`. Each variant is a merge patch of the minimal object."""

    apiVersion: str
    kind: str
    resource: str
    namespaced: bool
    minimal: Json
    variants: dict[str, Json]

    @property
    def collection(self) -> str:
        return f"{root(self.apiVersion)}{'/namespaces/$namespace' * self.namespaced}/{self.resource}"

    def named(self, name: str) -> Json:
        return merge({"apiVersion": self.apiVersion, "kind": self.kind, "metadata": {"name": name}}, self.minimal)

    def steps(self) -> Iterator[Step]:
        yield from self.verbs()
        yield from self.variant("minimal", self.named("minimal"), {"apiVersion": self.apiVersion, "kind": self.kind})
        for name, patch in self.variants.items():
            yield from self.variant(name, merge(self.named(name), patch), self.named(name))

    def verbs(self) -> Iterator[Step]:
        body = self.named("verbs")
        one = f"{self.collection}/{body['metadata']['name']}"
        selected = f"{self.collection}?labelSelector=apidiff"
        yield Step(f"GET {one}")
        yield Step(f"PUT {one}?dryRun=All", body)
        yield Step(f"POST {self.collection}?dryRun=All", merge(body, {"metadata": {"finalizers": ["plain"]}}))
        yield Step(f"PATCH {one}?fieldManager=applier", body, APPLY)
        yield Step(f"GET {one}", eventually=self.kind in ("FlowSchema", "APIService"))
        yield Step(f"POST {self.collection}", body)
        for version in ["", "1", "$version"]:
            yield Step(f"PUT {one}", merge(body, {"metadata": {"resourceVersion": version}}))
        yield from (Step(**vars(step) | {"keep": True}) for step in self.changes(one, selected))
        yield Step(f"GET {selected}&watch=1&timeoutSeconds=1&resourceVersion=$version", mutation="watch")

    def changes(self, one: str, selected: str) -> Iterator[Step]:
        yield Step(f"PATCH {one}", {"metadata": {"labels": {"apidiff": "a"}}})
        yield Step(f"PATCH {one}", {"metadata": {"annotations": {"a": "b"}}}, "application/strategic-merge-patch+json")
        yield Step(f"PATCH {one}/status?dryRun=All", {"metadata": {"labels": {"a": "b"}, "annotations": {"c": "d"}}})
        if self.kind in SCALABLE:
            yield Step(f"GET {one}/scale", accept=TABLE)
            yield from (Step(f"PATCH {one}/scale", {"spec": {"replicas": count}}) for count in [-1, 0, 2])
        yield Step(f"GET {selected}")
        yield Step(f"GET {selected}&fieldSelector=metadata.namespace=none")
        yield Step(f"DELETE {one}?dryRun=All&propagationPolicy=Foreground")
        yield Step(f"DELETE {selected}")
        yield Step(f"GET {one}")

    def variant(self, name: str, body: Json, base: Json) -> Iterator[Step]:
        """Mutates what `body` has beyond `base`: in a create, in an update, and in the status."""
        one = f"{self.collection}/{body['metadata']['name']}"
        status = {"status": body.pop("status")} if "status" in body else {}
        for pointer, value in mutations(body, base, invalid=True):
            yield Step(f"POST {self.collection}?dryRun=All", replace(body, pointer, value), mutation=label(name, pointer, value))
        yield Step(f"POST {self.collection}", body | status)
        if self.kind in ("FlowSchema", "APIService"):
            yield Step(f"GET {one}", eventually=True)
        yield from updates(name, one, body, base)
        if status:
            for pointer, value in mutations(status, {}, invalid=True):
                yield Step(f"PATCH {one}/status?dryRun=All", replace(status, pointer, value), mutation=label(name, pointer, value))
            yield Step(f"PATCH {one}/status", status)
            yield from updates(f"{name} changed", f"{one}/status", status, {})
        yield Step(f"GET {one}?includeObject=None", accept=TABLE)
        for pointer, value in fields(body | status, base):
            if len(pointer) <= 3 and all(isinstance(step, str) for step in pointer) and isinstance(value, str | int):
                field = ".".join(map(str, pointer))
                text = re.sub(r"[^\w./$-]", "", json.dumps(value))[:40]
                yield Step(f"GET {self.collection}?fieldSelector={field}={text},metadata.name={body['metadata']['name']}", mutation=name)
        yield Step(f"DELETE {one}")


def updates(name: str, path: str, body: Json, base: Json) -> Iterator[Step]:
    for pointer, value in mutations(body, base, invalid=False):
        at = "".join("/" + str(step).replace("/", "~1") for step in pointer)
        patch = {"op": "remove", "path": at} if value is None else {"op": "replace", "path": at, "value": value}
        yield Step(f"PATCH {path}?dryRun=All", [patch], JSON_PATCH, mutation=label(name, pointer, value))


def label(variant: str, pointer: Pointer, value: Json) -> str:
    return f"{variant}: {'.'.join(map(str, pointer))}={json.dumps(value)[:24]}"


def fields(value: Json, base: Json, pointer: Pointer = ()) -> Iterator[tuple[Pointer, Json]]:
    inherited = children(base)
    for step, child in children(value).items():
        if child != inherited.get(step):
            if step not in inherited or not isinstance(child, dict):
                yield (*pointer, step), child
            yield from fields(child, inherited.get(step), (*pointer, step))


def children(value: Json) -> dict[Any, Json]:
    return value if isinstance(value, dict) else dict(enumerate(value)) if isinstance(value, list) else {}


def mutations(body: Json, base: Json, invalid: bool) -> Iterator[tuple[Pointer, Json]]:
    """Each field removed (`None`) and changed; with `invalid` also emptied and made invalid."""
    for pointer, value in fields(body, base):
        if isinstance(pointer[-1], str):
            yield pointer, None
        others = [other for other in replacements(pointer, value) if other != value]
        yield from ((pointer, other) for other in (others if invalid else others[:1]))


def replacements(pointer: Pointer, value: Json) -> list[Json]:
    """The first is likely to be valid."""
    match value:
        case bool():
            return [not value]
        case int():
            return [value + 1, 0, -1, 2**31 - 1]
        case list():
            return [[*value, value[0]]]
        case dict():
            return [{}] + [value | {key: next(iter(value.values()))} for key in [INVALID, "other"] if pointer[-1] in MAPS]
    forms = {
        r"\d+(m|Mi|Gi)?": ["3", "0", "-1", "1.0001", "1Pi"],
        r"\d+%": ["20%", "0%", "101%", "1", -1],
        r"\d{4}-.*Z": [value.replace("2020", "2021")],
        r"(\d+\.){3}\d+": [value + "1", "", "other", "0.0.0.0", "192.0.2.01", "2001:DB8::1"],
        r"(\d+\.){3}\d+/\d+": ["198.51.100.0/24", "", "other", "192.0.2.1/24", "2001:DB8::/64"],
        r"LS0t.*|MH.*|.*=": ["Yg==", ""],
    }
    texts = ["other", "", INVALID, "a.b", "../a", "x" * 300]
    return next((others for form, others in forms.items() if re.fullmatch(form, value)), texts)


def replace(body: Json, pointer: Pointer, value: Json) -> Json:
    parent = body = copy.deepcopy(body)
    for step in pointer[:-1]:
        parent = parent[step]
    if value is None:
        del parent[pointer[-1]]
    else:
        parent[pointer[-1]] = value
    return body


def merge(base: Json, patch: Json) -> Json:
    if not isinstance(base, dict) or not isinstance(patch, dict):
        return patch
    merged = base | {name: merge(base.get(name), value) for name, value in patch.items()}
    return {name: value for name, value in merged.items() if value is not None}
