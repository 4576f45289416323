"""Reduces an exchange to a flat view, and lists where two views differ. Pure.

outcome              200 auth web       the status, and each server that got a whole request
backend :path        /public/a
auth x-original-url  http://auth.test/public/a
client body          5 bytes, CRC 3610a686
"""

import re
import zlib
from dataclasses import dataclass

from cases import Case
from client import Exchange
from http1 import Message

View = dict[str, str]

ABSENT = "(absent)"
# Each hop chooses these for itself.
PER_HOP = {"date", "connection", "transfer-encoding"}


@dataclass(frozen=True)
class Difference:
    case: Case
    key: str
    ours: str
    nginx: str


def of_exchange(exchange: Exchange) -> View:
    response = exchange.response
    servers = [name for name, _ in exchange.trace.requests]
    if exchange.case.method == "GET" and response.get(":status") == "502":
        # How often it was tried again depends on the idle connections at that moment.
        servers = list(dict.fromkeys(servers))

    status = response.get(":status") if response.is_complete else "aborted"
    view = {"outcome": " ".join([status, *servers]), **exchange.notes}
    for name, request in exchange.trace.requests:
        view |= of_message("auth" if name == "auth" else "backend", request)
    if response.is_complete:
        view |= of_message("client", response)
    if not response.get("x-from"):
        # The proxies word their own pages differently.
        for key in "body", "content-type", "content-length":
            view.pop(f"client {key}", None)
    return view


def of_message(observer: str, message: Message) -> View:
    view = {"body": f"{len(message.body)} bytes, CRC {zlib.crc32(message.body):08x}"}
    fields = [*message.headers, *((f"trailer {name}", value) for name, value in message.trailers)]
    for name, value in [*fields, *(("interim", status) for status in message.interim_statuses)]:
        # ingress-nginx removes nginx's name with a module that Debian packages apart.
        is_signature = name == "server" and value.startswith("nginx")
        if name in PER_HOP or name == "x-case" or is_signature:
            continue
        if name == "x-request-id":
            value = re.sub("^[0-9a-f]{32}$", "(random)", value)
        view[name] = f"{view[name]}\n{value}" if name in view else value
    return {f"{observer} {name}": value for name, value in view.items()}


def differences(case: Case, ours: View, nginx: View) -> list[Difference]:
    """If the outcomes differ, the messages are not compared."""
    is_comparable = ours["outcome"] == nginx["outcome"]
    keys = sorted(ours | nginx) if is_comparable else ["outcome"]
    pairs = (Difference(case, key, ours.get(key, ABSENT), nginx.get(key, ABSENT)) for key in keys)
    return [pair for pair in pairs if pair.ours != pair.nginx]


def violation(view: View) -> str | None:
    """What is wrong whatever the other proxy does."""
    if "hangs" in view:
        return "the exchange does not end"
    if (url := view.get("auth x-original-url")) and (target := view.get("backend :path")):
        admitted = "/" + url.split("/", 3)[-1]
        if admitted != target:
            return f"the authentication server admits {admitted}, and the backend gets {target}"
    return None
