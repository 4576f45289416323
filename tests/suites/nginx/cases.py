"""Generates the requests of the comparison from a seed.

A case has one peculiarity, which its name gives, so an accepted difference cannot hide another.
Whatever should not matter to it is drawn at random: method, body, pace and the backend's reply.
"""

import base64
import random
from collections.abc import Iterator
from dataclasses import dataclass, replace
from typing import Literal

from http1 import Headers
from replies import CHUNK, CHUNKED, LARGE, LAST_CHUNK, ORDINARY, UNUSUAL

HTTP1 = ("http", "https")
PROTOCOLS = (*HTTP1, "h2")


@dataclass(frozen=True)
class Case:
    name: str
    host: str = "site.test"
    target: str = "/"
    method: str = "GET"
    headers: Headers = ()
    body: bytes = b""
    # With "given", the case's own headers and body are sent as they are.
    framing: Literal["length", "chunks", "given"] = "length"
    reply: str = ""
    protocol: str = "http"
    version: str = "HTTP/1.1"
    client: Literal[
        "plain", "slow", "pauses", "leaves-upload", "leaves", "pipelines", "joins-crowd"
    ] = "plain"


def generate(seed: int, paths: int) -> list[Case]:
    rng = random.Random(seed)
    spellings = [*over(PROTOCOLS, *hosts(), *headers(), *guards())]
    for case in [*characters(), *(random_path(rng) for _ in range(paths))]:
        spellings.append(replace(case, protocol=rng.choice(PROTOCOLS)))
    return [
        *(vary(rng, case) for case in spellings),
        *over(PROTOCOLS, *bodies(), *failures()),
        *over(HTTP1, *http1_syntax()),
        *over(("h2",), *grpc_calls()),
    ]


def over(protocols: tuple[str, ...], *cases: Case) -> Iterator[Case]:
    return (replace(case, protocol=protocol) for case in cases for protocol in protocols)


def vary(rng: random.Random, case: Case) -> Case:
    method = rng.choice(["GET", "GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"])
    size = rng.choice([0, 1, 700, 8192, 16_385, 70_000]) if method.startswith("P") else 0
    return replace(
        case,
        method=method,
        body=LARGE[:size],
        framing="chunks" if size and rng.random() < 0.4 else "length",
        reply=rng.choice(list(ORDINARY)),
        client="slow" if rng.random() < 0.05 else "plain",
    )


WORDS = ["app", "admin", "public", "users"]
SEGMENTS = [
    "",
    ".",
    "..",
    "..",
    "...",
    "..;",
    ".a",
    "a;b=c",
    "a+b",
    "a%20b",
    "%C3%A9",
    "%252e%252e",
]
SEPARATORS = [*"/" * 12, "//", "/./", "%2F", "%2f", "%5C", "%252F", ";"]
QUERIES = ["", "", "", "?", "?a=1&b=2", "?next=/../admin", "?a=%2F%zz+b", "?a?b"]


def random_path(rng: random.Random) -> Case:
    def spell(word: str) -> str:
        spellings = [word, word, word, word, word.upper()]
        if word and "%" not in word:
            at = rng.randrange(len(word))
            spellings.append(f"{word[:at]}%{ord(word[at]):02x}{word[at + 1 :]}")
            spellings.append("".join(f"%{ord(letter):02X}" for letter in word))
        return rng.choice(spellings)

    path = "/" + spell(rng.choice(WORDS if rng.random() < 0.85 else SEGMENTS))
    for _ in range(rng.randrange(5)):
        path += rng.choice(SEPARATORS) + spell(rng.choice(rng.choice([WORDS, SEGMENTS])))
    site = rng.choice(["site", "site", "auth", "auth", "rewrite", "secure"])
    return Case(f"path/{site}", f"{site}.test", path + rng.choice(QUERIES))


def characters() -> Iterator[Case]:
    for code in [*range(128), 0x80, 0xFF]:
        if (character := chr(code)).isalnum() and code < 128:
            continue
        yield Case(f"escaped/{code:02x}", target=f"/app/x%{code:02X}y")
        yield Case(f"rewritten/{code:02x}", "rewrite.test", f"/app/x%{code:02X}y")
        if character not in "\r\n":
            yield Case(f"in-path/{code:02x}", target=f"/app/x{character}y")
            yield Case(f"in-query/{code:02x}", target=f"/app?x{character}y")
            yield Case(f"in-value/{code:02x}", headers=[("X-Value", f"x{character}y")])
    yield Case("in-path/utf-8", target="/caf\xc3\xa9")
    yield Case("in-query/utf-8", target="/?caf\xc3\xa9")
    yield Case("target/7k", target="/" + "a" * 7000)
    yield Case("target/12k", target="/" + "a" * 12_000)
    yield Case("target/relative", target="app")


def hosts() -> Iterator[Case]:
    for name in "site.test", "auth.test", "a.wild.test", "exact.wild.test", "secure.test":
        yield Case("host/capitals", name.upper())
        for suffix in "", ".", ":80", ":8443", ".:80", ":", "..", ":x", "/a", " a", ",a":
            yield Case(f"host/suffix{suffix}", name + suffix)
    for name in "other.test", "wild.test", "a.b.wild.test", "a_b.wild.test", "192.0.2.1", "[::1]":
        yield Case("host/other", name)
    yield Case("host/user", "ann@site.test")
    yield Case("host/escape", "sit%65.test")
    yield Case("host/leading-dot", ".wild.test")
    yield Case("host/twice", headers=[("Host", "auth.test")])
    yield Case("host/missing", "")


FORGED = """
    X-Forwarded-For X-Forwarded-Host X-Forwarded-Port X-Forwarded-Proto X-Forwarded-Scheme X-Scheme
    X-Forwarded-Prefix Forwarded X-Real-IP X-Request-ID X-Original-URL X-Original-URI X-User
    X-Original-Method X-Original-Forwarded-For X-Original-Forwarded-Host X-Auth-Request-Redirect
    X-Sent-From Proxy Proxy-Authorization X_User X_Forwarded_For X_Real_IP X_Original_URL X_Scheme
    X_Other X.Other Via Keep-Alive Proxy-Connection
"""
HEADERS: dict[str, Headers] = {
    **{name.lower(): [(name, "given")] for name in FORGED.split()},
    "repeated": [("Accept", "a/b"), ("X-Between", "1"), ("Accept", "c/d")],
    "cookies": [("Cookie", "a=1"), ("Cookie", "b=2")],
    "empty": [("X-Empty", "")],
    "conditional": [("Range", "bytes=0-4"), ("If-None-Match", '"2"'), ("Accept-Encoding", "gzip")],
    "te": [("TE", "trailers")],
    "close": [("Connection", "close")],
    "connection-names": [("Connection", "x-hop, x-real-ip, x-request-id, host"), ("X-Hop", "1")],
    "h2c": [("Connection", "upgrade"), ("Upgrade", "h2c")],
    "two-tokens": [("Authorization", "a"), ("Authorization", "b")],
    "space-in-name": [("X-Name ", "1")],
    "110": [(f"X-{nth}", "1") for nth in range(110)],
    "3x7k": [(f"X-{nth}", "a" * 7000) for nth in range(3)],
    "12k": [("X-Long", "a" * 12_000)],
}


def headers() -> Iterator[Case]:
    for name, given in HEADERS.items():
        for host in "site.test", "auth.test":
            yield Case(f"header/{name}", host, "/public/a", headers=given)


def guards() -> Iterator[Case]:
    for token in "Bearer good", "Bearer bad":
        yield Case("auth/token", "auth.test", headers=[("Authorization", token), ("X-User", "eve")])
    for cookie in "session=good", "200", "302", "401", "403", "404", "503":
        yield Case(f"auth/{cookie}", "auth.test", headers=[("Cookie", cookie)])
    for path in "/public/..%2Fadmin", "/public/../admin", "/public/%2e%2e/admin":
        yield Case("path/auth", "auth.test", path)

    for pair in b"ann:secret", b"ann:wrong", b"eve:secret", b"ann", b"":
        for scheme in "Basic", "basic", "Bearer":
            value = f"{scheme} {base64.b64encode(pair).decode()}".strip()
            yield Case("password", "password.test", headers=[("Authorization", value)])
    yield Case("guarded-literal", target="/c++/private/a")
    for path in "/", "/admin/users", "/ADMIN/users", "/admin/health":
        yield Case(f"lookahead{path}", "lookahead.test", path)


def bodies() -> Iterator[Case]:
    upload = LARGE * 28
    for post in Case("", method="POST"), Case("", method="POST", framing="chunks"):
        for size in 16_384, 16_385, len(upload):
            yield replace(post, name=f"limit/{size}", host="small.test", body=upload[:size])
        yield replace(post, name="limit/default", body=upload[:1_100_000])

        large = replace(post, host="large.test", body=upload)
        yield replace(large, name="upload/whole")
        yield replace(large, name="upload/unauthorized", target="/private")
        yield replace(large, name="upload/early-answer", reply="early")

        small = replace(post, body=LARGE[:8000])
        yield replace(small, name="upload/expect", headers=[("Expect", "100-continue")])
        yield replace(small, name="upload/with-get", method="GET")
        yield replace(small, name="upload/paused-8k", client="pauses")
        yield replace(post, name="upload/paused-300k", body=LARGE, client="pauses")
        yield replace(large, name="upload/paused-3m", body=LARGE * 10, client="pauses")
        yield replace(small, name="upload/abandoned-8k", client="leaves-upload")
        yield replace(large, name="upload/abandoned-3m", body=LARGE * 10, client="leaves-upload")

    for method in "PROPFIND", "M-SEARCH", "TRACE", "get":
        yield Case(f"method/{method}", method=method)


def failures() -> Iterator[Case]:
    for reply in UNUSUAL:
        yield Case(f"reply/{reply}", "odd.test", reply=reply)
        yield Case(f"reply/{reply}", "odd.test", method="POST", body=b"once", reply=reply)
    yield Case("backend/refusing", "refusing.test")
    yield Case("backend/one-of-three", "trio.test")
    for reply in "silent", "stalled":
        yield Case(f"backend/{reply}", "impatient.test", reply=reply)
        yield Case(f"client-leaves/{reply}", reply=reply, client="leaves")


def http1_syntax() -> Iterator[Case]:
    chunks = CHUNK + LAST_CHUNK
    framings: dict[str, tuple[Headers, bytes]] = {
        "length-and-chunks": ([("Content-Length", "3"), CHUNKED], chunks),
        "equal-lengths": ([("Content-Length", "5")] * 2, b"hello"),
        "unequal-lengths": ([("Content-Length", "5"), ("Content-Length", "4")], b"hello"),
        **{f"length={n}": ([("Content-Length", n)], b"hello") for n in ("+5", "-5", "05", "0x5")},
        **{
            f"coding={coding}": ([("Transfer-Encoding", coding)], chunks)
            for coding in ("Chunked", "identity", "gzip, chunked", "chunked, gzip")
        },
        "chunked-twice": ([CHUNKED] * 2, chunks),
        "extension": ([CHUNKED], b"5;a=b\r\nhello\r\n" + LAST_CHUNK),
        "trailers": ([CHUNKED], CHUNK + b"0\r\nX-Real-IP: given\r\n\r\n"),
        "bad-size": ([CHUNKED], b"xyz\r\nhello\r\n" + LAST_CHUNK),
        "long-chunk": ([CHUNKED], b"3\r\nhello\r\n" + LAST_CHUNK),
        "huge-size": ([CHUNKED], b"f" * 17 + b"\r\n"),
        "none": ([], b""),
    }
    for name, (given, body) in framings.items():
        yield Case(f"framing/{name}", method="POST", headers=given, body=body, framing="given")

    yield Case("header/folded", headers=[("X-Folded", "a\r\n b")])
    yield Case("target/absolute", target="http://site.test/app?a")
    yield Case("target/absolute-guarded", "a.wild.test", "http://site.test/admin")
    yield Case("target/absolute-other-host", "auth.test", "http://site.test/app")
    yield Case("target/asterisk", target="*", method="OPTIONS")
    for reply in "", "chunked":
        yield Case("version/1.0", version="HTTP/1.0", reply=reply)
        yield Case("pipelined", method="PUT", body=b"hello", client="pipelines", reply=reply)
    yield Case("version/1.0-without-host", "", version="HTTP/1.0")

    upgrade = [("Connection", "keep-alive, Upgrade"), ("Upgrade", "websocket")]
    for host in "site.test", "auth.test":
        yield Case("websocket/accepted", host, "/public/a", headers=upgrade, reply="websocket")
        yield Case("websocket/declined", host, headers=upgrade)


GRPC_HEADERS = [("content-type", "application/grpc"), ("te", "trailers")]
CALL = Case("", "grpc.test", "/shop.Cart/Get", "POST", GRPC_HEADERS, bytes(5), "chunks")


def grpc_calls() -> Iterator[Case]:
    for reply in "unary", "large", "trailers-only", "reset", "half-body":
        for body in CALL.body, LARGE:
            yield replace(CALL, name=f"grpc/{reply}", body=body, reply=reply)
    yield replace(CALL, name="grpc/cancelled", reply="stalled", client="leaves")
    yield replace(CALL, name="grpc/beside-watchers", host="watch.test", client="joins-crowd")
    yield from [replace(CALL, name="grpc/goaway", host="goaway.test")] * 40
