"""Starts `up` and nginx in one network namespace, at the same ports of different addresses."""

import contextlib
import http.client
import os
import shutil
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import sites
from cluster import NODE_ADDRESS, TARGET, Cluster, end, machine
from kubeapi import Api, entered, until

HERE = Path(__file__).resolve().parent
TOOLS = Path(os.environ.get("TESTS_TOOLS", TARGET / "tools")).resolve()
LOGS = TARGET.resolve() / "nginx"

ADDRESSES = {"ours": NODE_ADDRESS, "nginx": "198.51.100.2"}
VISITOR_ADDRESS = "198.51.100.9"
# All these addresses are local in the namespace, so that a crowd can come from many.
CROWD_NETWORK = "198.18.0.0/16"


@dataclass
class Proxies:
    api: Api
    # The processes that handle requests, by the keys of ADDRESSES.
    pids: dict[str, int]
    # The master's own log.
    log: Path


@contextlib.contextmanager
def started(orchestrator: Path, name: str, *launcher: str) -> Iterator[Proxies]:
    """Moves this thread into the namespace. `launcher` is put before the command of `up`."""
    LOGS.mkdir(parents=True, exist_ok=True)
    with machine(orchestrator, LOGS / f"{name}.log") as cluster, contextlib.ExitStack() as undo:
        home = Path(cluster.home)
        make_network(cluster)
        make_certificate(home)

        shutil.copy(HERE / "nginx.conf", home)
        (home / "sites.conf").write_text("\n".join(sites.nginx_sites(ADDRESSES["nginx"])))
        (home / "passwords").write_text(sites.PASSWORD_FILE)
        flags = ["-e", "stderr", "-p", cluster.home, "-c", "nginx.conf"]
        nginx = cluster.start(LOGS / f"{name}-nginx.log", TOOLS / "nginx", *flags)
        undo.callback(end, nginx)

        flags = [cluster.kubeconfig, cluster.data, f"--ingress-address={ADDRESSES['ours']}"]
        cluster.process = cluster.start(cluster.log, *launcher, orchestrator, "up", *flags)
        until(f"`up` is ready; see {cluster.log}", lambda: "is ready" in cluster.log.read_text())
        api = undo.enter_context(entered(cluster))
        for collection, body in sites.objects(home):
            api.send("POST", collection, body)
        until(f"both proxies serve; see {LOGS}", lambda: all(map(has_sites, ADDRESSES.values())))

        worker = int(subprocess.check_output(["pgrep", "--parent", str(nginx.pid)]))
        log = next(home.rglob("orchestrator.log"))
        yield Proxies(api, {"ours": cluster.process.pid, "nginx": worker}, log)


def make_network(cluster: Cluster) -> None:
    cluster.add_address()
    for address in ADDRESSES["nginx"], VISITOR_ADDRESS:
        cluster.run("ip", "address", "add", f"{address}/24", "dev", "eth0")
    cluster.run("ip", "route", "add", "local", CROWD_NETWORK, "dev", "lo")
    # The kernel sizes a socket's buffers by the MTU, and the loopback's is 64 KiB.
    cluster.run("ip", "link", "set", "lo", "mtu", "1500")


def make_certificate(home: Path) -> None:
    line = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=test"
    line += f" -addext subjectAltName=DNS:{sites.TLS_HOST} -keyout tls.key -out tls.crt"
    subprocess.run(line.split(), cwd=home, check=True, capture_output=True)


def has_sites(address: str) -> bool:
    """No backend runs yet, so a site whose endpoint is known answers 502."""
    connection = http.client.HTTPConnection(address, timeout=30)
    with contextlib.closing(connection), contextlib.suppress(OSError):
        connection.request("GET", "/", headers={"Host": sites.RULES[-1].host})
        return connection.getresponse().status == http.client.BAD_GATEWAY
    return False
