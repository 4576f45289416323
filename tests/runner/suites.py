"""What `tests/run` runs by default, what `--all` and `--long` add, and what each part needs."""

from collections.abc import Mapping
from dataclasses import dataclass, field


@dataclass(frozen=True)
class Suite:
    name: str
    summary: str
    # Filtersets of cargo-nextest: the tests that the default leaves to this suite, and those that
    # the default runs too, with SHORT in place of `environment`.
    own: str = "none()"
    shared: str = "none()"
    environment: Mapping[str, str] = field(default_factory=dict)
    # Checks that are not tests of a Rust executable; each counts as one test.
    commands: tuple[str, ...] = ()
    # What a machine lacks if one of them exits with 3. It then counts as skipped.
    needs: str = ""
    # Names for tests/tools/fetch, and for apt; both in addition to those of the default.
    tools: str = ""
    packages: str = ""
    # A change below one of these prefixes concerns the suite.
    paths: tuple[str, ...] = ()
    # What it adds to a run on two cores, with the installation of its tools.
    minutes: float = 0

    @property
    def tests(self) -> str:
        return f"({self.own}) | ({self.shared})"


CRATES = "orchestrator/crates/"
API = tuple(
    f"{CRATES}{name}/" for name in ("object-model", "api", "apiserver", "registry", "streams")
)
RAFT = ("store/src/raft/", "store/src/wal/", "store/src/cluster/", "store/src/engine/")
MACHINE = ("store/src/machine/", "store/src/watch/", "store/src/rpc/", "store/src/command")
RUNTIMEDIFF = 'python3 -B tests/suites/runtimediff/run --binaries "$BINARIES"'
NGINX = 'python3 -B tests/suites/nginx/run --binaries "$BINARIES"'

SEEDED_BUGS = Suite(
    "seeded-bugs",
    "the simulation finds the bugs that are seeded in the store",
    own="test(/^bugs::/)",
    paths=("store/src/seeded_bugs.rs", "tests/store/simulation/", "tests/src/jepsen/check/"),
    minutes=4,
)

ALL = (
    Suite(
        "etcd-clients",
        "etcd's clients for Python, Node and Rust",
        own="binary(=store-e2e) & test(/^clients::/)",
        tools="python node rust-session",
        packages="protobuf-compiler libprotobuf-dev",
        paths=("store/src/rpc/", "store/src/listen/", "proto/", "tests/clients/"),
        minutes=1.5,
    ),
    Suite(
        "kubernetes-clients",
        "Kubernetes' clients for Python, Node and Rust; controller-runtime",
        own="test(/^transcripts::(python|node|rust|controller_runtime)$/)",
        tools="kube-python kube-node kube-rust kube-operator",
        paths=(*API, "tests/clients/kubernetes/"),
        minutes=3,
    ),
    Suite(
        "old-clients",
        "kubectl 1.17 and Helm 3",
        own="test(/^transcripts::(oldest_kubectl|helm_3)$/)",
        tools="kubectl-1.17 helm-3",
        paths=(*API, "tests/clients/kubernetes/"),
        minutes=0.5,
    ),
    Suite(
        "newest-kubectl",
        "kubectl 1.37, built from source; our commands beside it",
        own="test(/^(transcripts::newest_kubectl|apply::objects_are|get::get_and_describe)/)"
        " | test(/^operations::each_command_prints/)",
        tools="kubectl-1.37",
        paths=(*API, f"{CRATES}ctl/", f"{CRATES}user-client/", "tests/cluster/observe/"),
        minutes=4,
    ),
    Suite(
        "java-ansible",
        "two Java clients, Ansible and KubeSpawner",
        own="binary(=hosts) & test(/^clients::/)",
        tools="kube-java kube-tools",
        packages="maven default-jdk-headless",
        paths=(*API, "tests/clients/kubernetes/", "tests/cluster/hosts/clients.rs"),
        minutes=1,
    ),
    Suite(
        "opensearch",
        "logs are shipped to OpenSearch and by OTLP",
        own="test(=sinks::every_line_arrives_once_through_outages_and_kills)",
        tools="opensearch otlp",
        packages="default-jdk-headless",
        paths=(f"{CRATES}log-sink/", f"{CRATES}log-archive/", "tests/cluster/observe/sinks.rs"),
        minutes=0.5,
    ),
    Suite(
        "packages",
        "the .deb, .rpm, tarball and image of each program",
        own="binary(=hosts) & test(/^packages::(container|contents)::/)",
        packages="rpm binutils skopeo systemd",
        paths=("orchestrator/packaging/", "tests/cluster/hosts/packages"),
        minutes=0.5,
    ),
    Suite(
        "jepsen",
        "faults of five members, and of disks and clocks; the checkers of a cluster",
        own="test(/^jepsen::(five_members|three_members_survive_their|a_cluster_that_runs|each_)/)",
        paths=(*RAFT, "tests/src/jepsen/"),
        minutes=1,
    ),
    Suite(
        "store-backup",
        "100 restores of the store's continuous backup; S3, leader changes, kills and a full disk",
        own="binary(=store-e2e) & test(/^backup::.*::long_/)",
        shared="test(=backup::points::random_revisions_come_back_as_they_were)",
        environment={"BACKUP_RESTORES": "100"},
        paths=(
            *(f"store/src/{name}/" for name in ("backup", "offline", "engine", "machine")),
            "store/bucket/",
            "tests/store/e2e/backup/",
        ),
        minutes=1.5,
    ),
    Suite(
        "disaster",
        "all machines are destroyed under load; restores to a moment, also killed at each step",
        own="binary(=machines) & test(/^disaster::/)",
        packages="postgresql strace",
        paths=("tests/cluster/machines/disaster/", f"{CRATES}snapshot/", "store/src/backup/"),
        minutes=4,
    ),
    Suite(
        "data-life",
        "a model judges backups and restores: 47 more seeds with a folder, and 20 with S3",
        own="binary(=machines) & test(/^data_life::many_seeds/)",
        paths=(
            "tests/cluster/machines/data_life/",
            "store/src/backup/",
            *(f"{CRATES}{name}" for name in ("backup", "snapshot/", "volume-", "cluster-status/")),
        ),
        minutes=10,
    ),
    Suite(
        "damaged-files",
        "a start for each file of a master and a node, emptied and truncated",
        own="test(/^files::each_file_in_turn/)",
        paths=("store/base/", "tests/cluster/machines/files.rs"),
        minutes=1.5,
    ),
    Suite(
        "half-failures",
        "hung and full disks, wrong MTUs, clones, moved masters, rotation of keys",
        own="binary(=machines) & test(/^half_failures::/)",
        paths=(
            "tests/cluster/machines/half_failures/",
            *(f"{CRATES}{name}/" for name in ("store-client", "members", "join", "cluster-status")),
        ),
        minutes=4,
    ),
    Suite(
        "volumes",
        "PostgreSQL under pgbench opens its backups, snapshots and moved volumes",
        own="binary(=machines) & test(/^volumes::/)",
        tools="weed",
        packages="postgresql restic",
        paths=(
            f"{CRATES}restic/",
            "tests/cluster/machines/volumes/",
            f"{CRATES}volume-",
            f"{CRATES}kubelet/src/volume_",
        ),
        minutes=8,
    ),
    Suite(
        "careless-team",
        "beside a careless team, another's requests take at most three times as long",
        own="test(=teams::beside_a_careless_team_the_other_stays_as_fast)",
        paths=(
            "tests/cluster/e2e/teams/",
            *(f"{CRATES}{name}/" for name in ("apiserver", "streams")),
        ),
        minutes=0.7,
    ),
    Suite(
        "certificates",
        "Pebble issues and renews certificates; the tutorial, from a Containerfile to HTTPS",
        own="binary(=machines) & test(/^certificates::/)",
        tools="pebble",
        packages="podman",
        paths=(
            f"{CRATES}acme/",
            "orchestrator/docs/tutorial.md",
            "orchestrator/examples/tutorial/",
            "tests/cluster/machines/certificates/",
        ),
        minutes=3,
    ),
    SEEDED_BUGS,
    Suite(
        "control-plane",
        "120 more seeds of the simulated control plane",
        own="binary(=control_plane) & test(/^a_longer_range/)",
        paths=(
            "orchestrator/tests/control_plane/",
            *(f"{CRATES}{name}/" for name in ("controllers", "master-runtime", "store-client")),
        ),
        minutes=1.5,
    ),
    Suite(
        "differential",
        "25 random sessions beside etcd instead of 5",
        shared="test(=differential::differential)",
        environment={"DIFFERENTIAL_SESSIONS": "25"},
        paths=(*MACHINE, "tests/src/differential/"),
        minutes=1.5,
    ),
    Suite(
        "fuzz",
        "300 seconds of fuzzing instead of 20",
        shared="binary_id(=fuzz::fuzz)",
        environment={"FUZZ_SECONDS": "300"},
        paths=("fuzz/",),
        minutes=3,
    ),
    Suite(
        "containerd",
        "pods by containerd: streams, handlers, restarts and `down`",
        commands=('python3 -B tests/suites/cri "$BINARIES/orchestrator"',),
        needs="root and containerd",
        tools="containerd-shim-runsc-v1",
        packages="containerd runc runsc",
        paths=(f"{CRATES}kubelet/src/runtime/", f"{CRATES}pod-network/src/plugin.rs"),
        minutes=3,
    ),
    Suite(
        "runtimediff",
        "small pods see the same under our runtime as under containerd and runc",
        commands=("python3 -B tests/suites/runtimediff/test_run.py", RUNTIMEDIFF),
        needs="root and containerd",
        packages="containerd runc",
        paths=(
            "tests/suites/runtimediff/",
            *(f"{CRATES}{name}/" for name in ("shim", "rootfs", "cgroupfs")),
            *(f"{CRATES}kubelet/src/{name}/" for name in ("pod", "runtime", "volumes")),
        ),
        minutes=7,
    ),
    Suite(
        "nginx",
        "clients and backends see the same behind our proxy as behind nginx; h2spec",
        commands=(
            "python3 -B tests/suites/nginx/test_known.py",
            f"{NGINX} differential",
            f"{NGINX} h2spec",
        ),
        needs="root, Debian's nginx, Go and 20,000 open files",
        tools="nginx hpack h2spec",
        paths=("tests/suites/nginx/", f"{CRATES}ingress/", "orchestrator/docs/nginx.md"),
        minutes=3,
    ),
    Suite(
        "overload",
        "within 512 MB, the API and a visitor are served beside 10,000 stalled requests",
        commands=(f"{NGINX} overload",),
        needs="root, Debian's nginx and 20,000 open files",
        tools="nginx hpack",
        paths=("tests/suites/nginx/", f"{CRATES}ingress/"),
        minutes=8,
    ),
    Suite(
        "pushed-images",
        "the OCI conformance suite, skopeo, crane, Podman and BuildKit push; teams; a lost master",
        commands=('python3 -B tests/suites/pushed-images --binaries "$BINARIES"',),
        needs="root, Go, skopeo, Podman and runc",
        tools="oci-conformance crane buildkitd",
        packages="podman runc",
        paths=(
            "tests/suites/pushed-images",
            f"{CRATES}image",
            f"{CRATES}registry/src/pushed_images.rs",
        ),
        minutes=9,
    ),
    Suite(
        "device-plugin",
        "Kubernetes' sample device plugin, from its published manifest",
        commands=('python3 -B tests/suites/device-plugin --binaries "$BINARIES"',),
        needs="root, Go and apt",
        paths=(
            "tests/suites/device-plugin",
            *(f"{CRATES}kubelet/src/{name}" for name in ("devices/", "runtime/builtin/devices")),
        ),
        minutes=6,
    ),
    Suite(
        "tools",
        "the benchmark `load`, the comparison `apidiff`, and doctests",
        own="binary(=store-e2e) & test(/^load::/)",
        commands=(
            "python3 -B tests/suites/apidiff/test_run.py",
            "cargo test --quiet --doc $CARGO_OPTIONS",
        ),
        tools="go-load",
        paths=(
            "tests/src/load/",
            "tests/src/api_load/",
            "tests/suites/apidiff/",
            "store/src/lib.rs",
        ),
        minutes=1,
    ),
    Suite(
        "arm64",
        "the workspace compiles for ARM64",
        commands=("tests/suites/arm64",),
        needs="Rust's standard library and a C compiler for ARM64",
        packages="gcc-aarch64-linux-gnu libc6-dev-arm64-cross",
        paths=(
            "Cargo.lock",
            *(f"{CRATES}{name}/" for name in ("shim", "rootfs", "kubelet", "pod-network")),
        ),
        minutes=3.5,
    ),
)

# These boot a machine in QEMU.
QEMU = "root, x86-64 and Debian's kernel"
EMULATED = (
    Suite(
        "cgroup2",
        "the node on cgroup v2",
        commands=("tests/suites/cgroup2 shim:: devices:: statuses_say nested_cgroup",),
        needs=QEMU,
        packages="qemu-system-x86 cpio",
    ),
    Suite(
        "debian",
        "the packages on a real Debian",
        commands=('python3 -B tests/suites/debian --binaries "$BINARIES" run',),
        needs=QEMU,
        packages="qemu-system-x86 mmdebstrap openssh-client debian-archive-keyring binutils",
    ),
    Suite(
        "runtimediff-cgroup2",
        "the comparison with containerd and runc, on cgroup v2 and with AppArmor",
        commands=(f"{RUNTIMEDIFF} --emulated",),
        needs=QEMU,
        packages="qemu-system-x86 mmdebstrap openssh-client debian-archive-keyring",
    ),
)

DEFAULT = Suite(
    "default",
    "every component, with real processes, containers, kubectl and etcdctl",
    own="not ({})".format(" | ".join(f"({suite.own})" for suite in ALL)),
    commands=("python3 -B -m unittest discover --quiet --start-directory tests/runner",),
    tools="kubectl kubectl-1.29 helm-4 etcd-3.4 etcd-3.7 docker-registry "
    "prometheus weed csi-driver dashboard",
    packages="busybox-static ca-certificates chromium containernetworking-plugins curl dpkg "
    "e2fsprogs faketime fonts-inter gcc git iproute2 iptables jsonnet make nftables openssl "
    "skopeo systemd util-linux",
)
# What the default sets in place of a suite's `environment`.
SHORT = {"BACKUP_RESTORES": "5", "DIFFERENTIAL_SESSIONS": "5", "FUZZ_SECONDS": "20"}
