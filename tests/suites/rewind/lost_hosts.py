"""A wildcard and a name below it, which another namespace takes while their Ingress is deleted."""

from pathlib import Path

from application import Application, Fixtures
from kubeapi import ApiError, manifest, until

WILDCARD = "*.lost.test"
HOSTS = [WILDCARD, "www.lost.test"]


def passes(fixtures: Fixtures, logs: Path) -> bool:
    with (logs / "lost-hosts.log").open("w") as log:
        try:
            check(Application(fixtures, "first", log), Application(fixtures, "second", log))
        except (AssertionError, ApiError, TimeoutError) as error:
            print(f"FAIL lost hosts: {error}", flush=True)
            return False
    print("ok   lost hosts: listed until they are shared", flush=True)
    return True


def check(first: Application, second: Application) -> None:
    serve(first, HOSTS)
    routing = f"/orchestrator/v1/observed/ingresses?url=http://{WILDCARD}/"
    until("an owner", lambda: any(item["owner"] for item in first.api.get(routing)["items"]))
    rewind = f"orchestrator rewind --to {first.api.get('/orchestrator/v1/history')['now']}"

    def listed() -> list[str]:
        plan = first.run(f"{rewind} --dry-run")
        return [host for host in HOSTS if f"leave  host/{host}:" in plan]

    first.run("orchestrator delete ingress/web")
    assert not listed(), "a host that nobody has taken is listed"

    serve(second, [WILDCARD])
    until(
        "the next owner",
        lambda: any(item["owner"] == "second" for item in first.api.get(routing)["items"]),
        90,
    )
    until("both hosts in the plan", lambda: listed() == HOSTS)
    first.run(f"{rewind} --yes")
    until("both hosts in a second plan", lambda: listed() == HOSTS)

    second.run("orchestrator annotate ingress/web orchestrator.local/share-hosts-with=first")
    until("a plan without hosts", lambda: not listed())


def serve(app: Application, hosts: list[str]) -> None:
    backend = {"service": {"name": "web", "port": {"number": 80}}}
    paths = [{"path": "/", "pathType": "Prefix", "backend": backend}]
    rules = [{"host": host, "http": {"paths": paths}} for host in hosts]
    ingress = manifest("Ingress", "web", "networking.k8s.io/v1", spec={"rules": rules})
    app.api.send("POST", "/api/v1/namespaces", manifest("Namespace", app.namespace))
    app.api.send(
        "POST", f"/apis/networking.k8s.io/v1/namespaces/{app.namespace}/ingresses", ingress
    )
