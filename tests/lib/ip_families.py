"""Clusters with chosen IP families, on machines whose link has just those families."""

import argparse
import functools
import re
import shutil
import subprocess
from pathlib import Path

from cluster import Cluster, MakeCluster

CHOICES = ("IPv4", "IPv6", "IPv4,IPv6", "IPv6,IPv4")
POD_RANGES = {"IPv4": "10.244.0.0/16", "IPv6": "fd00:10:244::/56"}
SERVICE_RANGES = {"IPv4": "10.96.0.0/12", "IPv6": "fd00:10:96::/112"}
LINK_PREFIX = "fd00:240::"
FIRST = "master-1"
# Of the flags that the suites give, nodes get only these.
NODE_FLAGS = ("--container-runtime-endpoint", "--disable-default-registry-endpoint", "--image-")
ADD_IPV6 = """
    echo 0 >/proc/sys/net/ipv6/conf/{link}/disable_ipv6
    ip address add {address}/64 dev {link} nodad
"""


class JoinedCluster(Cluster):
    """Takes the empty machines of a local cluster, and runs a plain `up` on each.

    A local cluster gives its machines only IPv4, and so cannot serve here as it is.
    `process` is the first master's `up`. The host has no routes to pods and Services.
    """

    def __init__(
        self, families: str, namespace: str, home: str, orchestrator: Path, log: Path
    ) -> None:
        super().__init__(namespace, home, orchestrator, log)
        self.families = families.split(",")
        self.addresses: dict[str, list[str]] = {}
        self.joined: list[subprocess.Popen[bytes]] = []

    def up_many(self, masters: int, nodes: int, *flags: str) -> None:
        others = [f"master-{nth}" for nth in range(2, masters + 1)]
        others += [f"node-{nth}" for nth in range(1, nodes + 1)]
        self.make_machines(others)
        self.up(*flags)

        url = f"https://{url_host(self.addresses[FIRST][0])}:6443"
        kubeconfig = (self.folder(FIRST) / "kubeconfig").read_text()
        Path(self.home, "kubeconfig").write_text(re.sub(r"https://\S+:6443", url, kubeconfig))

        for name in others:
            is_master = name.startswith("master")
            role = ["--master"] if is_master else []
            token = self.output(self.orchestrator, "token", "create", self.data, *role)
            own = [flag for flag in flags if is_master or flag.startswith(NODE_FLAGS)]
            self.joined.append(self.start_machine(name, f"--join={url}", f"--token={token}", *own))

    def up(self, *flags: str, command: str = "up") -> None:
        """Starts the first master."""
        self.process = self.start_machine(FIRST, *range_flags(*self.families), *flags)

    def down(self, *flags: str) -> None:
        # Without a quorum, the last masters would wait for their pods in vain.
        for process in filter(None, [*self.joined, self.process]):
            process.kill()
            process.wait()
        super().down("--grace-period=0", *flags)

    def make_machines(self, others: list[str]) -> None:
        # Only `up` creates a local cluster, so its first master has to be emptied afterwards.
        local = Cluster(self.namespace, self.home, self.orchestrator, self.log)
        try:
            local.up("--masters=1", "--nodes=0")
        finally:
            local.down()
        (self.folder(FIRST) / "output").unlink()
        (self.folder(FIRST) / "kubeconfig").unlink(missing_ok=True)
        for path in (self.folder(FIRST) / "data").iterdir():
            if path.is_dir() and not path.is_symlink():
                shutil.rmtree(path)
            elif path.name not in {"format", "images"}:
                path.unlink()

        for name in others:
            self.run(self.orchestrator, "machine", "add", name, self.data)
        for name in (FIRST, *others):
            self.set_addresses(name)
        if "IPv6" in self.families:
            bridge = self.output("ip", "-brief", "link", "show", "type", "bridge").split()[0]
            self.run("sh", "-ec", ADD_IPV6.format(link=bridge, address=f"{LINK_PREFIX}1"))

    def set_addresses(self, name: str) -> None:
        enter = self.on_machine(name)
        shown = self.output(*enter, "ip", "-4", "-brief", "address", "show", "eth0")
        ipv4 = shown.split()[2].partition("/")[0]
        ipv6 = LINK_PREFIX + ipv4.rpartition(".")[2]
        self.addresses[name] = [ipv4 if family == "IPv4" else ipv6 for family in self.families]

        # Without a default route, a query to the outside fails at once.
        self.run(*enter, "ip", "route", "del", "default")
        if "IPv6" in self.families:
            self.run(*enter, "sh", "-ec", ADD_IPV6.format(link="eth0", address=ipv6))
        if "IPv4" not in self.families:
            self.run(*enter, "ip", "-4", "address", "flush", "dev", "eth0")

    def start_machine(self, name: str, *flags: str) -> subprocess.Popen[bytes]:
        log = self.log.with_stem(f"{self.log.stem}-{name}-up")
        words = [flag.replace("{machine}", name) for flag in flags]
        words.append(f"--node-ip={','.join(self.addresses[name])}")
        process = self.start(log, *self.on_machine(name), self.orchestrator, "up", *words)

        # As in a local cluster, this file tells `meanwhile` that the machine's `up` has begun.
        (self.folder(name) / "output").touch()
        self.wait_until_ready(process, log)
        return process

    def folder(self, name: str) -> Path:
        return Path(self.home, "data/machines", name)

    def output(self, *command: str | Path) -> str:
        return subprocess.check_output([*self.enter, *command], text=True).strip()


def constructor(families: str | None) -> MakeCluster:
    """The `make` of `started_many` for a value of --ip-families."""
    return functools.partial(JoinedCluster, families) if families else Cluster


def range_flags(*families: str) -> list[str]:
    """The flags of `up` that give pods and Services these families."""
    pods = ",".join(POD_RANGES[family] for family in families)
    services = ",".join(SERVICE_RANGES[family] for family in families)
    return [f"--cluster-cidr={pods}", f"--service-cidr={services}"]


def add_flag(parser: argparse.ArgumentParser) -> None:
    text = f"of machines, pods and Services, the primary first: {' or '.join(CHOICES)}"
    parser.add_argument("--ip-families", choices=CHOICES, metavar="LIST", help=text)


def url_host(address: str) -> str:
    return f"[{address}]" if ":" in address else address
