"""CloudNativePG replicates a database of a pushed image over both nodes, and fails over."""

from images import PATH, run

from addons.runner.build import Build
from addons.runner.shell import Shell

MODULE = "github.com/cloudnative-pg/cloudnative-pg"
CLUSTER = """
apiVersion: postgresql.cnpg.io/v1
kind: Cluster
metadata: {name: db}
spec:
  instances: 2
  imageName: my-postgres:15
  storage: {size: 1Gi}
  smartShutdownTimeout: 5
  affinity: {podAntiAffinityType: required, topologyKey: kubernetes.io/hostname}
"""


def build(build: Build) -> None:
    build.keep("cnpg.yaml", build.source(MODULE) / "releases/cnpg-1.30.2.yaml")
    program = f"operator/manager_{run('dpkg', '--print-architecture').strip()}"
    layers = (build.go(f"{MODULE}/cmd/manager", program), build.files({}, {"manager": program}))
    build.image("cloudnative-pg/cloudnative-pg", *layers, User="65532:65532")

    path = PATH.replace("=", "=/usr/lib/postgresql/15/bin:")
    layers = (build.debian("postgresql"), build.user("postgres", 26))
    build.image("my-postgres", *layers, Env=[path], User="26")
    build.export("my-postgres", "postgres")


def job(shell: Shell) -> None:
    shell.install("-f cnpg.yaml", "cnpg-system")
    shell.use("default")
    shell.run("orchestrator image push my-postgres:15 --from=postgres")
    shell.apply(CLUSTER)
    shell.until_field("cluster/db", ".status.phase", "Cluster in healthy state")
    shell.until_field("pod/db-2", ".spec.containers[0].image", "my-postgres:15")
    replica = shell.field("pod/db-2", ".metadata.uid")

    psql = "-c postgres -- psql -Atc"
    shell.run(f"kubectl exec db-1 {psql} 'create table kept as select 42'")
    shell.until(f"kubectl exec db-2 {psql} 'select * from kept'", "42")
    shell.run(f"kubectl delete pod db-1 {shell.timeout}")
    shell.until(f"kubectl exec db-2 {psql} 'insert into kept values (43)'", "INSERT")
    shell.until(f"kubectl exec db-1 {psql} 'select * from kept'", "43")
    shell.until_field("cluster/db", ".status.phase", "Cluster in healthy state")
    # The operator has never replaced this pod.
    shell.until_field("pod/db-2", ".metadata.uid", replica)
    shell.removals.append(f"kubectl delete cluster db {shell.timeout}")
