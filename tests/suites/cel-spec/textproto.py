"""Reads the text format of Protocol Buffers, without a schema."""

import re
from collections import deque
from typing import Any

# The values of each field: messages, bytes for strings, and text for all other scalars.
Message = dict[str, list[Any]]

TOKEN = re.compile(r"""#.*|"(?:\\.|[^"\\])*"|'(?:\\.|[^'\\])*'|\[[\w./]+\]|[\w.+-]+|\S""")
ESCAPE = re.compile(rb"\\([0-7]{1,3}|[xX][0-9a-fA-F]{1,2}|u.{4}|U.{8}|.)")
CONTROLS = dict(zip(b"abfnrtv", b"\a\b\f\n\r\t\v", strict=True))


def parse(text: str) -> Message:
    tokens = [token for token in TOKEN.findall(text) if token[0] not in "#:,;"]
    return message(deque([*tokens, "}"]))


def message(tokens: deque[str]) -> Message:
    fields: Message = {}
    while (name := tokens.popleft()) != "}":
        fields.setdefault(name, []).extend(values(tokens))
    return fields


def values(tokens: deque[str]) -> list[Any]:
    if tokens[0][0] in "'\"":
        joined = b""
        while tokens[0][0] in "'\"":
            joined += ESCAPE.sub(unescape, tokens.popleft()[1:-1].encode())
        return [joined]

    token = tokens.popleft()
    if token == "[":
        items = []
        while tokens[0] != "]":
            items += values(tokens)
        tokens.popleft()
        return items
    return [message(tokens) if token == "{" else token]


def unescape(found: re.Match[bytes]) -> bytes:
    code = found[1]
    if code[0] in b"uU":
        return chr(int(code[1:], 16)).encode()
    if code[0] in b"xX":
        return bytes([int(code[1:], 16)])
    return bytes([int(code, 8) if code.isdigit() else CONTROLS.get(code[0], code[0])])
