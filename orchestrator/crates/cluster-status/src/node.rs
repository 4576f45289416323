//! What a node that has joined can tell, by its own certificate: which masters it reaches, and how
//! it and its pods are.

use std::path::Path;

use anyhow::Context as _;
use http::Method;
use jiff::Timestamp;

use crate::objects::{self, PodTally};
use crate::probes::{LIST_TIMEOUT, PROBE_TIMEOUT, problem, within};
use crate::{Health, LEASE_NAMESPACE, Line};
use api::Object;
use join::{Credentials, Membership};
use tasks::Tasks;

pub(crate) async fn all(data_dir: &Path, membership: &Membership) -> Vec<Line> {
    Box::pin(ask(data_dir, membership)).await.unwrap_or_else(|error| vec![problem("node", error)])
}

async fn ask(data_dir: &Path, membership: &Membership) -> anyhow::Result<Vec<Line>> {
    let own = Credentials::read(data_dir).context("cannot read its certificates")?;
    let name = own.node_name().context("its certificate names no node")?;
    let tls = component_client::tls(&own.ca, &own.client_certificate, &own.key)?;
    let tasks = Tasks::new();
    let mut masters = Vec::from_iter(membership.masters.iter().map(ToString::to_string));
    masters.extend(membership.joined_at.clone().filter(|_| masters.is_empty()));
    let path = format!("/api/v1/nodes/{name}");
    let answers = futures_util::future::join_all(masters.iter().map(|master| {
        let client = component_client::Client::new(vec![master.clone()], tls.clone(), &tasks);
        let path = &path;
        within(PROBE_TIMEOUT, async move { Ok((get(&client, path).await?, client)) })
    }));
    let mut lines = Vec::new();
    let mut reached = Vec::new();
    let mut found = None;
    for (master, answer) in masters.iter().zip(answers.await) {
        match answer {
            Ok(answer) => {
                reached.push(master.as_str());
                found = Some(answer);
            }
            Err(error) => {
                lines.push(Health::Warning.line("masters", format!("{master}: {error:#}")))
            }
        }
    }
    let Some((node, client)) = found else {
        lines.push(Health::Problem.line("masters", "none serves this node; its pods keep running"));
        return Ok(lines);
    };
    lines.push(Health::Ok.line("masters", format!("reached at {}", reached.join(", "))));
    let path = format!("/apis/coordination.k8s.io/v1/namespaces/{LEASE_NAMESPACE}/leases/{name}");
    let lease = within(PROBE_TIMEOUT, get(&client, &path)).await.ok();
    lines.extend(objects::node(&node, lease.as_ref(), Timestamp::now()));
    let path = format!("/api/v1/pods?fieldSelector=spec.nodeName%3D{name}");
    let pods = within(LIST_TIMEOUT, get(&client, &path)).await?;
    let mut tally = PodTally::default();
    for pod in pods.items("/items").iter().cloned().filter_map(Object::from_value) {
        tally.add(&pod, Timestamp::now());
    }
    lines.extend(tally.lines());
    Ok(lines)
}

async fn get(client: &component_client::Client, path: &str) -> anyhow::Result<Object> {
    Object::from_value(client.json(Method::GET, path, None).await?).context("no object was sent")
}
