"""A client of the store's JSON gateway that writes and reads while its cluster changes."""

import base64
import contextlib
import http.client
import json
import socket
import ssl
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

from kubeapi import Json

PAUSE_SECONDS_MAX = 20
UNAVAILABLE = (OSError, http.client.HTTPException)


def encode(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


class Checker:
    """Each request has a connection of its own, so the Service spreads them over the members."""

    def __init__(self, address: str, host: str, context: ssl.SSLContext) -> None:
        self.address = address
        self.host = host
        self.context = context
        self.acknowledged: set[str] = set()
        self.longest_pause = 0.0

    def call_once(self, address: str, path: str, body: Json) -> Json:
        with contextlib.closing(http.client.HTTPConnection(self.host)) as connection:
            plain = socket.create_connection((address, 2379), timeout=3)
            connection.sock = self.context.wrap_socket(plain, server_hostname=self.host)
            connection.request("POST", f"/v3/{path}", json.dumps(body))
            response = connection.getresponse()
            if response.status != 200:
                raise ConnectionError(response.read().decode())
            return dict(json.load(response))

    def call(self, path: str, body: Json, address: str | None = None) -> Json:
        began = time.monotonic()
        while True:
            try:
                answer = self.call_once(address or self.address, path, body)
            except UNAVAILABLE:
                if time.monotonic() - began > PAUSE_SECONDS_MAX:
                    raise
                time.sleep(0.1)
            else:
                self.longest_pause = max(self.longest_pause, time.monotonic() - began)
                return answer

    def voters(self) -> dict[str, str]:
        """The ids by name."""
        members = self.call("cluster/member/list", {"linearizable": True})["members"]
        return {one.get("name", ""): one["ID"] for one in members if not one.get("isLearner")}

    def has_all_writes(self, address: str) -> bool:
        wanted = self.acknowledged.copy()
        found = self.call("kv/range", {"key": encode("k"), "range_end": encode("l")}, address)
        return wanted <= {row["key"] for row in found.get("kvs", [])}

    def write_until(self, stop: threading.Event) -> None:
        clusters = set()
        revision = 0
        while not stop.wait(0.1):
            key = encode(f"k{len(self.acknowledged)}")
            header = self.call("kv/put", {"key": key, "value": key})["header"]
            self.acknowledged.add(key)

            clusters.add(header["cluster_id"])
            assert len(clusters) == 1, "two clusters answer"
            assert int(header["revision"]) > revision, "the revision went back"
            revision = int(header["revision"])
            assert self.call("kv/range", {"key": key}).get("kvs"), "a read misses a write"

    @contextlib.contextmanager
    def writing(self) -> Iterator[None]:
        stop = threading.Event()
        with ThreadPoolExecutor(1) as pool:
            writer = pool.submit(self.write_until, stop)
            try:
                yield
            finally:
                stop.set()
                writer.result()
