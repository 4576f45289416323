"""Flux applies a Git repository, follows its next commit, and prunes what it has applied."""

from images import write_files

from addons.runner import workloads
from addons.runner.build import Build
from addons.runner.shell import Shell

# `flux install` gives all controllers one namespace, and the rights of cluster-admin.
KUSTOMIZATION = """
namespace: flux-system
resources: [source/crd, source/manager, {name}/crd, {name}/manager, rights.yaml]
"""
RIGHTS = """
apiVersion: v1
kind: Namespace
metadata: {name: flux-system}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: cluster-reconciler}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: cluster-admin}
subjects: [{kind: ServiceAccount, name: default, namespace: flux-system}]
"""
REPOSITORY = f"""
apiVersion: source.toolkit.fluxcd.io/v1
kind: GitRepository
metadata: {{name: app}}
spec: {{url: "{workloads.GIT_URL}", ref: {{branch: main}}, interval: 10s}}
"""
APPLICATION = """
apiVersion: kustomize.toolkit.fluxcd.io/v1
kind: Kustomization
metadata: {name: app}
spec: {sourceRef: {kind: GitRepository, name: app}, interval: 1m, prune: true, wait: true}
"""


def build(build: Build, controller: str = "kustomize") -> None:
    files = {"kustomization.yaml": KUSTOMIZATION.format(name=controller), "rights.yaml": RIGHTS}
    write_files(build.out / "flux", files)
    for name in ("source", controller):
        module = f"github.com/fluxcd/{name}-controller"
        build.keep(f"flux/{name}", build.source(module) / "config")
        build.go_image(f"fluxcd/{name}-controller", module, "controller", 65534)
    workloads.build_git(build)


def install(shell: Shell, files: dict[str, str]) -> None:
    """Also makes the GitRepository `app`, with these files."""
    workloads.start_git(shell)
    workloads.commit(shell, files)
    shell.install("-k flux", "flux-system")
    shell.apply(REPOSITORY)
    shell.removals.append(f"kubectl delete -n flux-system gitrepository app {shell.timeout}")
    shell.wait("gitrepository/app")


def job(shell: Shell) -> None:
    install(shell, {"web.yaml": workloads.deployment(1)})
    shell.apply(APPLICATION)
    shell.wait("kustomization/app")
    workloads.commit(shell, {"web.yaml": workloads.deployment(2)})
    shell.until("kubectl get -n default deployment web", "2/2")
    shell.run(f"kubectl delete kustomization app {shell.timeout}")
    shell.until("kubectl get -n default deployments -oname", "^$")
