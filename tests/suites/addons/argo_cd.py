"""Argo CD syncs an application from Git, and restores a Deployment that was deleted."""

from images import PATH, write_files

from addons.runner import workloads
from addons.runner.build import Build, replaced
from addons.runner.shell import Shell

VERSION = "3.4.3"
PARTS = "server repo-server application-controller applicationset-controller notifications"
APPLICATION = f"""
apiVersion: argoproj.io/v1alpha1
kind: Application
metadata: {{name: web, finalizers: [resources-finalizer.argocd.argoproj.io]}}
spec:
  project: default
  source: {{repoURL: "{workloads.GIT_URL}", path: .}}
  destination: {{server: "https://kubernetes.default.svc", namespace: default}}
  syncPolicy: {{automated: {{selfHeal: true}}}}
"""


def build(build: Build) -> None:
    source = build.source(f"github.com/argoproj/argo-cd/v3@v{VERSION}")
    # Dex has no current Go module and no package.
    dex = "name: argocd-dex-server\nspec:\n"
    text = (source / "manifests/install.yaml").read_text()
    text = replaced(text, f"{dex}  selector:", f"{dex}  replicas: 0\n  selector:")
    write_files(build.out, {"argo-cd.yaml": text})

    scripts = {
        f"usr/local/bin/{one.name}": one.read_text() for one in source.glob("hack/*-wrapper.sh")
    }
    links = {f"usr/local/bin/argocd-{name}": "argocd" for name in PARTS.split()}
    build.image(
        "argoproj/argocd",
        build.debian("git gpg gpg-agent tini"),
        build.user("argocd", 999),
        build.conda(f"argocd-cli={VERSION}", "argocd", "usr/local/bin/argocd"),
        build.files(scripts, links),
        Entrypoint=["tini", "--"],
        User="999",
        WorkingDir="/home/argocd",
        Env=[PATH, "USER=argocd"],
    )
    build.image("docker/library/redis", build.debian("redis-server"), Entrypoint=["redis-server"])
    workloads.build_git(build)


def job(shell: Shell) -> None:
    workloads.start_git(shell)
    workloads.commit(shell, {"web.yaml": workloads.deployment(2)})
    shell.use("argocd")
    shell.install("-n argocd -f argo-cd.yaml", "argocd")
    shell.apply(APPLICATION)
    shell.removals.append(f"kubectl delete -n argocd application web {shell.timeout}")
    shell.until("kubectl get application web", "Synced +Healthy")
    shell.run("kubectl delete -n default deployment web --cascade=foreground")
    shell.until("kubectl get -n default deployment web", "2/2")
