"""One real node, ours or Kubernetes' kubelet with containerd, that has joined a master of ours."""

import contextlib
import json
import os
import re
import secrets
import shutil
import signal
import subprocess
import time
from collections.abc import Callable
from pathlib import Path

from cluster import TARGET, end, started_many
from containerd import Containerd, pack_program
from kubeapi import PODS, Json, entered, make_kubeconfig, manifest, until

NAME = "worker"
MASTER = "master-1"
NODES = "/api/v1/nodes"
OWN_NODE = f"{NODES}?fieldSelector=metadata.name={NAME}"
CSRS = "/apis/certificates.k8s.io/v1/certificatesigningrequests"
IMAGE = "images.test/busybox:1"
PODS_MAX = 250
LOGS = TARGET / "bench-node"
CGROUPS = Path("/sys/fs/cgroup")
# Shims leave their parent, cgroup and namespaces. So the node's processes are marked by this value
# of RLIMIT_LOCKS, which they inherit and Linux ignores.
MARK = 10**9 + os.getpid()

# Keeps upstream's kubelet off the host's files and its machine-wide sysctls, `kernel.panic` among
# them. cAdvisor looks for containerd, whose socket is $0, at the usual path.
ISOLATE = """
mount -t tmpfs none /run
mount -t tmpfs none /var/lib
mkdir /run/containerd
ln -s "$0" /run/containerd/containerd.sock
for name in vm/{overcommit_memory,panic_on_oom} kernel/{panic{,_on_oops},keys/root_max{keys,bytes}}
do
  cat /proc/sys/$name >/run/${name##*/}
  mount --bind /run/${name##*/} /proc/sys/$name
done
"""
KUBELET = {
    "apiVersion": "kubelet.config.k8s.io/v1beta1",
    "kind": "KubeletConfiguration",
    "clusterDNS": ["10.96.0.10"],
    "clusterDomain": "cluster.local",
    "evictionHard": {"memory.available": "100Mi"},
    "failCgroupV1": False,
    "failSwapOn": False,
    "imageGCHighThresholdPercent": 100,
    "kubeAPIBurst": 100_000,
    "kubeAPIQPS": 100_000,
    "makeIPTablesUtilChains": False,
    "maxPods": PODS_MAX,
    "resolvConf": "",
    "rotateCertificates": True,
    "serverTLSBootstrap": True,
}
RBAC = "rbac.authorization.k8s.io"
GROUP_BY_ROLE = {
    "system:node-bootstrapper": "system:bootstrappers",
    "system:certificates.k8s.io:certificatesigningrequests:nodeclient": "system:bootstrappers",
    "system:certificates.k8s.io:certificatesigningrequests:selfnodeclient": "system:nodes",
}


class Worker:
    """A master that has started with `flags`, and an empty machine for the node."""

    def __init__(self, master: Path, undo: contextlib.ExitStack, *flags: str) -> None:
        LOGS.mkdir(parents=True, exist_ok=True)
        self.undo = undo
        self.cluster = undo.enter_context(started_many(master, LOGS / "up.log", 1, 0, *flags))
        self.api = undo.enter_context(entered(self.cluster))
        self.home = Path(self.cluster.home)
        self.image = pack_program(Path("/bin/busybox"), IMAGE, self.home / "busybox.tar")
        add = [*self.cluster.enter, str(master), "machine", "add", NAME, self.cluster.data]
        self.address = subprocess.check_output(add, text=True).strip()
        self.enter = [str(master), "machine", "exec", NAME, self.cluster.data, "--"]
        self.enter += ["prlimit", f"--locks={MARK}", "--"]

    def start(self, program: Path, *words: str) -> None:
        self.log = LOGS / f"{program.name}.log"
        self.process = self.cluster.start(self.log, *self.enter, program, *words)
        self.undo.callback(end, self.process)

    def wait_for(self, what: str, path: str, matches: Callable[[Json], object]) -> Json:
        """The first matching object of a list. Fails at once if the node ends."""

        def find() -> Json | None:
            if self.process.poll() is not None:
                raise RuntimeError(f"the node has ended: see {self.log}")
            return next(filter(matches, self.api.get(path)["items"]), None)

        return until(f"{what}: see {self.log}", find)

    def wait_until_ready(self) -> None:
        self.wait_for("Ready", OWN_NODE, lambda n: is_ready(n) and not n["spec"].get("taints"))

    def delete_pods(self) -> None:
        self.api.send("DELETE", PODS)
        until("the end of the pods", lambda: not self.api.get(PODS)["items"], 300)


class Ours(Worker):
    def __init__(self, master: Path, undo: contextlib.ExitStack, binary: Path, *flags: str) -> None:
        super().__init__(master, undo, *flags)
        self.cluster.import_images(self.image)
        token = self.home / "token"
        printed = subprocess.check_output([master, "token", "create", self.cluster.data])
        token.write_bytes(printed.strip())
        # With the master's file, the master would bear a part of the node's PSS.
        copy = self.home / "orchestrator"
        shutil.copy(binary, copy)
        join = f"--join=https://{self.api.server}", f"--token-file={token}"
        self.start(copy, "up", *join, f"--max-pods={PODS_MAX}")
        self.wait_until_ready()


class Upstream(Worker):
    """Joins by the steps of "Kubernetes' kubelet" in orchestrator/docs/reference/runtimes.md."""

    def __init__(self, master: Path, undo: contextlib.ExitStack, kubelet: Path) -> None:
        super().__init__(master, undo)
        cgroup = self.make_cgroup()
        undo.callback(until, "the end of the node's processes", lambda: not kill_marked())
        # The machines' gateway routes the pods' ranges too, which would hide a missing route.
        self.cluster.run(*self.enter, "ip", "route", "del", "default")
        runtime = self.start_containerd()
        authority = f"{self.home}/data/machines/{MASTER}/data/pki/ca.crt"
        config = KUBELET | {
            "authentication": {"x509": {"clientCAFile": authority}},
            "cgroupRoot": f"/{cgroup}",
            "containerRuntimeEndpoint": f"unix://{runtime.socket}",
            "volumePluginDir": f"{self.home}/volume-plugins",
        }
        (self.home / "config").write_text(json.dumps(config))
        server = {"server": f"https://{self.api.server}", "certificate-authority": authority}
        bootstrap = make_kubeconfig(server, {"token": self.make_token()})
        (self.home / "bootstrap").write_text(json.dumps(bootstrap))
        self.start(
            kubelet,
            f"--config={self.home}/config",
            f"--bootstrap-kubeconfig={self.home}/bootstrap",
            f"--kubeconfig={self.home}/kubelet.conf",
            f"--root-dir={self.home}/kubelet",
            # Without it, each update of the status asks DNS for the node's name.
            f"--node-ip={self.address}",
        )
        self.approve_serving_certificate()
        self.configure_cni(runtime)
        self.add_route_to_master()
        self.wait_until_ready()

    def make_cgroup(self) -> str:
        """Below the default root, the kubelet would kill the pods of any other."""
        name = f"bench-node-{os.getpid()}"
        tops = {file.parent.resolve() for file in CGROUPS.glob("*/cgroup.procs")}
        if (CGROUPS / "cgroup.controllers").exists():
            tops = {CGROUPS}
            for controller in (CGROUPS / "cgroup.controllers").read_text().split():
                (CGROUPS / "cgroup.subtree_control").write_text(f"+{controller}")
        for top in tops:
            (top / name).mkdir()
            self.undo.callback(remove_cgroup, top / name)
        return name

    def start_containerd(self) -> Containerd:
        runtime = Containerd(self.home / "containerd", LOGS / "containerd.log", self.enter)
        self.cluster.run(*self.enter, "bash", "-ec", ISOLATE, runtime.socket)
        for plugin in ("bridge", "host-local"):
            (runtime.folder / "bin" / plugin).symlink_to(f"/usr/lib/cni/{plugin}")
        (runtime.folder / "net.d").mkdir()
        self.undo.callback(runtime.stop)
        runtime.start()
        runtime.import_images(self.image)
        return runtime

    def make_token(self) -> str:
        name, secret = secrets.token_hex(3), secrets.token_hex(8)
        data = {"token-id": name, "token-secret": secret, "usage-bootstrap-authentication": "true"}
        data["expiration"] = time.strftime("%FT%TZ", time.gmtime(time.time() + 86400))
        token = manifest("Secret", f"bootstrap-token-{name}", stringData=data)
        token["type"] = "bootstrap.kubernetes.io/token"
        self.api.send("POST", "/api/v1/namespaces/kube-system/secrets", token)
        for role, group in GROUP_BY_ROLE.items():
            binding = manifest("ClusterRoleBinding", f"bench:{role}", f"{RBAC}/v1")
            binding["roleRef"] = {"apiGroup": RBAC, "kind": "ClusterRole", "name": role}
            binding["subjects"] = [{"kind": "Group", "name": group}]
            self.api.send("POST", f"/apis/{RBAC}/v1/clusterrolebindings", binding)
        return f"{name}.{secret}"

    def approve_serving_certificate(self) -> None:
        serving = f"{CSRS}?fieldSelector=spec.signerName=kubernetes.io/kubelet-serving"
        user = f"system:node:{NAME}"
        request = self.wait_for("a CSR", serving, lambda csr: csr["spec"]["username"] == user)
        request["status"] = {"conditions": [{"type": "Approved", "status": "True"}]}
        self.api.send("PUT", f"{CSRS}/{request['metadata']['name']}/approval", request)
        self.wait_for("a certificate", serving, lambda csr: csr["status"].get("certificate"))

    def configure_cni(self, runtime: Containerd) -> None:
        node = self.wait_for("a podCIDR", OWN_NODE, lambda node: node["spec"].get("podCIDR"))
        ipam = {"type": "host-local", "subnet": node["spec"]["podCIDR"]}
        bridge = {"type": "bridge", "isDefaultGateway": True, "ipam": ipam}
        network = {"cniVersion": "0.4.0", "name": "pods", "plugins": [bridge]}
        (runtime.folder / "net.d/pods.conflist").write_text(json.dumps(network))

    def add_route_to_master(self) -> None:
        node = self.api.get(f"{NODES}/{MASTER}")
        addresses = {one["type"]: one["address"] for one in node["status"]["addresses"]}
        route = node["spec"]["podCIDR"], "via", addresses["InternalIP"]
        self.cluster.run(*self.enter, "ip", "route", "add", *route)


def is_ready(pod_or_node: Json) -> bool:
    conditions = pod_or_node["status"].get("conditions") or []
    return any((one["type"], one["status"]) == ("Ready", "True") for one in conditions)


def marked() -> dict[Path, bytes]:
    """The folder in /proc and the command line of each live process of the node and its pods."""
    found = {}
    for process in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            is_marked = re.search(rf"file locks +{MARK} ", (process / "limits").read_text())
            if is_marked and (command := (process / "cmdline").read_bytes()):
                found[process] = command
    return found


def kill_marked() -> int:
    processes = marked()
    for process in processes:
        with contextlib.suppress(ProcessLookupError):
            os.kill(int(process.name), signal.SIGKILL)
    return len(processes)


def remove_cgroup(top: Path) -> None:
    def attempt() -> bool:
        for folder, _, _ in os.walk(top, topdown=False):
            # It is busy until the last process has exited.
            with contextlib.suppress(OSError):
                Path(folder).rmdir()
        return not top.exists()

    until(f"the removal of {top}", attempt)
