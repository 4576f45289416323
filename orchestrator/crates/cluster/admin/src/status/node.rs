//! What a node that has joined can tell, by its own certificate: which masters it reaches, and how
//! it and its pods are.

use std::path::Path;
use std::sync::Arc;

use anyhow::Context as _;
use futures_util::future::join_all;
use http::Method;
use jiff::Timestamp;

use api::{NODE_LEASE_NAMESPACE, Object};
use component_client::Client;
use join::{Credentials, Membership};
use tasks::Tasks;

use crate::status::clocks::Clocks;
use crate::status::objects::{self, PodTally};
use crate::status::probes::{LIST_TIMEOUT, PROBE_TIMEOUT, problem, unprobed_network, within};
use crate::status::readiness::{self, Readiness};
use crate::status::{Health, Line, failing_tasks, heartbeats};

pub(crate) async fn all(data_dir: &Path, membership: &Membership) -> Vec<Line> {
    Box::pin(ask(data_dir, membership)).await.unwrap_or_else(|error| vec![problem("node", error)])
}

async fn ask(data_dir: &Path, membership: &Membership) -> anyhow::Result<Vec<Line>> {
    let own = Credentials::read(data_dir).context("cannot read its certificates")?;
    let name = own.node_name().context("its certificate names no node")?;
    let tls = component_client::tls(&own.ca, &own.client_certificate, &own.key)?;

    let mut servers = Vec::from_iter(membership.masters.iter().map(ToString::to_string));
    // The address at which the node joined may be a load balancer, and the only way in.
    servers.extend(membership.joined_at.clone().filter(|server| !servers.contains(server)));
    let shared = Arc::new(tls.clone());
    let answers = join_all(servers.iter().map(|server| readiness::ask(server, &shared))).await;

    let mut lines = Vec::new();
    let mut reached = Vec::new();
    let mut clocks = Clocks::default();
    for (server, (readiness, skew)) in servers.into_iter().zip(answers) {
        if let Some(skew) = skew {
            clocks.note(&server, skew);
        }
        match readiness {
            Readiness::Ready => reached.push(server),
            Readiness::Unready(why) => {
                lines.push(
                    Health::Problem.line("masters", format!("{server} does not serve: {why}")),
                );
            }
            // A node also remembers masters that were removed.
            Readiness::Unreachable(why) => {
                lines.push(Health::Warning.line("masters", format!("{server}: {why}")));
            }
        }
    }

    if reached.is_empty() {
        let text = format!(
            "none serves this node; its pods keep running. Run `{}` on a master, and check \
             firewall and MTU on the way there",
            advice::on_master!("status")
        );
        lines.push(Health::Problem.line("masters", text));
    } else {
        lines.push(Health::Ok.line("masters", format!("reached at {}", reached.join(", "))));
        let tasks = Tasks::new();
        let own = own_objects(&Client::new(reached, tls, &tasks), &name).await;
        lines.extend(own.unwrap_or_else(|error| vec![problem("node", error)]));
    }
    lines.extend(unprobed_network(&membership.settings));
    lines.extend(clocks.lines());
    Ok(lines)
}

/// The lines about this machine's Node, its tasks and its pods.
async fn own_objects(client: &Client, name: &str) -> anyhow::Result<Vec<Line>> {
    let node = within(PROBE_TIMEOUT, get(client, &format!("/api/v1/nodes/{name}"))).await;
    let node = node.context("cannot read its Node")?;
    let path =
        format!("/apis/coordination.k8s.io/v1/namespaces/{NODE_LEASE_NAMESPACE}/leases/{name}");
    let lease = async || Ok(Vec::from_iter(within(PROBE_TIMEOUT, get(client, &path)).await.ok()));
    let heartbeats = heartbeats::observe(lease, &mut Clocks::default()).await?;
    let mut lines = objects::node(&node, heartbeats.get(name).copied());
    // The heartbeat's line reports a Lease that cannot be read.
    if let Ok(lease) = within(PROBE_TIMEOUT, get(client, &path)).await {
        lines.extend(failing_tasks::of_node(&lease, Timestamp::now()));
    }

    let path = format!("/api/v1/pods?fieldSelector=spec.nodeName%3D{name}");
    let pods = within(LIST_TIMEOUT, get(client, &path)).await?;
    let mut tally = PodTally::default();
    for pod in pods.items("/items").iter().cloned().filter_map(Object::from_value) {
        tally.add(&pod, Timestamp::now());
    }
    lines.extend(tally.lines());
    Ok(lines)
}

async fn get(client: &Client, path: &str) -> anyhow::Result<Object> {
    Object::from_value(client.json(Method::GET, path, None).await?).context("no object was sent")
}
