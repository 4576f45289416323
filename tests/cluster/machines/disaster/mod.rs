//! The way back from a bad write and from the loss of all machines: the suite `disaster`.

mod all_machines;
mod buckets;
mod locked_bucket;
mod moments;
mod past;
mod settings;
mod steps;

use std::path::Path;
use std::process::Command;

use tests::cluster::Cluster;
use tests::machines::Kubectl;
use tests::process::eventually;
use tests::tools;
use tests::world::{World, run};

/// `orchestrator ARGS` for the cluster that a [`Cluster`] would have in `dir`.
fn orchestrator(world: &World, dir: &Path, args: &str) -> Command {
    let mut command = world.command(tools::ours("orchestrator"));
    tools::without_settings(&mut command).env("HOME", dir).current_dir(dir);
    command.env("ORCHESTRATOR_PRIVATE_REGISTRY", dir.join("registries.yaml"));
    command.args(args.split_whitespace()).arg("--data-dir").arg(dir.join("data"));
    command
}

/// A control plane that backs up into `place`.
fn backed_up(test: &str, place: &Path) -> Cluster {
    let place = format!("--etcd-snapshot-dir={}", place.display());
    Cluster::up_with(test, &["--no-node", "--continuous-backup", "--secrets-encryption", &place])
}

/// Sets the value of the Secret `state`, and returns the revision of that write.
fn set_state(client: &Kubectl, value: &str) -> i64 {
    let secret = serde_json::json!({
        "apiVersion": "v1", "kind": "Secret", "metadata": {"name": "state"}, "stringData": {"k": value},
    });
    client.apply(&secret.to_string());
    let version = client.kubectl("get secret state -o jsonpath={.metadata.resourceVersion}");
    version.parse().expect("a number")
}

fn state(client: &Kubectl) -> String {
    client.kubectl("get secret state -o go-template={{.data.k|base64decode}}")
}

/// The newest revision that can be restored, by the output of `snapshot ls`.
fn saved_revision(listing: &str) -> Option<i64> {
    let windows = listing.split_once("TIMELINE")?.1.lines();
    windows.filter_map(|row| row.split_whitespace().nth(3)?.split_once('-')?.1.parse().ok()).max()
}

/// Waits until `place` has this revision of the cluster, and a restore would bring its present keys.
fn await_saved(cluster: &Cluster, place: &Path, revision: i64) {
    let (world, place) = (&cluster.world, place.display());
    let mut list =
        orchestrator(world, cluster.dir(), &format!("snapshot ls --etcd-snapshot-dir={place}"));
    eventually("the write is saved", || {
        saved_revision(&run(&mut list)).filter(|it| *it >= revision)
    });
    eventually("the keys are saved", || {
        let trial = tempfile::tempdir().expect("a directory");
        let restore = format!("snapshot restore {place} --revision {revision}");
        orchestrator(world, trial.path(), &restore).output().expect("it starts");
        let keys = |dir: &Path| {
            ["ca.key", "encryption-config.json"]
                .map(|it| std::fs::read(dir.join("data/pki").join(it)).ok())
        };
        (keys(trial.path()) == keys(cluster.dir())).then_some(())
    });
}

#[track_caller]
fn assert_contains(text: &str, part: &str) {
    assert!(text.contains(part), "{part:?} is not in: {text}");
}
