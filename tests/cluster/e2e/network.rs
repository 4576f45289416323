//! Traffic into the cluster and between its pods: Ingresses, load balancers, network policies.

mod counterparts;
mod gateway;
mod ingress;
mod load_balancer;
mod node_parts;
mod policy;

use std::fmt::Debug;
use std::process::Command;

use serde_json::{Value, json};
use tests::cluster::Cluster;
use tests::process::eventually;

/// A machine with nothing but loopback is known by its address on the bridge.
const NODE: &str = "10.244.0.1";

fn apply(cluster: &Cluster, kind: &str, metadata: Value, spec: Value) {
    let core = ["Pod", "Service", "Node"].contains(&kind);
    let version = if core { "v1" } else { "networking.k8s.io/v1" };
    let object = json!({"apiVersion": version, "kind": kind, "metadata": metadata, "spec": spec});
    let file = cluster.dir().join("object.json");
    std::fs::write(&file, object.to_string()).expect("written");
    cluster.kubectl(&format!("apply --validate=false -f {}", file.display()));
}

/// Arguments are split at blanks. Whatever the URL's host, the connection stays on loopback.
fn curl(cluster: &Cluster, args: &str) -> Command {
    let mut command = cluster.world.command("curl");
    command.current_dir(cluster.dir()).args(["-si", "--noproxy", "*", "--max-time", "120"]);
    command.args(["--connect-to", "::127.0.0.1:"]).args(args.split_whitespace());
    command
}

fn stdout(command: &mut Command) -> String {
    String::from_utf8_lossy(&command.output().expect("it starts").stdout).into_owned()
}

/// Waits until what `look` returns is `right`. A failed test shows what it was.
fn until<T: Debug + PartialEq>(what: &str, look: impl Fn() -> T, right: impl Fn(&T) -> bool) -> T {
    let mut last = None;
    eventually(what, || {
        let now = look();
        if last.as_ref() != Some(&now) {
            eprintln!("{what}: {now:?}");
        }
        last = Some(now);
        last.take_if(|now| right(now))
    })
}

/// Waits for a response whose head and body have all the parts.
fn answers(cluster: &Cluster, args: &str, parts: &[&str]) -> String {
    let ask = || stdout(&mut curl(cluster, args));
    until(args, ask, |said| parts.iter().all(|part| said.contains(part)))
}

/// Waits until kubectl prints the text.
fn shows(cluster: &Cluster, args: &str, text: &str) {
    until(args, || stdout(&mut cluster.kubectl_command(args)), |said| said.contains(text));
}

fn has_address(cluster: &Cluster, object: &str, address: &str) {
    let args = format!("get {object} -o jsonpath=<{{.status.loadBalancer.ingress[*].ip}}>");
    shows(cluster, &args, &format!("<{address}>"));
}

fn pod_address(cluster: &Cluster, pod: &str) -> String {
    cluster.kubectl(&format!("wait --for=condition=Ready --timeout=60s pod {pod}"));
    cluster.kubectl(&format!("get pod {pod} -o jsonpath={{.status.podIP}}"))
}
