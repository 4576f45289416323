"""HTTP messages, and their form in HTTP/1. Nothing is validated: tests send bad ones on purpose."""

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass, field

Headers = Sequence[tuple[str, str]]

# What reading from or writing to a peer raises once it has gone.
DISCONNECTED = (OSError, EOFError)


@dataclass
class Message:
    """A received request or response. Its first line is kept as the pseudo-headers of HTTP/2."""

    headers: Headers = ()
    body: bytearray = field(default_factory=bytearray)
    trailers: Headers = ()
    interim_statuses: list[str] = field(default_factory=list)
    is_complete: bool = False

    def get(self, name: str) -> str:
        return next((value for key, value in self.headers if key == name), "")


def encode_head(first_line: str, headers: Headers) -> bytes:
    lines = [first_line, *(f"{name}: {value}" for name, value in headers), "", ""]
    return "\r\n".join(lines).encode("latin-1")


def encode_chunk(data: bytes) -> bytes:
    return b"%x\r\n%b\r\n" % (len(data), data) if data else b""


async def read_line(reader: asyncio.StreamReader) -> str:
    return (await reader.readuntil(b"\n")).decode("latin-1").rstrip("\r\n")


async def read_headers(reader: asyncio.StreamReader) -> Headers:
    headers = []
    while line := await read_line(reader):
        name, _, value = line.partition(":")
        headers.append((name.lower(), value.strip(" \t")))
    return headers


async def read_request_head(reader: asyncio.StreamReader) -> Message:
    method, _, rest = (await read_line(reader)).partition(" ")
    target, _, version = rest.rpartition(" ")
    first_line = [(":method", method), (":path", target), (":version", version)]
    return Message([*first_line, *await read_headers(reader)])


async def read_body(reader: asyncio.StreamReader, message: Message) -> None:
    if message.get("transfer-encoding").lower().endswith("chunked"):
        while size := int(await read_line(reader), 16):
            message.body += await reader.readexactly(size)
            await read_line(reader)
        message.trailers = await read_headers(reader)
    elif length := message.get("content-length"):
        message.body += await reader.readexactly(int(length))
    elif message.get(":status"):
        message.body += await reader.read()
    message.is_complete = True


async def read_response(reader: asyncio.StreamReader, method: str, response: Message) -> None:
    """Fills in `response` as it arrives, so that the caller keeps a part after an error."""
    while True:
        status = (await read_line(reader)).partition(" ")[2][:3]
        headers = await read_headers(reader)
        if status == "101" or not status.startswith("1"):
            break
        response.interim_statuses.append(status)

    response.headers = [(":status", status), *headers]
    if method == "HEAD" or status in ("101", "204", "304"):
        response.is_complete = True
    else:
        await read_body(reader, response)
