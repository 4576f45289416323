"""The programs of Kubernetes as a `Cluster`."""

import base64
import contextlib
import json
import subprocess
from pathlib import Path
from typing import Any

from kubeapi import make_kubeconfig
from simulation import Cluster, Process

STORE = "http://127.0.0.1:2379"


class ApiServer(Cluster):
    """kube-apiserver on etcd."""

    PROGRAMS: tuple[str, ...] = ("etcd", "kube-apiserver")

    def __init__(self, binary: Path, undo: contextlib.ExitStack, programs: Path) -> None:
        self.programs = programs
        self.parts: list[Process] = []
        super().__init__(binary, undo)

    def start_part(self, name: str, flags: dict[str, Any]) -> Process:
        words = (f"--{flag}={value}" for flag, value in flags.items())
        self.parts.append(self.spawn(name, self.programs / name, *words))
        return self.parts[-1]

    def start_server(self) -> Process:
        write_credentials(self.home)
        self.start_part("etcd", {"data-dir": self.home / "etcd", "quota-backend-bytes": 8 << 30})
        flags = {
            "etcd-servers": STORE,
            "advertise-address": "192.0.2.1",
            "endpoint-reconciler-type": "none",
            "authorization-mode": "Node,RBAC",
            "delete-collection-workers": 16,
            "client-ca-file": self.home / "ca.crt",
            "tls-cert-file": self.home / "admin.crt",
            "tls-private-key-file": self.home / "admin.key",
            "service-account-issuer": "https://kubernetes.default.svc",
            "service-account-key-file": self.home / "admin.crt",
            "service-account-signing-key-file": self.home / "admin.key",
        }
        return self.start_part("kube-apiserver", flags)

    def is_ready(self) -> bool:
        return bool(self.request("GET", "/api/v1/services")["items"])

    def control_plane(self) -> list[Process]:
        return self.parts


class Kubernetes(ApiServer):
    """The control plane of Kubernetes, without client rate limits and with many workers."""

    PROGRAMS = (*ApiServer.PROGRAMS, "kube-scheduler", "kube-controller-manager")

    def __init__(self, binary: Path, undo: contextlib.ExitStack, programs: Path) -> None:
        super().__init__(binary, undo, programs)
        client = {"kubeconfig": self.home / "kubeconfig", "secure-port": 0, "leader-elect": "false"}
        client |= {"kube-api-qps": 100_000, "kube-api-burst": 100_000}
        self.start_part("kube-scheduler", client)
        for controller in ("deployment", "replicaset", "endpoint", "service-endpoint", "gc"):
            client[f"concurrent-{controller}-syncs"] = 50
        client["cluster-signing-cert-file"] = self.home / "ca.crt"
        client["cluster-signing-key-file"] = self.home / "ca.key"
        self.start_part("kube-controller-manager", client)


def write_credentials(home: Path) -> None:
    """An authority, one certificate for both server and administrator, and a kubeconfig."""
    issued = "-CA ca.crt -CAkey ca.key -addext basicConstraints=CA:FALSE"
    issued += " -addext subjectAltName=IP:127.0.0.1,DNS:kubernetes"
    for name, more in (("ca", "-addext keyUsage=keyCertSign"), ("admin", issued)):
        words = "req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256"
        words += f" -subj /O=system:masters/CN={name} -keyout {name}.key -out {name}.crt {more}"
        subprocess.run(["openssl", *words.split()], cwd=home, check=True, capture_output=True)
    write_kubeconfig(home, home)


def write_kubeconfig(home: Path, pki: Path) -> None:
    files = ("ca.crt", "admin.crt", "admin.key")
    authority, certificate, key = (base64.b64encode((pki / f).read_bytes()).decode() for f in files)
    cluster = {"server": "https://127.0.0.1:6443", "certificate-authority-data": authority}
    user = {"client-certificate-data": certificate, "client-key-data": key}
    (home / "kubeconfig").write_text(json.dumps(make_kubeconfig(cluster, user)))
