"""Turns the conformance cases of cel-spec into conditions that need no variables."""

import math
import re
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from textproto import Message, parse

# Kubernetes has neither these extensions nor messages of Protocol Buffers.
OTHER_EXTENSIONS = {"bindings_ext", "block_ext", "encoders_ext", "math_ext"}
MESSAGES = re.compile(r"TestAllTypes|cel\.expr\.|google\.protobuf\.(\w+\s*\{|\w*Value)")
TYPE_NAMES = {"int64": "int", "uint64": "uint", "null": "null_type"}


class NotApplicable(Exception):
    """Kubernetes' environment cannot express the case."""


@dataclass(frozen=True)
class Case:
    name: str
    expression: str
    # True if the expression has the expected value; None if the case is not applicable.
    condition: str | None
    expects_error: bool
    # The specification runs the case without the type check, which Kubernetes always makes.
    is_unchecked: bool


def read(folder: Path) -> Iterator[Case]:
    for file in sorted(folder.glob("*.textproto")):
        for section in parse(file.read_text(encoding="utf-8")).get("section", []):
            for test in section.get("test", []):
                try:
                    holds = None if file.stem in OTHER_EXTENSIONS else condition(test)
                except NotApplicable:
                    holds = None
                name = f"{file.stem}/{text(section, 'name')}/{text(test, 'name')}"
                is_unchecked = test.get("disable_check") == ["true"]
                yield Case(name, text(test, "expr"), holds, "eval_error" in test, is_unchecked)


def text(message: Message, field: str) -> str:
    return str(message[field][0], "utf-8")


def condition(test: Message) -> str:
    expression = text(test, "expr")
    if "container" in test or "check_only" in test or MESSAGES.search(expression):
        raise NotApplicable

    expected = test["typed_result"][0]["result"] if "typed_result" in test else test.get("value")
    verdict = matches("result", expected[0] if expected else {"bool_value": ["true"]})
    # The line break ends a comment.
    holds = f"[dyn({expression}\n)].all(result, {'true' if 'eval_error' in test else verdict})"

    for binding in test.get("bindings", []):
        name = text(binding, "key")
        if "." in name or name in ("true", "false", "null"):
            raise NotApplicable
        holds = f"[{literal(binding['value'][0]['value'][0])}].all({name}, {holds})"
    return holds


def unpack(value: Message) -> tuple[str, Any]:
    """The type and the content of a `cel.expr.Value`."""
    [(field, [content])] = value.items()
    kind = field.removesuffix("_value")
    return TYPE_NAMES.get(kind, kind), content


def members(content: Message) -> list[tuple[str, Message]]:
    """The items of a list with their indexes, or the values of a map with their keys."""
    if "entries" in content:
        return [(literal(entry["key"][0]), entry["value"][0]) for entry in content["entries"]]
    return [(str(index), item) for index, item in enumerate(content.get("values", []))]


def matches(actual: str, expected: Message) -> str:
    """Compares the types too, because `1 == 1.0` in CEL."""
    kind, content = unpack(expected)
    if kind in ("list", "map"):
        parts = [matches(f"{actual}[{key}]", member) for key, member in members(content)]
        parts.append(f"size({actual}) == {len(parts)}")
    elif kind == "double" and math.isnan(float(content)):
        parts = [f"string({actual}) == 'NaN'"]
    else:
        parts = [f"{actual} == {literal(expected)}"]
    return " && ".join([f"type({actual}) == {kind}", *parts])


def literal(value: Message) -> str:
    kind, content = unpack(value)
    match kind:
        case "null_type":
            return "null"
        case "bool" | "int":
            return str(content).lower()
        case "uint":
            return f"{content}u"
        case "double":
            number = float(content)
            return repr(number) if math.isfinite(number) else f"double('{number}')"
        case "string":
            return "'" + "".join(f"\\U{ord(letter):08x}" for letter in content.decode()) + "'"
        case "bytes":
            return "b'" + "".join(f"\\{byte:03o}" for byte in content) + "'"
        case "type":
            return str(content, "utf-8")
        case "list":
            return "[" + ", ".join(f"dyn({literal(item)})" for _, item in members(content)) + "]"
        case "map":
            entries = (f"dyn({key}): dyn({literal(item)})" for key, item in members(content))
            return "{" + ", ".join(entries) + "}"
    raise NotApplicable
