//! Which pods the word after `logs` means in a search.
//!
//! kubectl takes it for a name, and stern for a regular expression. Here a name comes first: only a
//! word that is the name of no pod, present or gone, is a pattern.

use anyhow::Result;
use api::Object;
use user_client::{Client, Discovery, JSON, escape};

use super::line::Message;
use super::search::{Answer, Parameter};
use super::{Args, note};
use crate::exec::choose;
use crate::select::{Target, split};

/// The nodes know the pods of these kinds by their owners, also after the workload is deleted.
const WORKLOADS: [&str; 7] = [
    "Deployment",
    "ReplicaSet",
    "StatefulSet",
    "DaemonSet",
    "Job",
    "CronJob",
    "ReplicationController",
];

/// Whether a word has a sign of a regular expression that no pod's name can have.
pub(super) fn is_pattern(word: &str) -> bool {
    !word.contains('/') && word.contains(|sign| r"\^$*+?()[]{}|".contains(sign))
}

/// The parameter of a search that selects the pods of `word`.
pub(super) async fn select(client: &Client, args: &Args, word: &str) -> Result<Parameter> {
    if is_pattern(word) || args.all_namespaces || args.selector.is_some() {
        return Ok(("podPattern", word.to_owned()));
    }
    if !word.contains('/')
        && is_missing(client, word).await
        && let Some(pattern) = as_pattern(client, word).await
    {
        return Ok(pattern);
    }
    pods_of(client, word).await
}

/// For a name that no pod in the API has: the parameter that takes it for a pattern, if it is certain
/// that no pod of that name has kept lines, and that others do whose names contain it.
pub(super) async fn as_pattern(client: &Client, name: &str) -> Option<Parameter> {
    let pattern = ("podPattern", name.replace('.', r"\."));
    if has_lines(client, ("pod", name.to_owned())).await?
        || !has_lines(client, pattern.clone()).await?
    {
        return None;
    }
    note(&format!("No pod is named {name}; using the pods whose names contain it."));
    Some(pattern)
}

/// The parameter that selects the pod `NAME`, or the pods of `TYPE/NAME`.
pub(super) async fn pods_of(client: &Client, word: &str) -> Result<Parameter> {
    if !word.contains('/') {
        return Ok(("pod", word.to_owned()));
    }
    let (kind, name) = split(word)?;
    let discovery = Discovery::fetch(client).await?;
    let resource = discovery.find(kind)?;
    let owner = ("owner", format!("{}/{name}", resource.kind));
    if resource.kind == "Pod" {
        return Ok(("pod", name.to_owned()));
    }
    if WORKLOADS.contains(&resource.kind.as_str()) {
        return Ok(owner);
    }
    let path = Target::named(resource, client.namespace(), name)?.path();
    let selector = Object::from_value(client.get(&path, JSON).await?)
        .and_then(|object| choose::selector(&object));
    Ok(selector.map_or(owner, |selector| ("labelSelector", selector)))
}

async fn is_missing(client: &Client, name: &str) -> bool {
    let path = format!("/api/v1/namespaces/{}/pods/{}", escape(client.namespace()), escape(name));
    client.get(&path, JSON).await.is_err_and(|error| error.code() == Some(404))
}

/// `None` if the server or a node cannot tell.
async fn has_lines(client: &Client, pods: Parameter) -> Option<bool> {
    let parameters = [pods, ("namespace", client.namespace().to_owned()), ("limit", "1".into())];
    let mut answer = Answer::request(client, &parameters).await.ok()?;
    match serde_json::from_str(&answer.next().await.ok()?).ok()? {
        Message::Line(_) => Some(true),
        Message::End { .. } => Some(false),
        _ => None,
    }
}
