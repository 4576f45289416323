"""CNI's reference plugins `tuning` and `bandwidth` join the built-in network as a chain."""

from images import write_files

from addons.runner import workloads
from addons.runner.build import Build
from addons.runner.shell import Shell

# Does what the installers of Istio and Linkerd do: it waits for the node's list, and appends.
INSTALLER = """
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: installer}
spec:
  selector: {matchLabels: {app: installer}}
  template:
    metadata: {labels: {app: installer}}
    spec:
      containers:
        - name: main
          image: cni-plugins:1
          readinessProbe: {exec: {command: [test, -e, /tmp/done]}, periodSeconds: 2}
          volumeMounts: [{name: bin, mountPath: /host/bin}, {name: conf, mountPath: /host/conf}]
          command:
            - sh
            - -ec
            - |
              cp /usr/lib/cni/tuning /usr/lib/cni/bandwidth /host/bin
              until list=$(ls /host/conf/*.conflist); do sleep 1; done
              plugin='{type: "tuning", sysctl: {"net.core.somaxconn": "777"}}'
              jq ".plugins += [$plugin]" $list >/tmp/new
              cp /tmp/new $list.tmp; mv $list.tmp $list
              touch /tmp/done; exec sleep infinity
      volumes:
        - {name: bin, hostPath: {path: /opt/cni/bin}}
        - {name: conf, hostPath: {path: /etc/cni/net.d}}
"""


def build(build: Build) -> None:
    write_files(build.out, {"installer.yaml": INSTALLER})
    build.image("library/cni-plugins", build.debian("containernetworking-plugins jq"))
    build.busybox()


def job(shell: Shell) -> None:
    shell.install("-f installer.yaml", "default")
    workloads.serve(shell, "web", "m1")
    limit = "--annotations=kubernetes.io/ingress-bandwidth=8M"
    place = """--overrides='{"spec": {"nodeName": "m2"}}'"""
    shell.run(f"kubectl run limited --image=busybox:1 {limit} {place} -- sleep infinity")
    shell.wait("pod/limited")

    for pod in ("web", "limited"):
        shell.expect(f"kubectl exec {pod} -- cat /proc/sys/net/core/somaxconn", "777")
    shell.expect("on m2 tc qdisc", "tbf .* rate 8Mbit")
    shell.until("kubectl exec limited -- timeout 5 wget -qO- web", "web")
