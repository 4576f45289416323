"""How each command of README.md is run, and what must come of it."""

import json
import os
import re
import subprocess
from collections.abc import Callable
from pathlib import Path

from cluster import NODE_ADDRESS, ROOT, TARGET
from terminal import Terminal, require

# A step that has not run its command as written returns what it has done instead.
Step = Callable[[Terminal, str], str | None]
NOT_BUILT = "the workspace has this program; only --build runs Cargo's command"


def on_host(command: str, **variables: str) -> str:
    """Runs in the repository with the caller's home and network, which Cargo needs."""
    environment = {**os.environ, **variables}
    return subprocess.check_output(["bash", "-ec", command], cwd=ROOT, env=environment, text=True)


def require_program(name: str, is_default: bool = False) -> None:
    """Checks that Cargo finds a program by its name, or without a name if it is the default."""
    workspace = json.loads(on_host("cargo metadata --format-version 1 --no-deps --offline"))
    found = any(
        package["name"] == target["name"] == name and target["kind"] == ["bin"]
        for package in workspace["packages"]
        if package["id"] in workspace["workspace_default_members"]
        if package["default_run"] == name or not is_default
        for target in package["targets"]
    )
    require(found, f"Cargo would not find the program {name}")


def cargo_run(terminal: Terminal, command: str) -> str:
    cargo, arguments = command.split(" -- ")
    require_program("orchestrator", is_default=True)
    if terminal.builds:
        version = on_host(f"{cargo} -- --version")
        terminal.run("target/release/orchestrator --version", version)

    terminal.start(f"target/release/orchestrator {arguments}", "up", "The cluster is ready")
    terminal.run("cat ~/.kube/config", ":6443")
    return f"the built program has run `{arguments}`"


def cargo_build(terminal: Terminal, command: str) -> str | None:
    require_program(command.split()[-1])
    if not terminal.builds:
        return NOT_BUILT
    on_host(command)
    return None


def cargo_install(terminal: Terminal, command: str) -> str | None:
    program = command.split()[-1]
    require_program(program)
    if not terminal.builds:
        return NOT_BUILT

    # Cargo moves the program out of its target folder, and the cluster needs the one in ours.
    target, root = TARGET / "cargo-install", terminal.home / "installed"
    on_host(command, CARGO_TARGET_DIR=str(target), CARGO_INSTALL_ROOT=str(root))
    terminal.run(f"~/installed/bin/{program} --help", "Usage")
    return None


def run_tests(_: Terminal, command: str) -> str:
    require("usage: tests/run" in on_host(f"{command} --help"), "the runner prints no usage")
    return "run with --help, because it is the caller of this suite"


def export_path(terminal: Terminal, command: str) -> None:
    terminal.export(command, "PATH")
    terminal.run("command -v orchestrator", "clone/target/release/orchestrator")


def apply(terminal: Terminal, command: str) -> None:
    terminal.run(command, "deployment.apps/hello created", "service/hello created")


def rollout_status(terminal: Terminal, command: str) -> None:
    terminal.run(command, "successfully rolled out")


def request(terminal: Terminal, command: str) -> None:
    answer = terminal.run(command)
    pods = terminal.run("orchestrator get pods -o jsonpath='{.items[*].metadata.name}'").split()
    require(any(pod in answer for pod in pods), f"none of {pods} has answered:\n{answer}")


def dashboard(terminal: Terminal, command: str) -> None:
    output = terminal.start(command, "dashboard", "/#code=")
    address = output.split("#code=")[0].split()[-1]
    terminal.run(f"curl --fail --silent --compressed {address}", "<title>Orchestrator</title>")
    terminal.interrupt()


def purge(terminal: Terminal, command: str) -> None:
    terminal.run(command, "Down.")
    terminal.jobs[-1].wait(60)
    terminal.jobs.pop()

    require(not (terminal.home / "data").exists(), "the data directory is left")
    network = terminal.run("ip link show type bridge; nft list tables")
    require(not network, f"a bridge or table is left:\n{network}")
    kubeconfig = terminal.home / ".kube/config"
    require(not kubeconfig.exists() or ":6443" not in kubeconfig.read_text(), "the context is left")


def start_store(terminal: Terminal, command: str) -> None:
    terminal.start(command.removesuffix("&"), "store", "ready to serve client requests")


def etcdctl(terminal: Terminal, command: str) -> str:
    terminal.run(command, "OK\n", "greeting\nhello\n")
    terminal.interrupt()
    return "the store is then stopped, because a later cluster needs its port"


def temporary_cluster(terminal: Terminal, command: str) -> None:
    output = terminal.run(command, "successfully rolled out", "\ndata: /")
    data_dir = Path(output.split("\ndata: ")[1].splitlines()[0])
    require(not data_dir.exists(), f"{data_dir} is left")


def envtest(terminal: Terminal, command: str) -> None:
    terminal.export(command, "KUBEBUILDER_ASSETS")
    terminal.run('"$KUBEBUILDER_ASSETS/kube-apiserver" --help', "--etcd-servers")
    terminal.run('"$KUBEBUILDER_ASSETS/etcd" --help', "--listen-client-urls")


def up_with_backups(terminal: Terminal, command: str) -> str:
    backups = terminal.home / "backups"
    backups.mkdir()
    terminal.run(command.replace("/mnt/backups", str(backups)), "is ready")
    terminal.run("orchestrator snapshot save")
    require(any(path.is_file() for path in backups.rglob("*")), "the folder has no backup")
    return "run with a temporary folder for /mnt/backups"


def token(terminal: Terminal, command: str) -> None:
    terminal.run(command, "as a master", f"up --join https://{NODE_ADDRESS}:6443 --token ")


def status(terminal: Terminal, command: str) -> None:
    # A script asks sooner than a reader, while the first backup may still be under way.
    terminal.run(f"for _ in $(seq 30); do {command} && break; sleep 1; done")
    terminal.run(command, "is well", str(terminal.home / "backups"))


# A pattern is exact where its command is not run as written, or could reach the host's files.
STEPS: dict[str, Step] = {
    r"cargo run --release -- up": cargo_run,
    r"cargo build --release --bin \w+": cargo_build,
    r'cargo install --locked --git "file://\$PWD" \w+': cargo_install,
    r"tests/run": run_tests,
    r"export PATH=\S+": export_path,
    r"orchestrator apply -f \S+": apply,
    r"orchestrator rollout status \S+": rollout_status,
    r"orchestrator enter -- curl .+": request,
    r"orchestrator dashboard": dashboard,
    r"orchestrator down --purge": purge,
    r"target/release/store --data-dir target/.+ &": start_store,
    r"etcdctl put .+ && etcdctl get \w+": etcdctl,
    r"orchestrator up --rm -- make test": temporary_cluster,
    r"export KUBEBUILDER_ASSETS=.+": envtest,
    r"orchestrator up -d --backup-url /mnt/backups": up_with_backups,
    r"orchestrator token create --master": token,
    r"orchestrator status": status,
}


def plan(commands: list[str]) -> list[tuple[str, Step]]:
    """Pairs commands with their steps. Each command must have a step, and each step a command."""
    pairs = []
    for command in commands:
        matching = [step for pattern, step in STEPS.items() if re.fullmatch(pattern, command)]
        require(matching, f"no step checks `{command}`: add one to tests/suites/readme/steps.py")
        pairs.append((command, matching[0]))

    used = {step for _, step in pairs}
    unused = [pattern for pattern, step in STEPS.items() if step not in used]
    require(not unused, f"README.md has no command for these steps: {unused}")
    return pairs
