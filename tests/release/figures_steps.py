"""The measurements behind the manual's figures, in the order in which they run.

A command runs at the top of the repository. $BIN has `orchestrator`, `store` and `load`, $PEER the
programs of Kubernetes, and $TESTS_TOOLS the other peers and the clients.
"""

from typing import NamedTuple


class Measurement(NamedTuple):
    name: str
    # An estimate for two cores, without the builds of peers and clients.
    minutes: int
    page: str
    command: str
    # The arguments for tests/tools/fetch, tests/tools/kubernetes and apt.
    tools: str = ""
    peers: str = ""
    packages: str = ""

    def script(self) -> str:
        """Builds what is missing, and measures. $OUT.txt gets the results without the progress."""
        lines = []
        if self.tools:
            lines.append(f'tests/tools/fetch "$TESTS_TOOLS" {self.tools}')
        if self.peers:
            lines.append(f'tests/tools/kubernetes "$PEER" {self.peers}')
        # A pipe to `tee` would wait for any server that a failed benchmark leaves behind.
        return "\n".join([*lines, f'{self.command} >"$OUT.txt"', 'cat "$OUT.txt"'])


def load(name: str, minutes: int, heading: str, words: str, rounds: int) -> Measurement:
    page = f"store/docs/performance.md#{heading}"
    command = f'"$BIN/load" {words} --rounds {rounds}'
    return Measurement(name, minutes, page, command, "etcd-3.7 go-load")


def store(name: str, minutes: int, page: str, words: str) -> Measurement:
    return Measurement(name, minutes, f"store/docs/{page}", f"tests/bench/{words}", "etcd-3.7")


def cluster(name: str, minutes: int, page: str, words: str, **needs: str) -> Measurement:
    # Fetching a tool that is written in Go also installs Go, which the peers' build needs.
    needs.setdefault("tools", "kubectl etcd-3.7")
    peer = ' --peer "$PEER"' if "peers" in needs else ""
    command = f"tests/bench/{words}{peer}"
    return Measurement(name, minutes, f"orchestrator/docs/evidence/{page}", command, **needs)


def proxy(name: str, minutes: int, heading: str, words: str) -> Measurement:
    command = f'python3 -B tests/suites/nginx/run --binaries "$BIN" {words}'
    page = f"orchestrator/docs/evidence/performance.md#{heading}"
    return Measurement(name, minutes, page, command, "kubectl nginx hpack")


THREE = "--members 3 --client go --keys 200000"
# Nothing compacts here, so on the same servers a later round would show more memory.
PUTS = f"run put {THREE} --seconds 35 --fresh --clients"
OTHER_JOBS = (
    "--only 'put, 1 client' --only 'put, 64 clients, a' --only 'linearizable, 64 clients, all'"
)
ELECTION = "--members 3 --keys 1000 --times 20"
SCATTER = "scatter --seconds 30 --keys"
SIZE = 'store-size "$BIN/store" "$BIN/load" --members 1'
MOVE = 'move "$BIN/store" "$TESTS_TOOLS/etcd-3.7" "$TESTS_TOOLS/etcdutl-3.7"'
ONE_WAY = f"{MOVE} --prepare 3 --one-way"
MILLION = f"{ONE_WAY} --keys 1000000 --value-bytes 100"
BACKUP = "performance.md#the-continuous-backup"
MOVING = "performance.md#moving-from-etcd"

STORE = (
    load("puts", 8, "three-members", f"{PUTS} 64", rounds=3),
    load("puts-512", 8, "three-members", f"{PUTS} 512", rounds=3),
    load("three-members", 8, "other-jobs", f"all {THREE} {OTHER_JOBS}", rounds=3),
    load("failover", 6, "a-change-of-leader", f"run failover {ELECTION}", rounds=1),
    load("transfer", 3, "a-change-of-leader", f"run transfer {ELECTION}", rounds=3),
    load("one-member", 15, "one-member", "all --seconds 2", rounds=1),
    load("large", 4, "a-large-database", "large --megabytes 1000", rounds=1),
    load("scatter", 12, "scattered-writes", f"{SCATTER} 2000000", rounds=3),
    load("scatter-small", 3, "scattered-writes", f"{SCATTER} 200000 --against ours", rounds=3),
    load("scatter-large", 6, "scattered-writes", f"{SCATTER} 10000000 --against ours", rounds=3),
    store("backup", 2, BACKUP, 'store-backup "$BIN/store" "$BIN/load" --seconds 4'),
    store("move", 1, MOVING, MOVE),
    store("move-prepared", 1, MOVING, f"{MOVE} --prepare 3"),
    store("move-leased", 1, MOVING, f"{MOVE} --prepare 3 --leased"),
    store("move-1m-leased", 4, MOVING, f"{MILLION} --leased"),
    store("move-2-gb", 8, MOVING, f"{ONE_WAY} --keys 500000 --value-bytes 4000"),
    store("delete", 1, "performance.md#large-deletes", f"{SIZE} --gigabytes 0.67 --value-size 100"),
)

OURS = '"$BIN/orchestrator"'
FLAG = f"--orchestrator {OURS}"
API_CLIENTS = "kube-load go-replay"
API_SERVER = "etcd kube-apiserver"
CONTROL_PLANE = f"{API_SERVER} kube-scheduler kube-controller-manager"
FEDERATION = f'federation {FLAG} --kubectl "$TESTS_TOOLS/kubectl"'
SMALL_CLUSTER = "--nodes 500 --pods 7500 --services 500 --roll 100 --idle 20"
SCHEDULER = "performance.md#scheduler-and-controllers"
API = "performance.md#the-api-server"
ENVTEST = "performance.md#test-clusters"
SCALE = "performance.md#5000-nodes"
PROXY = "performance.md#the-proxy"
NETWORK = "performance.md#the-pod-network"
OTHER = "performance.md#other-figures"
STALLS = "unread download|no window|silent (backend|client)|WebSocket|gRPC unread"

ORCHESTRATOR = (
    cluster("control-plane", 12, SCHEDULER, f"scale-compare {OURS}", peers=CONTROL_PLANE),
    cluster("one-by-one", 5, SCHEDULER, f"scale-compare {OURS} --one-by-one"),
    cluster(
        "one-by-one-250", 3, SCHEDULER, f"scale-compare {OURS} --one-by-one --pods 250 --rounds 3"
    ),
    cluster(
        "api",
        12,
        API,
        f"api {OURS} --limit --pods 5000 --rounds 3",
        tools=API_CLIENTS,
        peers=API_SERVER,
    ),
    Measurement(
        "api-rates",
        1,
        f"orchestrator/docs/evidence/{API}",
        '"$BIN/load" api --only-ours --pods 2000 --config-maps 2000',
    ),
    cluster("pod-life", 3, API, f"api {OURS} --pod-life", tools=API_CLIENTS),
    Measurement(
        "idle",
        1,
        "orchestrator/docs/evidence/performance.md#an-idle-cluster",
        '"$BIN/load" cluster',
        tools="kubectl",
    ),
    cluster(
        "node",
        4,
        "performance.md#a-node",
        f"node {OURS} --settle 12",
        peers="kubelet",
        packages="containerd containernetworking-plugins runc",
    ),
    cluster("envtest", 1, ENVTEST, f"envtest {OURS} --rounds 3", peers=API_SERVER),
    cluster(
        "envtest-suite",
        5,
        ENVTEST,
        f"envtest {OURS} --suite trust-manager --rounds 3",
        peers=API_SERVER,
    ),
    Measurement(
        "copies",
        5,
        "orchestrator/docs/evidence/performance.md#copies-of-a-prepared-cluster",
        'tests/suites/copies/run --binaries "$BIN" --only figures',
        tools="kubectl helm-4 etcd-3.7",
        packages="uidmap",
    ),
    cluster("gateway", 2, PROXY, f"gateway {OURS}"),
    cluster("ingress", 2, PROXY, f"ingress {OURS}", tools="kubectl nginx", packages="wrk"),
    proxy("stalled-requests", 4, "overload", f"memory --kinds '{STALLS}'"),
    proxy("overload", 8, "overload", "overload"),
    cluster(
        "pod-network",
        1,
        NETWORK,
        f"pod-network {FLAG} --rounds 3 --seconds 3",
        packages="iperf3",
    ),
    cluster(
        "wireguard",
        3,
        NETWORK,
        f"pod-network {FLAG} --wireguard --rounds 12 --seconds 3",
        packages="iperf3 wireguard-go wireguard-tools",
    ),
    cluster(
        "dual-stack",
        3,
        "performance.md#a-node",
        f"node {OURS} --dual-stack --rounds 3 --pods 30 --settle 2",
    ),
    cluster("machines", 6, "performance.md#machines", f"machines {FLAG} --rounds 3"),
    cluster("push", 1, OTHER, f"push {FLAG}"),
    cluster("federation", 1, OTHER, f"{FEDERATION} latency"),
    cluster("federation-scale", 6, OTHER, f"{FEDERATION} scale"),
    Measurement(
        "dashboard",
        2,
        f"orchestrator/docs/evidence/{OTHER}",
        f"{OURS} up --rm -- env ORCHESTRATOR={OURS}"
        ' NODE_PATH="$TESTS_TOOLS/dashboard/node_modules" node tests/dashboard/benchmark.js',
        tools="kubectl dashboard",
        packages="chromium fonts-inter",
    ),
    Measurement(
        "careless-team",
        1,
        f"orchestrator/docs/evidence/{OTHER}",
        '(tests/run --binaries "$BIN" --only careless-team 2>&1)',
    ),
    # The next three compile our crates, so they measure the sources, not the programs in $BIN.
    Measurement(
        "log-search",
        3,
        f"orchestrator/docs/evidence/{OTHER}",
        "cargo build --locked --release --workspace --no-default-features --example search\n"
        '"$CARGO_TARGET_DIR/release/examples/search"',
        packages="ripgrep zstd",
    ),
    Measurement(
        "volume-pauses",
        3,
        f"orchestrator/docs/evidence/{OTHER}",
        "(cargo test --quiet --locked --release -p volume-files measure_pauses"
        " -- --ignored --nocapture 2>&1)",
    ),
    Measurement(
        "build",
        25,
        "orchestrator/docs/evidence/performance.md#builds",
        "python3 -B tests/release/figures_build.py",
    ),
    cluster("500-nodes", 3, SCALE, f"scale {OURS} {SMALL_CLUSTER}"),
    cluster("5000-nodes", 25, SCALE, f"scale {OURS}"),
)

MEASUREMENTS = (*STORE, *ORCHESTRATOR)
