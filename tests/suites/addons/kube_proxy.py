"""Kubernetes' kube-proxy takes the place of the built-in proxy for Services."""

from images import write_files

from addons.runner import workloads
from addons.runner.build import Build
from addons.runner.shell import CURL, Shell

FLAGS = ["--disable=kube-proxy"]
# Kubernetes publishes no manifest. This one has the rights and mounts that kubeadm gives it.
MANIFEST = """
apiVersion: v1
kind: ServiceAccount
metadata: {name: kube-proxy, namespace: kube-system}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: "kubeadm:node-proxier"}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: "system:node-proxier"}
subjects: [{kind: ServiceAccount, name: kube-proxy, namespace: kube-system}]
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: kube-proxy, namespace: kube-system}
spec:
  selector: {matchLabels: {k8s-app: kube-proxy}}
  template:
    metadata: {labels: {k8s-app: kube-proxy}}
    spec:
      serviceAccountName: kube-proxy
      hostNetwork: true
      containers:
        - name: kube-proxy
          image: registry.k8s.io/kube-proxy:v1.34.3
          # The size of the table of connections is the host's, which the machines share.
          command: [kube-proxy, --proxy-mode=nftables, --conntrack-max-per-core=0]
          env:
            - {name: KUBERNETES_SERVICE_HOST, value: 198.51.100.1}
            - {name: KUBERNETES_SERVICE_PORT, value: "6443"}
          securityContext: {privileged: true}
"""


def build(build: Build) -> None:
    write_files(build.out, {"kube-proxy.yaml": MANIFEST})
    program = build.conda("kubernetes-node=1.34.3", "kube-proxy", "usr/local/bin/kube-proxy")
    build.image("kube-proxy", build.debian("nftables"), program)
    build.busybox()


def job(shell: Shell) -> None:
    workloads.start(shell, "client", "m1")
    workloads.serve(shell, "web", "m2", "NodePort")
    get = "kubectl exec client -- timeout 3 wget -qO-"
    shell.until(f"{get} {shell.field('pod/web', '.status.podIP')}:8080", "web")
    shell.refused(f"{get} {shell.field('service/web', '.spec.clusterIP')}", "wget: |exit code 124")

    shell.install("-f kube-proxy.yaml", "kube-system")
    shell.use("default")
    shell.until(f"{get} web", "web")
    port = shell.field("service/web", ".spec.ports[0].nodePort")
    for machine in shell.machines:
        shell.until(f"{CURL} http://{machine.address}:{port}", "web")
