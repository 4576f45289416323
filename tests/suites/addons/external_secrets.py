"""External Secrets copies a secret from a store, follows its change, and removes the copy."""

import shutil

from images import write_files

from addons.runner.build import Build
from addons.runner.shell import Shell

MODULE = "github.com/external-secrets/external-secrets@v0.16.2"
# The store is the namespace `vault`, which is read with a token of the account `default`.
SECRETS = """
apiVersion: external-secrets.io/v1
kind: SecretStore
metadata: {name: vault}
spec:
  provider:
    kubernetes:
      remoteNamespace: vault
      server: {caProvider: {type: ConfigMap, name: kube-root-ca.crt, key: ca.crt}}
      auth: {serviceAccount: {name: default}}
---
apiVersion: external-secrets.io/v1
kind: ExternalSecret
metadata: {name: copy}
spec:
  refreshInterval: 5s
  secretStoreRef: {name: vault}
  data: [{secretKey: password, remoteRef: {key: database, property: password}}]
"""


def build(build: Build) -> None:
    # Its release adds the CRDs to the chart, and Bitwarden's chart, which is off by default.
    deploy = build.source(MODULE) / "deploy"
    chart = shutil.copytree(deploy / "charts/external-secrets", build.out / "external-secrets")
    description, _ = (chart / "Chart.yaml").read_text().split("\ndependencies:")
    crds = (deploy / "crds/bundle.yaml").read_text()
    write_files(chart, {"Chart.yaml": description, "crds/bundle.yaml": crds})
    program = build.standalone_program(MODULE, ".")
    build.distroless("external-secrets/external-secrets", program, "bin/external-secrets", 65534)


def job(shell: Shell) -> None:
    shell.helm("external-secrets", "external-secrets")
    shell.use("vault")
    shell.run("kubectl create secret generic database --from-literal=password=first")
    shell.run("kubectl create rolebinding read --clusterrole=edit --serviceaccount=default:default")
    shell.use("default")
    shell.apply(SECRETS)
    shell.wait("externalsecret/copy")
    password = "kubectl get secret copy '-ogo-template={{.data.password | base64decode}}'"
    shell.expect(password, "^first$")
    shell.run("kubectl -n vault patch secret database -p 'stringData: {password: second}'")
    shell.until(password, "^second$")
    shell.run(f"kubectl delete externalsecret copy {shell.timeout}")
    shell.until("kubectl get secrets -oname", "^$")
