"""Either end of an HTTP/2 connection (RFC 9113). Unlike a library, it sends any header as given."""

import asyncio
import contextlib
import importlib
import struct
from collections.abc import Callable

from http1 import DISCONNECTED, Headers, Message

PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
DATA, HEADERS, _, RST_STREAM, SETTINGS, _, PING, GOAWAY, WINDOW_UPDATE, CONTINUATION = range(10)
END_STREAM = ACK = 1
END_HEADERS = 4
MAX_CONCURRENT_STREAMS = 3
INITIAL_WINDOW_SIZE = 4
INTERNAL_ERROR = 2
CANCEL = 8
FRAME_BYTES = 16_384
WINDOW_BYTES = 65_535


def frame(kind: int, flags: int, stream: int, payload: bytes = b"") -> bytes:
    return len(payload).to_bytes(3, "big") + struct.pack("!BBI", kind, flags, stream) + payload


def settings_frame(settings: dict[int, int]) -> bytes:
    return frame(SETTINGS, 0, 0, b"".join(struct.pack("!HI", *one) for one in settings.items()))


def window_frame(stream: int, increment: int) -> bytes:
    return frame(WINDOW_UPDATE, 0, stream, struct.pack("!I", increment))


def literal(text: str) -> bytes:
    """A string without Huffman coding (RFC 7541, section 5.2)."""
    length = [min(len(text), 127)]
    if (rest := len(text) - 127) >= 0:
        while rest >= 128:
            length.append(rest % 128 + 128)
            rest //= 128
        length.append(rest)
    return bytes(length) + text.encode("latin-1")


def header_frames(stream: int, headers: Headers, *, end: bool, encoded: bytes = b"") -> bytes:
    block = encoded + b"".join(b"\0" + literal(name) + literal(value) for name, value in headers)
    frames = b""
    for start in range(0, len(block), FRAME_BYTES):
        kind, flags = (CONTINUATION, 0) if start else (HEADERS, END_STREAM * end)
        if start + FRAME_BYTES >= len(block):
            flags |= END_HEADERS
        frames += frame(kind, flags, stream, block[start : start + FRAME_BYTES])
    return frames


class Stream:
    def __init__(self, connection: Connection, number: int, received: Message) -> None:
        self.connection = connection
        self.number = number
        self.received = received
        # Window updates less the bytes sent. The initial window comes on top, and may change.
        self.credit = 0
        self.ended = asyncio.Event()
        self.aborted = asyncio.Event()
        connection.streams[number] = self

    def send_headers(self, headers: Headers, *, end: bool) -> None:
        self.connection.write(header_frames(self.number, headers, end=end))

    async def send_data(self, data: bytes, *, end: bool) -> None:
        connection = self.connection
        rest = memoryview(data)
        while rest and not self.aborted.is_set():
            window = min(connection.window, connection.initial_window + self.credit)
            size = min(len(rest), FRAME_BYTES, window)
            if size <= 0:
                connection.changed.clear()
                await connection.changed.wait()
                continue
            connection.write(frame(DATA, 0, self.number, bytes(rest[:size])))
            connection.window -= size
            self.credit -= size
            rest = rest[size:]

        if end and not self.aborted.is_set():
            connection.write(frame(DATA, END_STREAM, self.number))

    def reset(self, code: int) -> None:
        self.connection.write(frame(RST_STREAM, 0, self.number, struct.pack("!I", code)))

    def abort(self) -> None:
        self.ended.set()
        self.aborted.set()
        self.connection.changed.set()


class Connection:
    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader = reader
        self.writer = writer
        self.decoder = importlib.import_module("hpack").Decoder(max_header_list_size=1 << 20)
        self.streams: dict[int, Stream] = {}
        self.window = self.initial_window = WINDOW_BYTES
        # Wakes the senders that wait for a window.
        self.changed = asyncio.Event()

    def write(self, data: bytes) -> None:
        if not self.writer.is_closing():
            self.writer.write(data)

    async def receive(self, accept: Callable[[Stream], None] | None = None) -> None:
        """Handles frames until the peer leaves. A server passes `accept` for the new streams."""
        with contextlib.suppress(*DISCONNECTED):
            while True:
                kind, flags, number, payload = await self.read_frame()
                if accept and kind == HEADERS and number not in self.streams:
                    accept(Stream(self, number, Message()))
                if number:
                    self.on_stream_frame(self.streams[number], kind, flags, payload)
                else:
                    self.on_connection_frame(kind, flags, payload)

        for stream in self.streams.values():
            stream.abort()

    async def read_frame(self) -> tuple[int, int, int, bytes]:
        head = await self.reader.readexactly(9)
        kind, flags, number = struct.unpack("!BBI", head[3:])
        payload = await self.reader.readexactly(int.from_bytes(head[:3], "big"))
        if kind in (HEADERS, CONTINUATION) and not flags & END_HEADERS:
            payload += (await self.read_frame())[3]
        return kind, flags, number, payload

    def on_connection_frame(self, kind: int, flags: int, payload: bytes) -> None:
        if kind == SETTINGS and not flags & ACK:
            settings = dict(struct.iter_unpack("!HI", payload))
            self.initial_window = settings.get(INITIAL_WINDOW_SIZE, self.initial_window)
            self.write(frame(SETTINGS, ACK, 0))
        elif kind == PING and not flags & ACK:
            self.write(frame(PING, ACK, 0, payload))
        elif kind == WINDOW_UPDATE:
            self.window += int.from_bytes(payload, "big")
        elif kind == GOAWAY and any(payload[4:8]):
            raise ConnectionAbortedError
        self.changed.set()

    def on_stream_frame(self, stream: Stream, kind: int, flags: int, payload: bytes) -> None:
        message = stream.received
        if kind == HEADERS:
            fields = self.decoder.decode(payload, raw=True)
            headers = [(str(name, "latin-1"), str(value, "latin-1")) for name, value in fields]
            if message.headers:
                message.trailers = headers
            elif (status := Message(headers).get(":status")).startswith("1"):
                message.interim_statuses.append(status)
            else:
                message.headers = headers
        elif kind == DATA and payload:
            message.body += payload
            self.write(window_frame(0, len(payload)) + window_frame(stream.number, len(payload)))
        elif kind == WINDOW_UPDATE:
            stream.credit += int.from_bytes(payload, "big")
            self.changed.set()
        elif kind == RST_STREAM:
            stream.abort()

        if kind in (HEADERS, DATA) and flags & END_STREAM:
            message.is_complete = True
            stream.ended.set()
