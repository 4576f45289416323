"""Crowds of clients that stall, one kind for each state in which a request can be held."""

import contextlib
import ipaddress
import socket
import ssl
import struct
import subprocess
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace

import http2
from cases import CALL, Case
from client import http1_head, http2_head, new_tls_context
from proxies import CROWD_NETWORK
from replies import CLOSE

STREAMS = 100
STREAM_IDS = range(1, 2 * STREAMS, 2)
# HPACK: two fields that enter the table, and a reference to the newest entry.
NEW_PATH = b"\x44\x01/"
NEW_FIELD = b"\x40\x01a\x01b"
SAME_FIELD = b"\xbe"
IGNORED_FRAME = http2.frame(0x77, 0, 0, bytes(16_000))
FIRST_ADDRESS = ipaddress.ip_network(CROWD_NETWORK)[1]


@dataclass(frozen=True)
class Stall:
    # What the client sends at first. It never reads, unless it is slow rather than stalled.
    data: bytes
    protocol: str = "http"
    requests: int = 1
    # What a slow client sends and reads at each step.
    step_data: bytes = b""
    step_read_bytes: int = 0


def opening(window: int = http2.WINDOW_BYTES) -> bytes:
    data = http2.PREFACE + http2.settings_frame({http2.INITIAL_WINDOW_SIZE: window})
    return data + http2.window_frame(0, window) + http2.frame(http2.SETTINGS, http2.ACK, 0)


def multiplexed(case: Case, window: int = http2.WINDOW_BYTES) -> Stall:
    data = opening(window)
    for stream in STREAM_IDS:
        data += http2.header_frames(stream, http2_head(case), end=not case.body)
        if case.body:
            data += http2.frame(http2.DATA, 0, stream, case.body[: http2.WINDOW_BYTES // STREAMS])
    return Stall(data, "h2", STREAMS)


def unread_bodies(body_frames: Callable[[int], bytes]) -> Stall:
    """Streams whose bodies wait for the authentication server."""
    head = http2_head(replace(UNJUDGED, method="POST", framing="given"))
    streams = (http2.header_frames(one, head, end=False) + body_frames(one) for one in STREAM_IDS)
    return Stall(opening() + b"".join(streams), "h2", STREAMS)


def trailers(count: int) -> Stall:
    block = NEW_FIELD + SAME_FIELD * (count - 1)
    flags = http2.END_HEADERS | http2.END_STREAM
    return unread_bodies(lambda stream: http2.frame(http2.HEADERS, flags, stream, block))


def table_entries() -> Stall:
    """Each entry keeps a read buffer alive inside the library, which only measuring can find."""
    head = http2_head(Case("", "unknown.test", headers=[("X-Long", "a" * 16_000)]))
    head = [(name, value) for name, value in head if name != ":path"]
    streams = (http2.header_frames(one, head, end=True, encoded=NEW_PATH) for one in STREAM_IDS)
    # Only a fifth of the requests count, so that the crowd is large enough to exceed the limit.
    return Stall(opening() + b"".join(streams), "h2", STREAMS // 5)


GET = Case("")
DOWNLOAD = Case("", reply="download")
UPLOAD = Case("", method="POST", body=bytes(1_000_000))
DEAF_UPLOAD = replace(UPLOAD, host="large.test", body=bytes(2_000_000), reply="deaf")
UNANSWERED = Case("", reply="silent")
UNJUDGED = Case("", "auth.test", headers=[("Cookie", "silent")])
LARGE_HEAD = replace(UNANSWERED, headers=[(f"X-{nth}", "a" * 7500) for nth in range(8)])
UPGRADE = [("Connection", "upgrade"), ("Upgrade", "websocket")]
# A record of 16,000 bytes that begins a ClientHello of 60,000.
HALF_HELLO = b"\x16\x03\x01\x3e\x80\x01\x00\xea\x60" + bytes(15_000)

UNCHARGED_KIND = "HTTP/2 table entries"
KINDS = {
    "silent client": Stall(b""),
    "half a ClientHello": Stall(HALF_HELLO, "handshake"),
    "unread page, kept alive": Stall(http1_head(Case("", reply="page"))),
    "slow head": Stall(http1_head(GET)[:-4], step_data=b"a"),
    "unfinished head of 60 kB": Stall(http1_head(LARGE_HEAD)[:-4]),
    "slow upload": Stall(http1_head(UPLOAD) + bytes(4000), step_data=b"a"),
    "unread upload": Stall(http1_head(DEAF_UPLOAD) + bytes(70_000), step_data=bytes(100_000)),
    "refused upload": Stall(http1_head(replace(UPLOAD, host="small.test")), step_data=b"a"),
    "slow download": Stall(http1_head(DOWNLOAD), step_read_bytes=4096),
    "unread download": Stall(http1_head(DOWNLOAD)),
    "unread download, TLS": Stall(http1_head(DOWNLOAD), "https"),
    "unread last page": Stall(http1_head(Case("", headers=[CLOSE], reply="page"))),
    "pipelined requests": Stall(http1_head(UNANSWERED), step_data=http1_head(GET) * 1000),
    "silent backend": Stall(http1_head(UNANSWERED)),
    "silent auth server": Stall(http1_head(UNJUDGED)),
    "idle WebSocket": Stall(http1_head(Case("", headers=UPGRADE, reply="websocket"))),
    "HTTP/2 download, no window": multiplexed(DOWNLOAD),
    "HTTP/2 download, unread": multiplexed(DOWNLOAD, window=1 << 30),
    "HTTP/2 stalled upload": multiplexed(UPLOAD),
    "HTTP/2 heads of 60 kB": multiplexed(LARGE_HEAD),
    "HTTP/2 250 trailers": trailers(250),
    "HTTP/2 1,900 trailers": trailers(1900),
    "HTTP/2 frames of one byte": unread_bodies(
        lambda stream: http2.frame(http2.DATA, 0, stream, b"a") * 50
    ),
    "HTTP/2 scattered frames": unread_bodies(
        lambda stream: (http2.frame(http2.DATA, 0, stream, bytes(100)) + IGNORED_FRAME) * 6
    ),
    "gRPC quiet stream": multiplexed(replace(CALL, body=b"", reply="stalled")),
    "gRPC unread stream": multiplexed(replace(CALL, body=b"", reply="large")),
    # Last, so that its memory and its warnings are not taken for those of another kind.
    UNCHARGED_KIND: table_entries(),
}


class Crowd:
    def __init__(self, proxy_address: str, source_addresses: int) -> None:
        self.proxy_address = proxy_address
        self.source_addresses = source_addresses
        self.clients: list[tuple[socket.socket, Stall]] = []
        # Resumed sessions of TLS 1.2 need no key exchange, which would take most of the run.
        self.contexts = {protocol: new_tls_context(protocol) for protocol in ("https", "h2")}
        self.contexts["https"].maximum_version = ssl.TLSVersion.TLSv1_2
        self.sessions: dict[str, ssl.SSLSession | None] = {}

    def add(self, stall: Stall, requests: int) -> None:
        for _ in range(requests // stall.requests):
            self.clients.append((self.connect(stall, len(self.clients)), stall))

    def connect(self, stall: Stall, nth: int) -> socket.socket:
        client = socket.socket()
        client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        # Closing resets the connection, so that no port stays in TIME_WAIT.
        client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        client.bind((str(FIRST_ADDRESS + nth % self.source_addresses), 0))
        client.settimeout(10)

        # The proxy may shed a client at any moment.
        with contextlib.suppress(OSError):
            client.connect((self.proxy_address, 80 if stall.protocol == "http" else 443))
            if context := self.contexts.get(stall.protocol):
                client = context.wrap_socket(client, session=self.sessions.get(stall.protocol))
                if not client.session_reused:
                    self.sessions[stall.protocol] = client.session
            client.sendall(stall.data)
        with contextlib.suppress(OSError):
            client.setblocking(False)
        return client

    def step(self) -> None:
        for client, stall in self.clients:
            with contextlib.suppress(OSError):
                if stall.step_data:
                    client.send(stall.step_data)
                if stall.step_read_bytes:
                    client.recv(stall.step_read_bytes)

    def has_reached_proxy(self) -> bool:
        """Whether the proxy has begun to read the data of every client that is still connected.

        Data that exceeds a socket's receive buffer counts as begun. A batch has few such clients.
        """
        unread = unread_bytes(self.proxy_address)
        return all(
            unread.get(client.getsockname(), 0) < len(stall.data)
            for client, stall in self.clients
            if stall.data and is_established(client)
        )

    def connected_requests(self) -> int:
        return sum(stall.requests for client, stall in self.clients if is_established(client))


def unread_bytes(proxy_address: str) -> dict[tuple[str, int], int]:
    """What waits in each socket of the proxy, accepted or not, by its client's address and port."""
    ends = f"src {proxy_address} and dst {CROWD_NETWORK}"
    sockets = subprocess.check_output(["ss", "-Htn", "state", "established", ends], text=True)

    unread = {}
    for received, _, _, peer in map(str.split, sockets.splitlines()):
        # A socket for both families has peers such as [::ffff:198.18.0.1]:40000.
        address, _, port = peer.rpartition(":")
        unread[address.strip("[]").removeprefix("::ffff:"), int(port)] = int(received)
    return unread


def is_established(client: socket.socket) -> bool:
    return client.fileno() >= 0 and client.getsockopt(socket.SOL_TCP, socket.TCP_INFO, 1) == b"\1"


@contextlib.contextmanager
def crowd(proxy_address: str, source_addresses: int) -> Iterator[Crowd]:
    made = Crowd(proxy_address, source_addresses)
    try:
        yield made
    finally:
        for client, _ in made.clients:
            client.close()
