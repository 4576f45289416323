"""The Kubernetes API without a process for each request."""

import base64
import contextlib
import ctypes
import http.client
import json
import re
import select
import ssl
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from cluster import Cluster

Json = dict[str, Any]

LIBC = ctypes.CDLL(None)
CLONE_NEWNET = 0x40000000
DEFAULT = "/api/v1/namespaces/default"
PODS = f"{DEFAULT}/pods"


class ApiError(Exception):
    """The server has refused a request."""


class Api:
    """Threads may share this. It keeps its connections: emulated, a handshake takes a second."""

    def __init__(self, kubeconfig: Path) -> None:
        self.kubeconfig, self.context = kubeconfig, tls_context(kubeconfig)
        self.server: str = re.findall(r"https://([\w.:\[\]-]+)", kubeconfig.read_text())[0]
        self.idle: list[http.client.HTTPSConnection] = []

    def connection(self) -> http.client.HTTPSConnection:
        try:
            kept = self.idle.pop()
        except IndexError:
            return http.client.HTTPSConnection(self.server, timeout=300, context=self.context)
        # If it can be read, the server has closed it. The next request then connects again.
        if kept.sock and select.select([kept.sock], [], [], 0)[0]:
            kept.close()
        return kept

    @contextlib.contextmanager
    def open(
        self, method: str, path: str, body: object = None, patch: str = "strategic-merge-patch+json"
    ) -> Iterator[http.client.HTTPResponse]:
        media = patch if method == "PATCH" else "json"
        data = None if body is None else json.dumps(body).encode()
        with contextlib.ExitStack() as undo:
            connection = undo.enter_context(contextlib.closing(self.connection()))
            connection.request(method, path, data, {"Content-Type": f"application/{media}"})
            response = connection.getresponse()
            if response.status >= 300:
                raise ApiError(f"{method} {path}: {response.read().decode()}")
            yield response
            if response.isclosed():
                undo.pop_all()
                self.idle.append(connection)

    def send(self, method: str, path: str, body: object = None) -> str:
        with self.open(method, path, body) as response:
            return response.read().decode(errors="backslashreplace")

    def apply(self, path: str, body: Json) -> None:
        """Server-side apply."""
        query = "?fieldManager=tests&force=true"
        with self.open("PATCH", path + query, body, "apply-patch+yaml") as response:
            response.read()

    def get(self, path: str) -> Any:
        return json.loads(self.send("GET", path))


@contextlib.contextmanager
def entered(cluster: Cluster) -> Iterator[Api]:
    """Moves this thread, and so those that it starts, into the cluster's network."""

    def enter(descriptor: int) -> None:
        if LIBC.setns(descriptor, CLONE_NEWNET) != 0:
            raise RuntimeError("cannot change the network namespace")

    with (
        Path("/proc/thread-self/ns/net").open() as outside,
        Path("/run/netns", cluster.namespace).open() as inside,
    ):
        enter(inside.fileno())
        try:
            yield Api(Path(cluster.home, "kubeconfig"))
        finally:
            enter(outside.fileno())


def manifest(kind: str, name: str, version: str = "v1", /, **fields: object) -> Json:
    return {"apiVersion": version, "kind": kind, "metadata": {"name": name}, **fields}


def make_kubeconfig(cluster: dict[str, str], user: dict[str, str]) -> Json:
    entries = {"cluster": cluster, "user": user, "context": {"cluster": "peer", "user": "peer"}}
    lists = {f"{kind}s": [{"name": "peer", kind: entry}] for kind, entry in entries.items()}
    return {"apiVersion": "v1", "kind": "Config", "current-context": "peer", **lists}


def pem(kubeconfig: Path, field: str) -> str:
    found = re.findall(rf"{field}-data\W+([\w+/=]+)", kubeconfig.read_text())
    return base64.b64decode(found[0]).decode()


def tls_context(kubeconfig: Path) -> ssl.SSLContext:
    context = ssl.create_default_context(cadata=pem(kubeconfig, "certificate-authority"))
    with tempfile.NamedTemporaryFile(dir=kubeconfig.parent) as file:
        pair = pem(kubeconfig, "client-certificate") + pem(kubeconfig, "client-key")
        Path(file.name).write_text(pair)
        context.load_cert_chain(file.name)
    return context


def until[T](what: str, attempt: Callable[[], T | None], seconds: float = 90) -> T:
    """The first result that is true, of at most 300 attempts."""
    deadline = time.monotonic() + seconds
    while not (result := attempt()):
        if time.monotonic() > deadline:
            raise TimeoutError(f"not in time: {what}")
        time.sleep(seconds / 300)
    return result
