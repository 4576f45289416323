"""Argo Workflows runs two steps, which share a parameter and a claim."""

import shutil

from images import write_files

from addons.runner.build import Build
from addons.runner.shell import Shell

MODULE = "github.com/argoproj/argo-workflows/v4"
# Its source is older than the client-go that the other add-ons need. The job reaches none of this.
PATCHES = {
    f"{MODULE} pkg/apiclient/workflow/workflow.pb.gw.go": [
        ("forward_WorkflowService_WatchEvents_0(ctx,", "_ = resp //")
    ],
    f"{MODULE} server/workflow/store/newer.go": [
        (
            "",
            """package store
            func (*SQLiteStore) Bookmark(string) {}
            func (*SQLiteStore) LastStoreSyncResourceVersion() string { return "" }""",
        )
    ],
    f"{MODULE} workflow/executor/newer.go": [
        (
            "",
            """package executor
            func (g gjsonLabels) Lookup(k string) (string, bool) { return g.Get(k), g.Has(k) }""",
        )
    ],
}
# The server is left out, because its module lacks the built web pages.
KUSTOMIZATION = """
namespace: argo
resources: [manifests/cluster-install, executor.yaml]
replicas: [{name: argo-server, count: 0}]
"""
# The first step finds no file, and so adds its number to nothing.
WORKFLOW = """
apiVersion: argoproj.io/v1alpha1
kind: Workflow
metadata: {name: sum}
spec:
  entrypoint: main
  volumeClaimTemplates:
    - metadata: {name: work}
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
  templates:
    - name: main
      steps:
        - - {name: first, template: add, arguments: {parameters: [{name: more, value: "21"}]}}
        - - name: second
            template: add
            arguments: {parameters: [{name: more, value: "{{steps.first.outputs.parameters.sum}}"}]}
    - name: add
      inputs: {parameters: [{name: more}]}
      outputs: {parameters: [{name: sum, globalName: sum, valueFrom: {path: /work/sum}}]}
      script:
        image: busybox:1
        command: [sh]
        source: echo $(($(cat /work/sum) + {{inputs.parameters.more}})) >/work/sum
        volumeMounts: [{name: work, mountPath: /work}]
"""


def build(build: Build) -> None:
    source = build.source(MODULE)
    write_files(build.out / "argo", {"kustomization.yaml": KUSTOMIZATION})
    build.keep("argo/manifests", source / "manifests")
    shutil.copy(
        source / "manifests/quick-start/base/executor/emissary/executor-role.yaml",
        build.out / "argo/executor.yaml",
    )
    # The module lacks the file for Linux. That for macOS uses the same calls.
    signals = "workflow/executor/osspecific/signal_"
    missing = {f"{MODULE} {signals}linux.go": [("", (source / f"{signals}darwin.go").read_text())]}
    for name, user in (("workflow-controller", "8737"), ("argoexec", "0")):
        program = build.program(f"{MODULE}/cmd/{name}", PATCHES | missing)
        layers = (build.user("argo", 8737), build.file(program, f"bin/{name}"))
        build.image(f"argoproj/{name}", *layers, Entrypoint=[name], User=user)
    build.busybox()


def job(shell: Shell) -> None:
    shell.use("argo")
    shell.install("-k argo", "argo")
    shell.run("kubectl create rolebinding executor --role=executor --serviceaccount=argo:default")
    shell.apply(WORKFLOW)
    shell.until_field("workflow/sum", ".status.phase", "Succeeded")
    shell.until_field("workflow/sum", ".status.outputs.parameters[0].value", "42")
    shell.until("kubectl get pvc -oname", "^$")
