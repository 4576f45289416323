"""Tekton runs a pipeline of two tasks, which share a result and a workspace."""

import re

from images import write_files

from addons.runner.build import Build, replaced
from addons.runner.shell import Shell

MODULE = "github.com/tektoncd/pipeline"
PROGRAMS = "controller webhook events entrypoint nop workingdirinit sidecarlogresults"
# Its source is older than the OpenTelemetry that the other add-ons need, and panics at its schema.
PATCHES = {"knative.dev/pkg observability/resource/default.go": [("semconv.SchemaURL,", '"",')]}
PIPELINE = """
apiVersion: tekton.dev/v1
kind: PipelineRun
metadata: {name: sum}
spec:
  workspaces:
    - name: work
      volumeClaimTemplate:
        spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
  pipelineSpec:
    workspaces: [{name: work}]
    results: [{name: sum, value: $(tasks.second.results.sum)}]
    tasks:
      - name: first
        workspaces: [{name: work}]
        taskSpec:
          results: [{name: half}]
          steps:
            - {image: "busybox:1", script: "printf 21 >$(workspaces.work.path)/half"}
            - {image: "busybox:1", script: "cp $(workspaces.work.path)/half $(results.half.path)"}
      - name: second
        workspaces: [{name: work}]
        params: [{name: half, value: $(tasks.first.results.half)}]
        taskSpec:
          results: [{name: sum}]
          steps:
            - image: busybox:1
              script: |
                half=`cat $(workspaces.work.path)/half`
                printf $((half + $(params.half))) >$(results.sum.path)
"""


def build(build: Build) -> None:
    # Its release is these files, with the names of the images that `ko` has built.
    files = sorted((build.source(MODULE) / "config").rglob("*.yaml"))
    text = "\n---\n".join(file.read_text() for file in files)
    text = replaced(text, f"ko://{MODULE}/cmd/", "ghcr.io/tektoncd/")
    text = re.sub(r"(cgr.dev/chainguard/busybox)@sha256:\w+", r"\1:1", text)
    write_files(build.out, {"tekton.yaml": text})
    for name in PROGRAMS.split():
        program = build.program(f"{MODULE}/cmd/{name}", PATCHES)
        build.distroless(f"tektoncd/{name}", program, f"ko-app/{name}", 65532)
    resolvers = build.file(build.program(f"{MODULE}/cmd/resolvers", PATCHES), "ko-app/resolvers")
    tini = build.files({}, {"sbin/tini": "/usr/bin/tini"})
    build.image("tektoncd/resolvers", build.debian("git tini"), tini, resolvers, User="65532")
    build.image("chainguard/busybox", build.debian(), User="65532")
    build.busybox()


def job(shell: Shell) -> None:
    shell.install("-f tekton.yaml", "tekton-pipelines")
    shell.use("default")
    shell.apply(PIPELINE)
    shell.wait("pipelinerun/sum", "Succeeded")
    shell.until_field("pipelinerun/sum", ".status.results[0].value", "42")
    shell.run(f"kubectl delete pipelinerun sum --cascade=foreground {shell.timeout}")
