"""Bitnami's PostgreSQL keeps a row through a restart of the cluster and the deletion of its pod."""

import shlex

from images import PATH

from addons.runner.build import FILES, Build
from addons.runner.shell import Shell


def build(build: Build) -> None:
    build.rendered("postgresql")
    layers = (build.debian("postgresql"), build.user("postgres", 1001))
    start = build.file(FILES / "postgresql.sh", "start")
    path = PATH.replace("=", "=/usr/lib/postgresql/15/bin:")
    build.image("bitnami/postgresql", *layers, start, Cmd=["/start"], Env=[path], User="1001")


def job(shell: Shell) -> None:
    shell.helm("postgresql", "db")
    password = shlex.quote(shell.secret("postgresql", "postgres-password"))
    psql = f"kubectl exec postgresql-0 -- env PGPASSWORD={password} psql -h postgresql -U postgres"
    create = "create table kept as select pg_postmaster_start_time() as started"
    shell.until(f"{psql} -c '{create}'", "SELECT 1")

    # Finds the row only in a server that has started since.
    query = f"{psql} -c 'select from kept where started < pg_postmaster_start_time()'"
    for machine in reversed(shell.machines):
        machine.stop()
        shell.run(f"on {machine.name} orchestrator down")
    shell.restart()
    shell.node.up()
    shell.until(query, "1 row")
    shell.run("kubectl delete pod postgresql-0")
    shell.until(query, "1 row")
