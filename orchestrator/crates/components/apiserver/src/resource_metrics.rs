//! The group `metrics.k8s.io`, answered from the kubelets' summaries. Nothing is stored.
//!
//! The group has no `APIService`, so that metrics-server can be installed with its own. While one
//! gives any version of the group to another server, none is served here.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;
use std::time::Duration;

use futures_util::StreamExt as _;
use http::Response;
use serde_json::{Value, json};

use super::aggregator::Remotes;
use super::dispatch::{AuthorizedRequest, Server};
use super::kubelets::{self, Limits};
use super::negotiate::Form;
use super::present::ResponseFormat;
use super::respond::Body;
use super::route::Target;
use super::{Compatibility, options, resource};
use api::kinds::strategy::{KindStrategy, TableConvertor, impl_defaults};
use api::kinds::{NODE, POD, Resource, mirror_pod};
use api::quantity::Format;
use api::table::{self, Layout, column};
use api::validate::error::list;
use api::{Key, Kind, Object, Quantity, Status};
use registry::ListOptions;

pub(super) const GROUP: &str = "metrics.k8s.io";
const VERSIONS: [&str; 2] = ["v1", "v1beta1"];
const SUMMARY_PATH: &str = "/stats/summary?only_cpu_and_memory=true";
/// A kubelet's first summary takes a second.
const SUMMARY_LIMITS: Limits = Limits { timeout: Duration::from_secs(4), bytes_max: 8 << 20 };
/// Kubernetes' own kubelet names no window. Its rates are those between two of cAdvisor's rounds.
const UPSTREAM_WINDOW: &str = "10s";

struct Metrics(Resource);

static KINDS: LazyLock<Vec<Kind>> = LazyLock::new(|| {
    let both = [
        Resource::new(GROUP, "NodeMetrics", "nodes").cluster_scoped(),
        Resource::new(GROUP, "PodMetrics", "pods"),
    ];
    let all = VERSIONS.iter().flat_map(|version| both.clone().map(|info| info.version(version)));
    all.map(|info| Kind::new(Metrics(info))).collect()
});

impl KindStrategy for Metrics {
    fn resource(&self) -> Resource {
        Resource { verbs: &["get", "list"], ..self.0.clone() }
    }
}

impl TableConvertor for Metrics {
    fn layout(&self) -> Layout {
        LAYOUT
    }
}

impl_defaults!(
    Metrics: Scheme, CreateStrategy, UpdateStrategy, DeleteStrategy, Validation, Allocation
);

const LAYOUT: Layout = Layout {
    columns: &[column("Name"), column("cpu"), column("memory"), column("Window")],
    cells: |object, _| {
        let sum = |name: &str, format| {
            let parts = object.items("/containers").iter().chain([object.as_value()]);
            let amounts =
                parts.filter_map(|container| Quantity::from_json(&container["usage"][name]));
            Value::from(amounts.fold(Quantity::ZERO, Quantity::plus).to_text(format))
        };
        vec![
            table::name(object),
            sum("cpu", Format::Decimal),
            sum("memory", Format::Binary),
            object.text("/window").into(),
        ]
    },
};

/// The versions of the group that are served here.
pub(super) fn groups(remotes: &Remotes, compatibility: Compatibility) -> Vec<(String, String)> {
    let replaced = remotes.keys().any(|(group, _)| group == GROUP);
    if replaced || compatibility.is_resource_metrics_disabled {
        return Vec::new();
    }
    VERSIONS.iter().map(|version| (GROUP.into(), (*version).into())).collect()
}

pub(super) fn in_group<'a>(group: &str, version: &str) -> Vec<&'a Kind> {
    KINDS.iter().filter(|kind| kind.group == group && kind.version == version).collect()
}

/// The kind at a path, if it is one of these.
pub(super) fn find<'a>(server: &Server, target: &Target) -> Option<&'a Kind> {
    let kind = in_group(&target.group, &target.version)
        .into_iter()
        .find(|kind| kind.plural == target.resource)?;
    if target.subresource.is_some()
        || groups(&server.aggregator.remotes(), server.compatibility).is_empty()
    {
        return None;
    }
    Some(kind)
}

/// Serves a get or a list. Objects without metrics yet, or whose kubelet does not answer, are
/// omitted.
pub(super) async fn handle(
    server: &Server,
    kind: &Kind,
    request: &AuthorizedRequest,
) -> Result<Response<Body>, Status> {
    let format = ResponseFormat::of(request, &[Form::Object, Form::Table])?;
    let subjects = subjects(server, kind, request).await?;
    let nodes: BTreeSet<String> = subjects.iter().map(|subject| subject.node.clone()).collect();
    let summaries = summaries(server, Vec::from_iter(nodes)).await?;
    let found =
        subjects.iter().filter_map(|subject| measure(kind, subject, summaries.get(&subject.node)?));
    format.computed(kind, request.target.name.as_deref(), found)
}

/// The uid by which a pod's kubelet knows it: for a mirror pod, that of its static pod.
pub(super) fn uid_on_node(pod: &Object) -> &str {
    pod.annotation(mirror_pod::ANNOTATION).unwrap_or_else(|| pod.uid())
}

/// A node or a pod whose metrics are requested.
struct Subject {
    key: Key,
    uid: String,
    labels: Option<Value>,
    node: String,
}

async fn subjects(
    server: &Server,
    kind: &Kind,
    request: &AuthorizedRequest,
) -> Result<Vec<Subject>, Status> {
    let of: &Kind = if kind.namespaced { &POD } else { &NODE };
    let subject = |object: Object| {
        let node = if kind.namespaced { of.scheme().node_name(&object)? } else { object.name() };
        let labels = object.get("/metadata/labels").cloned();
        let uid = uid_on_node(&object).to_owned();
        Some(Subject { key: object.key(), uid, labels, node: node.into() })
    };
    if request.target.name.is_some() {
        return Ok(Vec::from_iter(subject(
            server.registry.get(of, &resource::key(of, request)?).await?,
        )));
    }
    let which = ListOptions {
        selector: options::list(of, &request.query)?.selector,
        cached: true,
        ..ListOptions::default()
    };
    let mut listing =
        server.registry.listing(of, request.target.namespace.as_deref(), &which).await?;
    let mut all = Vec::new();
    while let Some(object) = listing.next().await? {
        all.extend(subject(object));
    }
    Ok(all)
}

/// The summaries of those nodes that answer. If all refuse, as simulated nodes do, the error says why.
async fn summaries(server: &Server, nodes: Vec<String>) -> Result<BTreeMap<String, Value>, Status> {
    let asked = nodes.len();
    let mut refused = 0;
    let mut answers = kubelets::get_all(server, nodes, SUMMARY_PATH, SUMMARY_LIMITS);
    let mut summaries = BTreeMap::new();
    while let Some((node, answer)) = answers.next().await {
        match answer.and_then(|body| serde_json::from_slice(&body).map_err(Status::internal)) {
            Ok(summary) => drop(summaries.insert(node, summary)),
            Err(refusal) if refusal.code == 400 => {
                refused += 1;
                if refused == asked {
                    return Err(refusal);
                }
            }
            Err(error) => logging::debug!(node, %error, "no metrics"),
        }
    }
    Ok(summaries)
}

fn measure(kind: &Kind, subject: &Subject, summary: &Value) -> Option<Object> {
    let usage = |stats: &Value| {
        let cpu = format!("{}n", stats["cpu"]["usageNanoCores"].as_u64()?);
        let memory = format!("{}Ki", stats["memory"]["workingSetBytes"].as_u64()? / 1024);
        Some(json!({"cpu": cpu, "memory": memory}))
    };
    let mut metrics = Object::new(kind, &subject.key);
    let mut stats = &summary["node"];
    if kind.namespaced {
        // The uid may be from an annotation, which anybody can give to a pod.
        let is_subject = |pod: &Value| {
            pod["uid"] == subject.uid
                && pod["namespace"].as_str() == subject.key.namespace.as_deref()
        };
        stats = list(&summary["pods"]).iter().find(|pod| is_subject(&pod["podRef"]))?;
        let container =
            |stats: &Value| Some(json!({"name": stats["name"], "usage": usage(stats)?}));
        metrics.set(
            "/containers",
            list(&stats["containers"]).iter().map(container).collect::<Option<Value>>()?,
        );
    } else {
        metrics.set("/usage", usage(stats)?);
    }
    if let Some(labels) = &subject.labels {
        metrics.set("/metadata/labels", labels.clone());
    }
    let time = stats["cpu"]["time"].as_str()?;
    metrics.set("/metadata/creationTimestamp", time);
    metrics.set("/timestamp", time);
    metrics.set("/window", summary["window"].as_str().unwrap_or(UPSTREAM_WINDOW));
    Some(metrics)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_summary_without_a_window_still_gives_a_duration() {
        let node =
            Subject { key: Key::cluster("n"), uid: "u".into(), labels: None, node: "n".into() };
        let cpu = json!({"time": "2026-01-01T00:00:00Z", "usageNanoCores": 1});
        let summary = json!({"node": {"cpu": cpu, "memory": {"workingSetBytes": 1024}}});
        let metrics = measure(&KINDS[0], &node, &summary).expect("it has both amounts");
        assert_eq!(metrics.text("/window"), Some("10s"));
    }

    #[test]
    fn a_uid_leads_to_no_pod_of_another_namespace() {
        let cpu = json!({"time": "2026-01-01T00:00:00Z"});
        let summary = json!({"pods": [{"podRef": {"namespace": "a", "uid": "u"}, "cpu": cpu}]});
        let is_shown = |namespace| {
            let key = Key::namespaced(namespace, "p");
            let pod = Subject { key, uid: "u".into(), labels: None, node: "n".into() };
            measure(&KINDS[1], &pod, &summary).is_some()
        };
        assert_eq!(["a", "b"].map(is_shown), [true, false]);
    }
}
