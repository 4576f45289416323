"""What two answers differ in, after mapping what no two servers have in common."""

import difflib
import json
import re
from collections.abc import Iterator

from cases import Json

# Replaced in the JSON text of an answer. Times of 2020 and 2021 and low addresses and ports are the
# cases' own, and are compared.
VOLATILE = [
    (re.compile(pattern), replacement)
    for pattern, replacement in [
        (r"\b[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}", "UID"),
        (r"20(?!20|21)\d\d-\d\d-\d\dT[\d:.]+Z", "TIME"),
        (r'"(resourceVersion|continue|token|serverAddress|jwks_uri)": "[^"]+"', r'"\1": "SET"'),
        (r"(ResourceVersion in (?:record|object meta)\W+)\d+", r"\1SET"),
        (r"(generated-|kube-api-access-)\w{5}", r"\1RANDOM"),
        (r"X509SHA256=\w+", "X509SHA256"),
        (r"x{300}", "LONG"),
    ]
]
ALLOCATED = re.compile(r"\b10\.96\.\d+\.\d+|\b3[0-2]\d{3}\b")
CHOSEN = {"10.96.0.20", "10.96.0.201", "10.96.0.30", "30001", "30002", "30005", "30006", "30010"}
AGE = re.compile(r"(\d+[smhdy]){1,2}")
# Lists in no particular order, and the fields that name an item.
KEYS = {
    "managedFields": ["manager", "operation", "subresource"],
    "resources": ["name", "resource"],
    "subresources": ["subresource"],
    "groups": ["name"],
    "parameters": ["name", "$ref"],
}


def normalize(answer: Json) -> Json:
    text = json.dumps(answer)
    for pattern, replacement in VOLATILE:
        text = pattern.sub(replacement, text)
    if '"Service' in text or '"Table"' in text:
        text = ALLOCATED.sub(lambda found: found[0] if found[0] in CHOSEN else "99999", text)
    answer = json.loads(text, object_hook=normalize_object)
    answer["warnings"] = {warning.removeprefix("299 - "): True for warning in answer["warnings"]}
    return answer


def normalize_object(fields: dict[str, Json]) -> Json:
    fields = {name: value for name, value in fields.items() if value is not None}
    for name in KEYS.keys() & fields.keys():
        if isinstance(fields[name], list) and all(isinstance(one, dict) and one.keys() & KEYS[name] for one in fields[name]):
            fields[name] = {"+".join(one[key] for key in KEYS[name] if key in one): one for one in fields[name]}
    if "cells" in fields:
        fields["cells"] = ["AGE" if AGE.fullmatch(str(cell)) else cell for cell in fields["cells"]]
    if fields.get("kind") in ("APIGroupDiscoveryList", "ClusterRoleList", "ClusterRoleBindingList") and "items" in fields:
        fields["items"] = {one["metadata"].get("name", ""): one for one in fields["items"]}
    if fields.get("reason") == "Invalid" and (causes := fields.get("details", {}).get("causes")):
        # The message lists the causes again, in an order that Go's maps partly leave open.
        for one in sorted(causes, key=lambda one: -len(one["message"] + one.get("field", ""))):
            fields["message"] = fields["message"].replace(f"{one.get('field')}: {one['message']}", "")
        fields["message"] = fields["message"].rstrip("[], ")
        fields["details"]["causes"] = {f"{one.get('field')}: {without_structs(one['message'])}": one.get("reason") for one in causes}
    return fields


def without_structs(message: str) -> str:
    """Upstream prints its internal Go types, and after some messages a diff of them."""
    message = message.split("\n")[0]
    if found := re.match(r"\w+ value: (?=\[?\{)", message):
        _, end = json.JSONDecoder().raw_decode(message, found.end())
        return f"{found[0]}STRUCT{message[end:]}"
    return message


def differences(theirs: Json, ours: Json) -> list[str]:
    if theirs["code"] != ours["code"]:
        return [f"code: {summary(theirs)} != {summary(ours)}"]
    if is_watch(theirs) and is_watch(ours) and len(theirs["body"]) != len(ours["body"]):
        theirs, ours = align(theirs, ours)
    return list(walk(theirs, ours, ""))


def is_watch(answer: Json) -> bool:
    body = answer.get("body")
    return isinstance(body, list) and all(isinstance(event, dict) and "type" in event for event in body)


def align(theirs: Json, ours: Json) -> tuple[Json, Json]:
    """Pairs the events of two watches by type, so that a missing or extra event is a difference of its own."""
    left, right = [], []
    types = ([event["type"] for event in answer["body"]] for answer in (theirs, ours))
    for _, their_start, their_end, our_start, our_end in difflib.SequenceMatcher(None, *types, autojunk=False).get_opcodes():
        size = max(their_end - their_start, our_end - our_start)
        left += (theirs["body"][their_start:their_end] + [None] * size)[:size]
        right += (ours["body"][our_start:our_end] + [None] * size)[:size]
    return theirs | {"body": left}, ours | {"body": right}


def summary(answer: Json) -> str:
    body = answer.get("body")
    if answer["code"] < 300 or not isinstance(body, dict):
        return str(answer["code"])
    causes = body.get("details", {}).get("causes")
    return f"{answer['code']} {' | '.join(sorted(causes)) if isinstance(causes, dict) else body.get('message')}"


def walk(theirs: Json, ours: Json, path: str) -> Iterator[str]:
    if theirs == ours or (theirs == 99999 and str(ours) in CHOSEN):  # Ours may allocate a low port.
        return
    if isinstance(theirs, dict) and isinstance(ours, dict):
        for name in sorted(theirs.keys() | ours.keys()):
            yield from walk(theirs.get(name), ours.get(name), f"{path}/{name}")
    elif isinstance(theirs, list) and isinstance(ours, list) and len(theirs) == len(ours):
        for index, (their, our) in enumerate(zip(theirs, ours)):
            yield from walk(their, our, f"{path}/{index}")
    elif ours is None:
        yield f"missing {path}: {json.dumps(theirs)}"
    elif theirs is None:
        yield f"extra {path}: {json.dumps(ours)}"
    else:
        yield f"{path}: {json.dumps(theirs)} != {json.dumps(ours)}"
