"""Runs the first example of each program in a network namespace of its own. Needs root."""

import argparse
import subprocess
import sys
from pathlib import Path

sys.path.insert(1, str(Path(__file__).resolve().parents[1] / "lib"))

from cluster import ROOT, TARGET, Cluster, end, machine


def output(cluster: Cluster, *command: str | Path) -> str:
    """Runs a user's command, and shows it with its output."""
    print("$", *command, flush=True)
    log = Path(cluster.home, "command.log")
    code = cluster.start(log, "env", f"KUBECONFIG={cluster.home}/kubeconfig", *command).wait()
    text = log.read_text()
    print(text, flush=True)
    if code != 0:
        raise subprocess.CalledProcessError(code, command)
    return text


def store_keeps_a_key(cluster: Cluster) -> bool:
    store, etcdctl = cluster.orchestrator.with_name("store"), TARGET / "tools/etcdctl-3.7"
    server = cluster.start(cluster.log.with_stem("store"), store, f"--data-dir={cluster.home}/kv")
    try:
        # The client waits until the store listens.
        patience = ("--dial-timeout=30s", "--command-timeout=30s")
        output(cluster, etcdctl, *patience, "put", "greeting", "hello")
        return output(cluster, etcdctl, "get", "greeting").split() == ["greeting", "hello"]
    finally:
        end(server)


def hello_answers(cluster: Cluster) -> bool:
    cluster.add_address()
    cluster.up()

    program = cluster.orchestrator
    output(cluster, program, "apply", "-f", ROOT / "orchestrator/examples/hello.yaml")
    output(cluster, program, "rollout", "status", "deployment/hello", "--timeout", "2m")
    address = output(
        cluster, program, "get", "service", "hello", "-o", "jsonpath={.spec.clusterIP}"
    )

    curl = ["curl", "-sS", "--max-time", "10", "--retry", "5", "--retry-connrefused"]
    answer = output(cluster, *curl, "-w", "status %{http_code}", f"http://{address.strip()}/")
    return answer.endswith("status 200")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binaries", type=Path, help="the folder with orchestrator and store")
    parser.add_argument("out", type=Path, help="the folder for their logs")
    args = parser.parse_args()
    args.out.mkdir(parents=True, exist_ok=True)

    with machine(args.binaries.resolve() / "orchestrator", args.out / "hello.log") as cluster:
        results = {"store": store_keeps_a_key(cluster), "orchestrator": hello_answers(cluster)}

    for name, has_passed in results.items():
        print("passed" if has_passed else "FAILED", name)
    print(f"passed {sum(results.values())} of {len(results)}")
    return 0 if all(results.values()) else 1


if __name__ == "__main__":
    sys.exit(main())
