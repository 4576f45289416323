"""Sends the request of a case to one proxy."""

import asyncio
import functools
import ssl
from collections.abc import Callable
from dataclasses import dataclass, field, replace

import http1
import http2
from backends import STREAMS_MAX, Trace, spawn
from cases import GRPC_HEADERS, Case
from http1 import DISCONNECTED, Headers, Message
from proxies import VISITOR_ADDRESS
from replies import CHUNKED, LAST_CHUNK
from sites import TLS_HOST

# Below the 60 s after which both proxies give up by themselves.
PATIENCE_SECONDS = 30
PAUSE_SECONDS = 3


def new_tls_context(protocol: str) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    context.set_alpn_protocols(["h2" if protocol == "h2" else "http/1.1"])
    return context


tls_context = functools.cache(new_tls_context)


def request_headers(case: Case) -> Headers:
    headers = [("X-Reply", case.reply), *case.headers]
    if case.framing == "length" and (case.body or case.method.startswith("P")):
        headers.append(("Content-Length", str(len(case.body))))
    return headers


def http1_head(case: Case) -> bytes:
    host = [("Host", case.host)] if case.host else []
    coding = [CHUNKED] if case.framing == "chunks" else []
    first_line = f"{case.method} {case.target} {case.version}"
    return http1.encode_head(first_line, [*host, *request_headers(case), *coding])


def http2_head(case: Case) -> Headers:
    pseudo = [(":method", case.method), (":scheme", "https"), (":path", case.target)]
    pseudo += [(":authority", case.host)] if case.host else []
    return [*pseudo, *((name.lower(), value) for name, value in request_headers(case))]


async def wait_until(condition: Callable[[], object]) -> None:
    while not condition():
        await asyncio.sleep(0.02)


class Connection:
    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader = reader
        self.writer = writer

    @functools.cached_property
    def as_http2(self) -> http2.Connection:
        self.writer.write(http2.PREFACE + http2.settings_frame({}))
        connection = http2.Connection(self.reader, self.writer)
        spawn(connection.receive())
        return connection


# Idle connections to one proxy, by protocol and TLS server name.
Pool = dict[tuple[str, str], list[Connection]]


@dataclass
class Exchange:
    case: Case
    address: str
    trace: Trace = field(default_factory=Trace)
    pool: Pool | None = None
    response: Message = field(default_factory=Message)
    # Observations besides the messages.
    notes: dict[str, str] = field(default_factory=dict)

    async def run(self) -> None:
        try:
            await asyncio.wait_for(self.connect_and_send(), PATIENCE_SECONDS)
        except TimeoutError:
            self.notes["hangs"] = "yes"
        except DISCONNECTED:
            pass

    async def connect_and_send(self) -> None:
        case = self.case
        name = TLS_HOST if case.host.lower().startswith(TLS_HOST) else ""
        idle = [] if self.pool is None else self.pool.setdefault((case.protocol, name), [])
        connection = idle.pop(0) if idle else await self.connect(name)

        try:
            if case.protocol == "h2":
                await self.by_http2(connection.as_http2)
            else:
                await self.by_http1(connection.reader, connection.writer)
        finally:
            is_kept_alive = self.response.is_complete and self.response.get("connection") != "close"
            if self.pool is not None and is_kept_alive:
                idle.append(connection)
            else:
                connection.writer.transport.abort()

        if case.client == "leaves":
            await wait_until(lambda: self.trace.is_released)

    async def connect(self, server_name: str) -> Connection:
        is_tls = self.case.protocol != "http"
        reader, writer = await asyncio.open_connection(
            self.address,
            443 if is_tls else 80,
            ssl=tls_context(self.case.protocol) if is_tls else None,
            server_hostname=server_name if is_tls else None,
            local_addr=(VISITOR_ADDRESS, 0),
        )
        return Connection(reader, writer)

    def halves(self) -> tuple[bytes, bytes]:
        middle = len(self.case.body) // 2
        return self.case.body[:middle], self.case.body[middle:]

    async def halfway(self) -> None:
        if self.case.client == "slow":
            await asyncio.sleep(0.05)
        elif self.case.client == "pauses":
            await asyncio.sleep(PAUSE_SECONDS)
            self.notes["backend during the pause"] = "busy" if self.trace.heads else "free"
        elif self.case.client == "leaves-upload":
            await asyncio.sleep(0.5)
            raise ConnectionAbortedError

    async def by_http1(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        case = self.case
        first, second = self.halves()
        if case.framing == "chunks":
            first = http1.encode_chunk(first)
            second = http1.encode_chunk(second) + LAST_CHUNK
        data = (http1_head(case) + first + second) * (2 if case.client == "pipelines" else 1)

        # As simple clients do, it reads nothing before it has sent everything.
        if case.client != "plain":
            middle = len(data) // 2
            writer.write(data[:middle])
            data = data[middle:]
            await self.halfway()
        writer.write(data)
        if len(data) > 1 << 20:
            await writer.drain()

        if case.client == "leaves":
            await wait_until(lambda: self.trace.requests)
            return
        if case.client == "pipelines":
            await http1.read_response(reader, case.method, Message())
        await http1.read_response(reader, case.method, self.response)
        if self.response.get(":status") == "101":
            writer.write(b"ping")
            self.response.body += await reader.readexactly(4)

    async def by_http2(self, connection: http2.Connection) -> None:
        case = self.case
        if case.client == "joins-crowd":
            await self.fill_backend_connection(connection)

        stream = http2.Stream(connection, 2 * len(connection.streams) + 1, self.response)
        stream.send_headers(http2_head(case), end=not case.body)
        if case.body:
            first, second = self.halves()
            await stream.send_data(first, end=False)
            await self.halfway()
            await stream.send_data(second, end=True)

        if case.client == "leaves":
            await wait_until(lambda: self.trace.requests)
            stream.reset(http2.CANCEL)
            await wait_until(lambda: self.trace.is_released)
            # How much had arrived by then is chance.
            self.response = Message()
        else:
            await stream.ended.wait()

    async def fill_backend_connection(self, connection: http2.Connection) -> None:
        head = http2_head(replace(self.case, headers=GRPC_HEADERS, reply="stalled"))
        for nth in range(STREAMS_MAX):
            http2.Stream(connection, 2 * nth + 1, Message()).send_headers(head, end=True)
            await wait_until(lambda: all(one.received.body for one in connection.streams.values()))
