"""Bitnami's Redis keeps a key through the deletion of its master, and replicates it."""

import shlex

from addons.runner.build import Build
from addons.runner.shell import Shell


def build(build: Build) -> None:
    build.rendered("redis")
    layers = (build.debian("redis-server"), build.user("redis", 1001))
    build.image("bitnami/redis", *layers, User="1001")


def job(shell: Shell) -> None:
    shell.helm("redis", "cache")
    cli = f"redis-cli --no-auth-warning -a {shlex.quote(shell.secret('redis', 'redis-password'))}"
    shell.until(f"kubectl exec redis-replicas-0 -- {cli} -h redis-master set key before", "OK")
    shell.run("kubectl delete pod redis-master-0")
    shell.until(f"kubectl exec redis-master-0 -- {cli} append key ,after", "12")
    for nth in range(3):
        shell.until(f"kubectl exec redis-replicas-{nth} -- {cli} get key", "before,after")
