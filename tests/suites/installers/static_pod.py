"""The static pod that kubeadm writes for etcd, with our image, under kube-apiserver.

Our node runs the pod. kube-apiserver runs as a process, with the command of kubeadm's manifest.
"""

import http.client
import json
import re
import subprocess
from pathlib import Path

from cluster import NODE_ADDRESS, Cluster, end
from kubeapi import DEFAULT, Api, ApiError, manifest, until

# Our own control plane leaves its ports to kubeadm's.
UP_FLAGS = ("--api-port=7443", "--store-listen=https://127.0.0.1:7379")
SYSTEM_PODS = "/api/v1/namespaces/kube-system/pods"
CONFIG_MAPS = f"{DEFAULT}/configmaps"
PHASES = ("certs all", "kubeconfig super-admin", "etcd local", "control-plane apiserver")


def run_kubeadm(kubeadm: Path, root: Path, home: Path) -> None:
    """kubeadm's output folder is fixed, so it runs chrooted to `root`. Its keys move to `home`."""
    version = subprocess.check_output([kubeadm, "version", "-o", "short"], text=True).strip()
    init = {
        "kind": "InitConfiguration",
        "localAPIEndpoint": {"advertiseAddress": NODE_ADDRESS},
        "nodeRegistration": {"name": "master", "criSocket": "unix:///unused.sock"},
    }
    cluster = {
        "kind": "ClusterConfiguration",
        "kubernetesVersion": version,
        "certificatesDir": f"{home}/pki",
        "etcd": {"local": {"dataDir": f"{home}/etcd"}},
    }
    parts = (json.dumps({"apiVersion": "kubeadm.k8s.io/v1beta4", **x}) for x in (init, cluster))
    root.mkdir()
    (root / "config.yaml").write_text("\n---\n".join(parts))

    for phase in PHASES:
        words = ["init", "phase", *phase.split(), f"--rootfs={root}", "--config=/config.yaml"]
        subprocess.run([str(kubeadm), *words], check=True, stdout=subprocess.DEVNULL)
    (root / home.relative_to("/") / "pki").rename(home / "pki")


def start_pod(node: Api, path: Path, text: str) -> None:
    def is_ready() -> bool:
        pods = node.get(f"{SYSTEM_PODS}?labelSelector=component=etcd")["items"]
        return any(
            one["ready"] for pod in pods for one in pod["status"].get("containerStatuses", [])
        )

    path.parent.mkdir(exist_ok=True)
    path.write_text(text)
    until("the pod passes kubeadm's probes", is_ready)


def answers(api: Api, path: str) -> bool:
    try:
        return bool(api.send("GET", path))
    except ApiError, OSError, http.client.HTTPException:
        return False


def write_and_watch(api: Api, name: str) -> None:
    until("kube-apiserver is ready", lambda: answers(api, "/readyz") and answers(api, DEFAULT), 180)
    version = api.get(CONFIG_MAPS)["metadata"]["resourceVersion"]
    with api.open("GET", f"{CONFIG_MAPS}?watch=1&resourceVersion={version}") as events:
        api.send("POST", CONFIG_MAPS, manifest("ConfigMap", name))
        event = json.loads(events.readline())
    assert event["object"]["metadata"].get("name") == name, event


def check(cluster: Cluster, node: Api, peer: Path, etcd_tag: str) -> None:
    home = Path(cluster.home)
    run_kubeadm(peer / "kubeadm", home / "root", home)
    written = home / "root/etc/kubernetes"

    print("kubeadm's pod starts with another image name", flush=True)
    original = (written / "manifests/etcd.yaml").read_text()
    pod, changes = re.subn(r"image: \S+", f"image: store/etcd:{etcd_tag}", original)
    assert changes == 1, original
    path = home / "data/pod-manifests/etcd.yaml"
    start_pod(node, path, pod)

    print("kube-apiserver writes and watches", flush=True)
    flags = re.findall(r"- (--\S+)", (written / "manifests/kube-apiserver.yaml").read_text())
    log = cluster.log.with_name("kube-apiserver.log")
    server = cluster.start(log, peer / "kube-apiserver", *flags)
    try:
        api = Api(written / "super-admin.conf")
        write_and_watch(api, "before")

        print("the pod is replaced, as in an upgrade", flush=True)
        path.unlink()
        until("the pod is gone", lambda: not node.get(SYSTEM_PODS)["items"])
        until("kube-apiserver misses it", lambda: not answers(api, "/readyz/etcd"))
        start_pod(node, path, pod)
        write_and_watch(api, "after")
        assert answers(api, f"{CONFIG_MAPS}/before"), "an object is lost"
    finally:
        end(server)
