"""What a backend answers by HTTP/1. A request chooses with the header X-Reply."""

import random
from dataclasses import dataclass
from typing import Literal

from http1 import Headers, encode_chunk, encode_head

LARGE = random.Random(0).randbytes(300_000)


@dataclass(frozen=True)
class Reply:
    data: bytes
    then: Literal["keep", "close", "wait", "echo"] = "keep"
    is_slow: bool = False


def sized(status: int = 200, headers: Headers = (), body: bytes = b"hello") -> bytes:
    return head(status, *headers, ("Content-Length", str(len(body)))) + body


def head(status: int, *headers: tuple[str, str]) -> bytes:
    own = [("Content-Type", "text/x-test"), ("X-From", "backend")]
    return encode_head(f"HTTP/1.1 {status} Reason", [*own, *headers])


def with_headers(*headers: tuple[str, str]) -> Reply:
    return Reply(sized(200, headers))


CHUNKED = ("Transfer-Encoding", "chunked")
CLOSE = ("Connection", "close")
CHUNK = encode_chunk(b"hello")
LAST_CHUNK = b"0\r\n\r\n"

ORDINARY = {
    "": Reply(sized()),
    **{str(status): Reply(sized(status)) for status in (201, 404, 418, 500, 503, 599)},
    **{str(status): Reply(head(status, ("ETag", '"1"'))) for status in (204, 304)},
    "empty": Reply(sized(body=b"")),
    "large": Reply(sized(body=LARGE)),
    "chunked": Reply(head(200, CHUNKED) + CHUNK + encode_chunk(LARGE[:20_000]) + LAST_CHUNK),
    "until-close": Reply(head(200, CLOSE) + b"hello", "close"),
    "http-1.0": Reply(sized().replace(b"1.1", b"1.0"), "close"),
    "slow": Reply(sized(), is_slow=True),
    "redirect": Reply(sized(302, [("Location", "http://web/next?a=%2F")])),
    "relative-redirect": Reply(sized(301, [("Location", "/next")])),
    "range": Reply(sized(206, [("Content-Range", "bytes 0-4/10")])),
    "cookies": with_headers(("Set-Cookie", "a=1; Path=/"), ("Set-Cookie", "b=2")),
    "keep-alive": with_headers(("Connection", "keep-alive"), ("Keep-Alive", "timeout=5")),
    "odd-headers": with_headers(("X_Under", "1"), ("X-Empty", ""), ("X-Latin", "caf\xe9")),
}
UNUSUAL = {
    "110-headers": with_headers(*((f"X-{nth}", "1") for nth in range(110))),
    "3k-header": with_headers(("X-Long", "a" * 3000)),
    "12k-header": with_headers(("X-Long", "a" * 12_000)),
    "30k-header": with_headers(("X-Long", "a" * 30_000)),
    "server": with_headers(("Server", "gunicorn")),
    "accel": with_headers(("X-Accel-Buffering", "no")),
    "connection-names": with_headers(("Connection", "x-hop"), ("X-Hop", "1")),
    "folded": with_headers(("X-Folded", "a\r\n b")),
    "space-in-name": with_headers(("X-Name ", "1")),
    "two-lengths": with_headers(("Content-Length", "4")),
    "length-and-chunks": Reply(sized(200, [CHUNKED], CHUNK + LAST_CHUNK)),
    "no-reason": Reply(sized().replace(b" Reason", b"")),
    "bare-newlines": Reply(sized().replace(b"\r", b"")),
    "surplus": Reply(sized() + sized(418)),
    "trailers": Reply(head(200, CHUNKED) + CHUNK + encode_head("0", [("X-Sum", "1")])),
    "nothing": Reply(b"", "close"),
    "half-head": Reply(sized()[:30], "close"),
    "half-body": Reply(sized()[:-2], "close"),
    "half-chunks": Reply(head(200, CHUNKED) + CHUNK, "close"),
    "bad-chunk": Reply(head(200, CHUNKED) + CHUNK + b"xyz\r\n", "close"),
}
REPLIES = {
    **ORDINARY,
    **UNUSUAL,
    "silent": Reply(b"", "wait"),
    "stalled": Reply(head(200, CHUNKED) + CHUNK, "wait"),
    "page": Reply(sized(body=LARGE[:50_000])),
    "download": Reply(head(200, ("Content-Length", str(1 << 30))), "wait"),
    "websocket": Reply(head(101, ("Connection", "upgrade"), ("Upgrade", "websocket")), "echo"),
}
