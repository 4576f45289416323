"""Chooses the figures of the two charts. Each includes a measure in which the peer is strong."""

from collections.abc import Callable
from typing import NamedTuple

from figures_results import Results, parse_load, parse_rounds


class Panel(NamedTuple):
    title: str
    job: str
    measure: str
    factor: float = 1
    better: str = "less"


class Chart(NamedTuple):
    file: str
    program: str
    peer: str
    method: str
    measurements: tuple[str, ...]
    parse: Callable[[str], Results]
    panels: tuple[Panel, ...]

    def content(self, log: str, version: str, peer_version: str, machine: str) -> dict[str, object]:
        """Returns the input of figures_draw.py, from the logs of the chart's measurements."""
        results = self.parse(log)
        panels = []
        for panel in self.panels:
            keys = [(server, panel.job, panel.measure) for server in ("ours", self.peer)]
            if missing := [key for key in keys if key not in results]:
                raise ValueError(f"{self.file} lacks the figure {' / '.join(missing[0])}")
            values = [results[key] * panel.factor for key in keys]
            panels.append({"title": panel.title, "better": panel.better, "values": values})

        return {
            "servers": [f"{self.program} {version}", f"{self.peer} {peer_version}"],
            "method": f"{self.method}\nServers and clients share {machine}.",
            "panels": panels,
        }


PUT = "put, Go client"
BESIDE_ETCD = Chart(
    "store/docs/beside-etcd.svg",
    "store",
    "etcd",
    "Three members, 64 of etcd's Go clients, three rounds of 35 s. "
    "CPU, memory and bytes are of all members.",
    ("puts",),
    parse_load,
    (
        Panel("puts a second", PUT, "per second", better="more"),
        Panel("p99 of a put, ms", PUT, "p99 ms"),
        Panel("longest put, ms", PUT, "longest ms"),
        Panel("CPU for a put, µs", PUT, "server CPU µs each"),
        Panel("resident memory, MiB", PUT, "resident MiB"),
        Panel("written for a put, kB", PUT, "written B each", 0.001),
    ),
)
BESIDE_KUBERNETES = Chart(
    "orchestrator/docs/evidence/beside-kubernetes.svg",
    "orchestrator",
    "Kubernetes",
    "Above: 500 simulated nodes, one round. Below: API server and store alone, medians of three.",
    ("control-plane", "api"),
    parse_rounds,
    (
        Panel("scheduling and roll-outs, s", "all jobs", "seconds"),
        Panel("CPU for a pod, ms", "all jobs", "each"),
        Panel("resident memory, MiB", "all jobs", "megabytes"),
        Panel("create a Pod, CPU-µs", "create a Pod", "cpu"),
        Panel("first list of 5,000, CPU-ms", "the first list of 5,000", "cpu", 0.001),
        Panel("second list, CPU-ms", "the second list", "cpu", 0.001),
    ),
)
CHARTS = (BESIDE_ETCD, BESIDE_KUBERNETES)
