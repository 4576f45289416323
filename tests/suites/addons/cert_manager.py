"""cert-manager issues a Certificate, and its webhook denies an invalid one."""

from addons.runner.build import FILES, OWN, Build
from addons.runner.shell import Shell

MODULE = "github.com/cert-manager/cert-manager"


def build(build: Build) -> None:
    build.keep("cert-manager", build.source(MODULE) / "deploy/charts/cert-manager")
    program = build.go(f"{OWN}/cert-manager", "main")
    for name in ("controller", "cainjector", "webhook", "startupapicheck"):
        build.image(
            f"jetstack/cert-manager-{name}", program, Entrypoint=["/main", name], User="1000"
        )


def install(shell: Shell) -> None:
    shell.helm("cert-manager", "cert-manager", "crds.enabled=true")


def install_issuer(shell: Shell) -> None:
    """Makes the Issuer `ca` and the Certificate `web`, and saves the authority as ca.crt."""
    shell.apply((FILES / "cert-manager.yaml").read_text())
    shell.wait("certificate/web")
    (shell.home / "ca.crt").write_text(shell.secret("ca", "tls.crt"))


def job(shell: Shell) -> None:
    install(shell)
    install_issuer(shell)
    verify = "openssl verify -CAfile ca.crt -verify_hostname web.example"
    shell.run(verify, shell.secret("web", "tls.crt"))
    shell.refused("""kubectl patch certificate web --type=merge -p '{"spec":{"duration":"1s"}}'""")
