//! A rolling upgrade from an earlier binary, under load: no request fails, no connection to a
//! Service breaks, and no pod restarts.
//!
//! The earlier binary starts three masters, a node and a hub, whose Deployment runs in the cluster.
//! After each machine's upgrade the hub adds a replica, which takes every component of both.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};
use std::time::{Duration, Instant};

use nix::sched::{CloneFlags, setns};
use serde_json::json;

use super::connections::Connections;
use super::run::Report;
use super::{api, work};
use crate::machines::{Kubectl, Machine, Machines};
use crate::process::eventually;
use crate::{tools, world};

const HUB_UP: [&str; 3] = ["federation", "up", "--api-port=6443"];
const REPLICAS: usize = 4;
/// Between two connections of a client.
const PAUSE: Duration = Duration::from_millis(100);
/// The requests on a connection that is kept, at ten a second.
const KEPT: usize = 50;

/// Upgrades from the binary `old`, and stays in each mix of versions for `dwell`.
pub fn run(old: &Path, hub_first: bool, dwell: Duration, stop: &AtomicBool) -> Report {
    let cluster = Machines::up_by(old, "rolling-upgrade", 3, 1);
    let hub = cluster.add("hub");
    let at_hub = federate(&cluster, &hub, old);
    let mut order = Vec::from_iter(cluster.all());
    order.insert(if hub_first { 0 } else { order.len() }, &hub);
    let connections = Connections::open(&cluster);
    let (clients, start) = (clients(&cluster), Instant::now());
    let mut report = Report::default();
    std::thread::scope(|threads| {
        // A client ends when its sender is dropped, also by a panic.
        let mut running = Vec::from_iter(clients.iter().map(|client| {
            let (sender, ended) = sync_channel(0);
            (sender, threads.spawn(move || client.run(&ended, start)))
        }));
        let (sender, ended) = sync_channel(0);
        running.push((sender, threads.spawn(move || connections.run(&ended, start))));

        let mut before = pods(&cluster);
        let order = order.into_iter().take_while(|_| !stop.load(Ordering::Relaxed));
        for (replicas, machine) in (REPLICAS + 1..).zip(order) {
            let name = machine.name();
            eprintln!("{:>5.1} s  upgrading {name}", start.elapsed().as_secs_f64());
            assert_runs(machine, old);
            machine.terminate();
            let up: &[&str] = if name == hub.name() { &HUB_UP } else { &["up"] };
            machine.spawn(&mut machine.orchestrator_command(up));
            machine.wait_ready();
            scale(&at_hub, replicas);
            std::thread::sleep(dwell);
            let after = pods(&cluster);
            for (pod, was) in before.iter().filter(|(pod, was)| after.get(*pod) != Some(was)) {
                let now = after.get(pod).map_or("is gone", String::as_str);
                report.problems.push(format!("after the upgrade of {name}, {pod} ({was}): {now}"));
            }
            before = after;

            // An earlier release's table of the family `ip` would go on translating to old endpoints.
            let tables = machine.sh("nft list tables ip");
            if tables.contains("orch") {
                report.problems.push(format!("after its upgrade, {name} still has {tables}"));
            }
        }
        report.figures.push(format!("{} pods", before.len()));
        for (sender, thread) in running {
            drop(sender);
            let Report { figures, problems } = thread.join().expect("a client does not panic");
            report.figures.extend(figures);
            report.problems.extend(problems);
        }
    });
    report
}

fn assert_runs(machine: &Machine, program: &Path) {
    let running = std::fs::read_link(format!("/proc/{}/exe", machine.pid().expect("`up` runs")));
    assert_eq!(running.ok().as_deref(), Some(program), "the binary of {}", machine.name());
    assert_ne!(program, tools::ours("orchestrator"), "the old binary is the new one");
}

/// Starts the hub, joins the cluster to it, and returns a client of the hub once its pods run.
fn federate(cluster: &Machines, hub: &Machine, old: &Path) -> Kubectl {
    hub.spawn(hub.command(old).args(HUB_UP));
    hub.wait_ready();
    let home = cluster.data_dir().join("machines").join(hub.name());
    let at_hub = Kubectl::new(Arc::clone(&cluster.world), &home).at(&hub.url());
    let federation = |machine: &Machine, args: &[&str]| {
        let mut command = machine.command(old);
        command.arg("federation").args(args).arg("--kubeconfig");
        world::run(command.arg(machine.data_dir().with_file_name("kubeconfig")))
    };
    let token = federation(hub, &["token"]);
    federation(&cluster.masters[0], &["join", &hub.url(), "--token", token.trim(), "--name=eu"]);
    let selector = json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": "web"});
    let policy = json!({
        "apiVersion": "federation.orchestrator.local/v1alpha1", "kind": "PropagationPolicy",
        "metadata": {"name": "web"},
        "spec": {"resourceSelectors": [selector], "placement": {"replicaScheduling": "Divided"}},
    });
    let [deployment, service] = work::web("default", REPLICAS);
    at_hub.apply(&format!("{policy}{deployment}"));
    cluster.apply(&service.to_string());
    scale(&at_hub, REPLICAS);
    at_hub
}

fn scale(hub: &Kubectl, replicas: usize) {
    hub.kubectl(&format!("scale deployment web --replicas={replicas}"));
    hub.eventually_json("deployment web", &format!("the hub sees {replicas} ready pods"), |web| {
        web["status"]["readyReplicas"] == replicas
    });
}

/// For each pod, what a restart would change.
fn pods(cluster: &Machines) -> BTreeMap<String, String> {
    BTreeMap::from_iter(cluster.via(&cluster.masters[0]).items("pods").iter().map(|pod| {
        let restarts = &pod["status"]["containerStatuses"][0]["restartCount"];
        let pids = cluster.pids_of(&api::pod(pod).uid);
        (api::name(pod), format!("{restarts} restarts, processes {pids:?}"))
    }))
}

/// Clients of the `kubernetes` Service on the node, and one of the pods' Service on each machine.
fn clients(cluster: &Machines) -> Vec<Client> {
    let address = |name| api::text(&cluster.json(&format!("service {name}"))["spec"]["clusterIP"]);
    let lists = format!("https://{}{}", address("kubernetes"), api::LISTS);
    let web = format!("http://{}/", address("web"));
    let pki = cluster.masters[0].data_dir().join("pki");
    let token = std::fs::read_to_string(pki.join("admin-token")).expect("a master has it");
    let ca = pki.join("ca.crt").display().to_string();
    let read = ["--cacert", &ca, "--oauth2-bearer", token.trim()];
    let write = [&read[..], &["--json", r#"{"metadata": {"generateName": "load-"}}"#]].concat();
    let node = &cluster.nodes[0];
    let mut clients = vec![
        Client::new("API reads", node, &read, &format!("{lists}?limit=1"), 1),
        Client::new("API writes", node, &write, &lists, 1),
        Client::new("API writes on kept connections", node, &write, &lists, KEPT),
    ];
    for machine in cluster.all() {
        eventually("the Service answers", || machine.http(&web).ok());
        clients.push(Client::new("requests to the Service", machine, &[], &web, 1));
    }
    clients
}

/// One command of curl, run again and again in a machine's network.
struct Client {
    name: String,
    network: File,
    args: Vec<String>,
    requests: usize,
}

impl Client {
    fn new(what: &str, machine: &Machine, flags: &[&str], url: &str, requests: usize) -> Self {
        let network = File::open(format!("/proc/{}/ns/net", machine.pid().expect("`up` runs")));
        let common = "-sS --fail-with-body --fail-early --noproxy * --max-time 10 --rate 10/s";
        let args = common.split(' ').chain(flags.iter().copied()).chain(vec![url; requests]);
        Self {
            name: format!("{what} from {}", machine.name()),
            network: network.expect("a process has a network"),
            args: args.map(str::to_owned).collect(),
            requests,
        }
    }

    fn run(&self, ended: &Receiver<()>, start: Instant) -> Report {
        setns(&self.network, CloneFlags::CLONE_NEWNET).expect("root may enter it");
        let (mut answered, mut problems) = (0, Vec::new());
        while ended.recv_timeout(PAUSE) == Err(RecvTimeoutError::Timeout) {
            let output = Command::new("curl").args(&self.args).output().expect("curl starts");
            if output.status.success() {
                answered += self.requests;
                continue;
            }
            let (at, said) = (start.elapsed(), world::text(&output));
            let end = &said[said.floor_char_boundary(said.len().saturating_sub(400))..];
            problems.push(format!("at {at:.1?}, one of the {}: {}", self.name, end.trim()));
        }
        let figure = format!("{answered} {} succeeded, {} failed", self.name, problems.len());
        Report { figures: vec![figure], problems }
    }
}
