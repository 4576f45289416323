"""The two API servers, each alone on its own store on loopback, and a client of either."""

import contextlib
import http.client
import json
import os
import socket
import ssl
import subprocess
import time
import urllib.parse
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from cases import Json, Step

SERVICE_RANGE = "10.96.0.0/16"
TIMEOUT_S = 120
# A loopback address of this process's own, so that nobody takes a port between the probe and its use.
HOST = socket.inet_ntoa((0x7F40_0000 + os.getpid()).to_bytes(4, "big"))
PORTS = iter(range(9400, 9500))


class Client:
    """Asks as the administrator, and remembers what later requests may refer to."""

    def __init__(self, port: int, pki: Path) -> None:
        self.tls = ssl.create_default_context(cafile=pki / "ca.crt")
        self.tls.load_cert_chain(pki / "admin.crt", pki / "admin.key")
        self.port = port
        self.connection: ssl.SSLSocket | None = None
        self.variables: dict[str, str] = {}

    def ask(self, step: Step) -> dict[str, Any]:
        method, path = self.expand(step.request).split(" ", 1)
        default_type = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"User-Agent": "apidiff", "Accept": step.accept, "Content-Type": step.type or default_type}
        headers |= {"Impersonate-User": step.user, "Impersonate-Group": step.group}
        body = self.expand("" if step.body is None else step.body if isinstance(step.body, str) else json.dumps(step.body))
        try:
            response = self.send(method, urllib.parse.quote(path, safe="/?&=%:"), headers, body.encode())
        except http.client.RemoteDisconnected:  # What a panic of kube-apiserver's looks like.
            self.connection = None
            return {"code": 0, "warnings": []}
        media_type = response.headers.get_content_type()
        answer = decode(media_type, response.read(), "watch" in path and response.status == 200)
        if response.status < 300 and isinstance(answer, dict) and not step.keep:
            self.remember(answer)
        if response.will_close or (body and 400 <= response.status <= 405):  # The body may not have been read.
            self.connection = None
        warnings = response.headers.get_all("Warning", [])
        return {"code": response.status, "type": media_type, "warnings": warnings, "body": answer}

    def send(self, method: str, path: str, headers: dict[str, str], body: bytes) -> http.client.HTTPResponse:
        """In one write: a server may answer and close before a second one."""
        if not self.connection:
            plain = socket.create_connection((HOST, self.port), TIMEOUT_S)
            self.connection = self.tls.wrap_socket(plain, server_hostname="127.0.0.1")
        lines = [f"{method} {path} HTTP/1.1", "Host: 127.0.0.1", f"Content-Length: {len(body)}"]
        lines += [f"{name}: {value}" for name, value in headers.items() if value]
        self.connection.sendall("\r\n".join([*lines, "", ""]).encode() + body)
        response = http.client.HTTPResponse(self.connection)
        response.begin()
        return response

    def expand(self, text: str) -> str:
        for name, value in self.variables.items():
            text = text.replace(name, value)
        return text

    def remember(self, answer: dict[str, Any]) -> None:
        sources = [("$version", "metadata", "resourceVersion"), ("$continue", "metadata", "continue"), ("$token", "status", "token")]
        for variable, part, field in sources:
            if isinstance(answer.get(part), dict) and answer[part].get(field):
                self.variables[variable] = answer[part][field]


def decode(media_type: str, body: bytes, is_watch: bool) -> Json:
    """Of YAML and protobuf only the media type is compared."""
    if media_type == "application/json" and body:
        return [json.loads(line) for line in body.splitlines()] if is_watch else json.loads(body)
    return body.decode() if media_type == "text/plain" else None


def free_port() -> int:
    for port in PORTS:
        with contextlib.suppress(OSError), socket.create_server((HOST, port)):
            return port
    raise SystemExit("no port is free")


@contextlib.contextmanager
def process(command: list[str], log: Path) -> Iterator[subprocess.Popen[bytes]]:
    with log.open("wb") as output, subprocess.Popen(command, stdout=output, stderr=output) as child:
        try:
            yield child
        finally:
            child.kill()


@contextlib.contextmanager
def store(program: Path, data: Path) -> Iterator[str]:
    port, peer_port = free_port(), free_port()
    url = f"http://{HOST}:{port}"
    flags = [f"--data-dir={data}", f"--listen-client-urls={url}", f"--advertise-client-urls={url}"]
    flags += [f"--listen-peer-urls=http://{HOST}:{peer_port}", "--unsafe-no-fsync"]
    log = data.with_suffix(".log")
    with process([str(program), *flags], log) as child:
        for _ in attempts(child, log):
            with contextlib.suppress(OSError), socket.create_connection((HOST, port)):
                break
        yield url


def attempts(child: subprocess.Popen[bytes], log: Path) -> Iterator[None]:
    deadline = time.monotonic() + TIMEOUT_S
    while child.poll() is None and time.monotonic() < deadline:
        yield
        time.sleep(0.1)
    raise SystemExit(f"{log.stem} did not start:\n{log.read_text()[-2000:]}")


@contextlib.contextmanager
def api_server(command: list[str], port_flag: str, pki: Path, log: Path) -> Iterator[Client]:
    port = free_port()
    with process([*command, f"{port_flag}={port}"], log) as child:
        for _ in attempts(child, log):
            with contextlib.suppress(OSError):
                if Client(port, pki).ask(Step("GET /readyz"))["code"] == 200:
                    break
        yield Client(port, pki)


@contextlib.contextmanager
def ours(binaries: Path, folder: Path) -> Iterator[Client]:
    with store(binaries / "store", folder / "store") as url:
        command = [str(binaries / "orchestrator"), "apiserver", f"--data-dir={folder / 'data'}", f"--store-endpoints={url}"]
        command += [f"--api-address={HOST}", f"--service-cidr={SERVICE_RANGE}"]
        with api_server(command, "--api-port", folder / "data/pki", folder / "orchestrator.log") as client:
            yield client


@contextlib.contextmanager
def upstream(program: Path, etcd: Path, folder: Path) -> Iterator[Client]:
    """Uses the certificates that ours made in `folder`, so that both see the same user."""
    pki = folder / "data/pki"
    with store(etcd, folder / "etcd") as url:
        flags = {
            "etcd-servers": url,
            "bind-address": HOST,
            "advertise-address": "127.0.0.1",
            "endpoint-reconciler-type": "none",
            "service-cluster-ip-range": SERVICE_RANGE,
            "client-ca-file": pki / "ca.crt",
            "tls-cert-file": pki / "apiserver.crt",
            "tls-private-key-file": pki / "apiserver.key",
            "service-account-key-file": pki / "apiserver.crt",
            "service-account-signing-key-file": pki / "apiserver.key",
            "service-account-issuer": "https://kubernetes.default.svc.cluster.local",
            "authorization-mode": "Node,RBAC",
            "enable-admission-plugins": "NodeRestriction",
            "allow-privileged": "true",
        }
        command = [str(program), *(f"--{name}={value}" for name, value in flags.items())]
        with api_server(command, "--secure-port", pki, folder / "kube-apiserver.log") as client:
            yield client
