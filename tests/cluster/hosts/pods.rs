//! Pods over stops, restarts and jumps of the clock.

mod clock;
mod static_pods;
mod stopping;

use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::{Value, json};
use tests::cluster::Cluster;
use tests::process::eventually;

/// A pod with one `testbox` container, which sees the folder `out` of the cluster at `/out`.
fn manifest(dir: &Path, name: &str, args: &str) -> Value {
    let out = json!({"path": dir.join("out"), "type": "DirectoryOrCreate"});
    json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"name": name},
        "spec": {
            "containers": [{
                "name": "c", "image": "testbox:v1", "args": Vec::from_iter(args.split(' ')),
                "volumeMounts": [{"name": "out", "mountPath": "/out"}],
            }],
            "volumes": [{"name": "out", "hostPath": out}],
        },
    })
}

/// Waits until the pod exists and `holds` for it.
fn wait_for(cluster: &Cluster, name: &str, what: &str, holds: impl Fn(&Value) -> bool) -> Value {
    eventually(&format!("{name} is {what}"), || {
        let output = cluster.try_kubectl(&format!("get pod {name} -o json"));
        serde_json::from_slice(&output.stdout).ok().filter(&holds)
    })
}

/// Waits until the pod's container is ready after so many restarts.
fn ready(cluster: &Cluster, name: &str, restarts: u32) -> Value {
    wait_for(cluster, name, &format!("ready after {restarts} restarts"), |pod| {
        container(pod)["ready"] == true && container(pod)["restartCount"] == restarts
    })
}

fn container(pod: &Value) -> &Value {
    &pod["status"]["containerStatuses"][0]
}

fn uid(pod: &Value) -> &str {
    pod["metadata"]["uid"].as_str().expect("it has a uid")
}

/// The link to the log of the pod's latest container.
fn log_link(pod: &Value) -> PathBuf {
    let id = container(pod)["containerID"].as_str().and_then(|id| id.split_once("://"));
    let (_, id) = id.expect("it has started");
    assert!(id.len() == 64 && id.bytes().all(|digit| digit.is_ascii_hexdigit()), "{id}");
    let name = pod["metadata"]["name"].as_str().expect("it has a name");
    format!("/var/log/containers/{name}_default_c-{id}.log").into()
}

/// The command that starts the cluster, with `wrapper` in front of the program.
fn wrapped_up(cluster: &Cluster, wrapper: &[&str]) -> Command {
    let plain = cluster.up_command();
    let mut command = cluster.world.command(wrapper[0]);
    command.args(&wrapper[1..]).args(plain.get_args().skip_while(|word| *word != "--").skip(1));
    for (name, value) in plain.get_envs() {
        match value {
            Some(value) => command.env(name, value),
            None => command.env_remove(name),
        };
    }
    command
}
