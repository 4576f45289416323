"""A node has what the sources and charts of Calico, Cilium and Longhorn assume of it."""

from addons.runner import workloads
from addons.runner.build import Build
from addons.runner.machines import Failed
from addons.runner.shell import Shell

# The union of their node agents.
AGENT = """
apiVersion: v1
kind: Pod
metadata: {name: agent}
spec:
  nodeName: NODE
  hostNetwork: true
  terminationGracePeriodSeconds: 1
  containers:
    - name: main
      image: busybox:1
      command: [sleep, infinity]
      securityContext: {privileged: true}
      volumeMounts:
        - {name: proc, mountPath: /host/proc}
        - {name: dev, mountPath: /host/dev}
        - {name: sysctl, mountPath: /host/sysctl}
        - {name: lock, mountPath: /run/xtables.lock}
        - {name: cni, mountPath: /host/opt/cni/bin}
        - {name: netns, mountPath: /var/run/netns, mountPropagation: HostToContainer}
        - {name: bpf, mountPath: /sys/fs/bpf, mountPropagation: Bidirectional}
        - {name: kubelet, mountPath: /var/lib/kubelet, mountPropagation: Bidirectional}
        - {name: longhorn, mountPath: /var/lib/longhorn, mountPropagation: Bidirectional}
  volumes:
    - {name: proc, hostPath: {path: /proc, type: Directory}}
    - {name: dev, hostPath: {path: /dev}}
    - {name: sysctl, hostPath: {path: /proc/sys/net, type: Directory}}
    - {name: lock, hostPath: {path: /run/xtables.lock, type: FileOrCreate}}
    - {name: cni, hostPath: {path: /opt/cni/bin, type: DirectoryOrCreate}}
    - {name: netns, hostPath: {path: /var/run/netns, type: DirectoryOrCreate}}
    - {name: bpf, hostPath: {path: /sys/fs/bpf, type: DirectoryOrCreate}}
    - {name: kubelet, hostPath: {path: /var/lib/kubelet, type: Directory}}
    - {name: longhorn, hostPath: {path: /var/lib/longhorn}}
"""
# Each is a script in the agent. `node` runs a command in the node's mount namespace. POD is the
# UID of a pod that has started after the agent, and ADDRESS its address.
PRELUDE = 'node() { nsenter -m/host/proc/1/ns/mnt "$@"; }\n'
ASSUMPTIONS = {
    "Longhorn mounts a volume from the node's namespace": """
        target=/var/lib/kubelet/plugins/kubernetes.io/csi/driver.longhorn.io/1/globalmount
        mkdir -p $target; node mount -t tmpfs share $target
        grep "^share $target " /proc/mounts; umount $target""",
    "Longhorn finds the folders of pods and plugins": """
        node test -d /var/lib/kubelet/pods/POD -a -d /var/lib/kubelet/plugins_registry""",
    "Longhorn's mounts reach the node": """
        mkdir /var/lib/longhorn/disk; mount -t tmpfs disk /var/lib/longhorn/disk
        node mountpoint /var/lib/longhorn/disk; umount /var/lib/longhorn/disk""",
    "Calico and Cilium mount the BPF file system for the node": """
        mount -t bpf bpf /sys/fs/bpf; grep " /sys/fs/bpf bpf " /host/proc/1/mounts
        umount /sys/fs/bpf""",
    "Calico and Cilium set the node's sysctls": """
        echo 0 >/host/sysctl/ipv4/conf/all/rp_filter; test -f /run/xtables.lock""",
    "Cilium runs its helpers on the node": """
        cp /bin/busybox /host/opt/cni/bin/true; node /opt/cni/bin/true""",
    "Cilium finds a pod's cgroup": """
        node find /sys/fs/cgroup -path '*/kubepods/besteffort/podPOD' | grep .""",
    "Cilium and Istio enter a pod's network namespace": """
        for one in /var/run/netns/*; do nsenter -n$one ip address; done | grep 'inet ADDRESS/'""",
}


def build(build: Build) -> None:
    build.busybox()


def job(shell: Shell) -> None:
    broken = []
    for node in ("m1", "m2"):
        shell.apply(AGENT.replace("NODE", node))
        shell.wait("pod/agent")
        workloads.start(shell, "app", node)
        uid = shell.field("pod/app", ".metadata.uid")
        address = shell.field("pod/app", ".status.podIP")
        for assumption, script in ASSUMPTIONS.items():
            filled = PRELUDE + script.replace("POD", uid).replace("ADDRESS", address)
            if shell.attempt("kubectl exec -i agent -- bash -ex", filled).returncode != 0:
                broken.append(f"{assumption} ({node})")
        shell.run(f"kubectl delete pods agent app {shell.timeout}")
    if broken:
        raise Failed(f"it does not hold that {'; '.join(broken)}")
