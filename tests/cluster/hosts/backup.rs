//! Snapshots, restores and encrypted Secrets.

mod damage;
mod encryption;
mod restore;
mod schedule;

use std::path::Path;
use std::process::{Command, Output};

use tests::cluster::Cluster;
use tests::tools;
use tests::world::{World, run, text};

/// `orchestrator` on the machine `world`, with the data directory and the settings in `dir`.
/// Arguments are split at blanks.
fn orchestrator(world: &World, dir: &Path, args: &str) -> Command {
    let mut command = world.command(tools::ours("orchestrator"));
    // Neither this machine's settings nor its credentials or proxies take part.
    command.env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
    let config = dir.join("config.yaml");
    if !config.exists() {
        std::fs::write(&config, "").expect("the folder is ours");
    }
    command.env("ORCHESTRATOR_CONFIG", config);
    command.env("ORCHESTRATOR_PRIVATE_REGISTRY", dir.join("registries.yaml"));
    command.current_dir(dir).args(args.split_whitespace()).arg("--data-dir").arg(dir.join("data"));
    command
}

/// Runs a command on a cluster, and returns what it printed.
fn succeeds(cluster: &Cluster, args: &str) -> String {
    run(&mut orchestrator(&cluster.world, cluster.dir(), args))
}

#[track_caller]
fn fails(cluster: &Cluster, args: &str, says: &str) {
    assert_refused(&mut orchestrator(&cluster.world, cluster.dir(), args), says);
}

#[track_caller]
fn assert_refused(command: &mut Command, says: &str) {
    let output = command.output().expect("it starts");
    assert!(!output.status.success(), "{command:?} succeeded: {}", text(&output));
    assert_says(&text(&output), says);
}

#[track_caller]
fn assert_says(text: &str, part: &str) {
    assert!(text.contains(part), "{part:?} is not in: {text}");
}

/// `etcdctl` on the cluster's embedded store.
fn etcdctl(cluster: &Cluster, args: &str) -> Output {
    let mut command = cluster.world.command(tools::required("etcdctl-3.4"));
    command.current_dir(cluster.dir()).args(args.split_whitespace()).args([
        "--endpoints=https://127.0.0.1:2379",
        "--cacert=data/pki/store-ca.crt",
        "--cert=data/pki/store-client.crt",
        "--key=data/pki/store-client.key",
        "--command-timeout=30s",
        "--dial-timeout=30s",
    ]);
    command.output().expect("etcdctl starts")
}

/// The value of the key `k` of a Secret.
fn secret(cluster: &Cluster, name: &str) -> String {
    cluster.kubectl(&format!("get secret {name} -o go-template={{{{.data.k|base64decode}}}}"))
}

/// The names in a folder, sorted.
fn names(dir: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let mut names: Vec<_> =
        entries.map(|it| it.file_name().to_string_lossy().into_owned()).collect();
    names.sort();
    names
}
