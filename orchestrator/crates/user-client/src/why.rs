//! Reads a pod and the facts around it with the user's own rights, so their explanation reveals
//! nothing that the user may not read. Only the pod itself must be readable.

use jiff::Timestamp;
use object_model::resources::{self, PodResources};
use object_model::{Object, Status};
use pod_health::why::{self, Explanation};
use pod_health::{Facts, event_uid, last_seen};
use serde_json::Value;

use crate::{Client, Error, JSON, escape, with_query};

/// The most nodes whose pods are read to find their free room.
const MEASURED_MAX: usize = 20;
const PAGE: &str = "500";

/// Says why a pod waits and what would let it run.
#[tasks::boxed]
pub async fn explain_pod(
    client: &Client,
    namespace: &str,
    name: &str,
) -> Result<Explanation, Error> {
    if let Some(bad) = [namespace, name].into_iter().find(|name| matches!(*name, "" | "." | "..")) {
        return Err(Status::bad_request(format!("{bad:?} is not a valid name")).into());
    }
    let prefix = format!("/api/v1/namespaces/{}", escape(namespace));
    let pod = client.get(&format!("{prefix}/pods/{}", escape(name)), JSON).await?;
    let pod =
        Object::from_value(pod).ok_or_else(|| Error::Other("the server sent no pod".into()))?;
    let mut reader = Reader { client, prefix, facts: Facts::default() };
    match pod.text("/spec/nodeName").unwrap_or_default() {
        "" => {
            reader.read_claims(&pod).await;
            reader.read_nodes(&pod).await;
        }
        node => reader.read_bound(&pod, node).await,
    }
    Ok(why::explain(&pod, &reader.facts, Timestamp::now()))
}

struct Reader<'a> {
    client: &'a Client,
    /// The path of the pod's namespace.
    prefix: String,
    facts: Facts,
}

impl Reader<'_> {
    async fn read_bound(&mut self, pod: &Object, node: &str) {
        for event in self.events(pod).await {
            self.facts.warnings.add(&event);
        }
        match self.get("the node", &format!("/api/v1/nodes/{}", escape(node))).await {
            Ok(node) => self.facts.nodes.extend(Object::from_value(node)),
            Err(error) => self.facts.is_node_deleted = error.code() == Some(404),
        }
    }

    async fn read_claims(&mut self, pod: &Object) {
        for name in why::claim_names(pod) {
            let path = format!("{}/persistentvolumeclaims/{}", self.prefix, escape(&name));
            let claim = self.get("claims", &path).await.ok().and_then(Object::from_value);
            if let Some(claim) =
                claim.filter(|claim| claim.text("/status/phase") == Some("Pending"))
            {
                let event = self.events(&claim).await.pop();
                self.facts.claims.push((claim, event));
            }
        }
    }

    async fn read_nodes(&mut self, pod: &Object) {
        let nominated = pod.text("/status/nominatedNodeName").unwrap_or_default();
        if !nominated.is_empty() {
            let priority = |pod: &Object| pod.int("/spec/priority").unwrap_or(0);
            let mut victims = self.pods_on(nominated).await.unwrap_or_default();
            victims.retain(|other| other.is_deleting() && priority(other) < priority(pod));
            self.facts.victims = victims.iter().map(|victim| victim.key().to_string()).collect();
            return;
        }
        let reasons = why::reasons(pod);
        if reasons.is_empty() {
            return;
        }
        let all = self.list("nodes", "/api/v1/nodes", "").await.unwrap_or_default();
        if let Some(resource) = reasons.iter().find_map(why::Reason::insufficient_resource) {
            for node in why::largest_first(pod, &all, resource).into_iter().take(MEASURED_MAX) {
                let Some(pods) = self.pods_on(node.name()).await else { break };
                let sum = self.facts.requested.entry(node.name().to_owned()).or_default();
                for other in &pods {
                    resources::add(sum, &PodResources::effective_of(other).requests);
                }
            }
        }
        self.facts.nodes = all;
    }

    async fn pods_on(&mut self, node: &str) -> Option<Vec<Object>> {
        let selector = format!("spec.nodeName={node},status.phase!=Succeeded,status.phase!=Failed");
        self.list("the pods of all namespaces", "/api/v1/pods", &selector).await
    }

    /// The events of an object, the newest last.
    async fn events(&mut self, object: &Object) -> Vec<Value> {
        let uid = event_uid(object);
        let selector = format!("involvedObject.name={},involvedObject.uid={uid}", object.name());
        let path = format!("{}/events", self.prefix);
        let mut events = self.list("events", &path, &selector).await.unwrap_or_default();
        events.sort_by_key(|event| last_seen(event.as_value()));
        events.into_iter().map(Object::into_value).collect()
    }

    async fn list(&mut self, what: &str, path: &str, selector: &str) -> Option<Vec<Object>> {
        let mut all = Vec::new();
        let mut token = String::new();
        loop {
            let query = [("fieldSelector", selector), ("limit", PAGE), ("continue", &token)];
            let mut page = self.get(what, &with_query(path, &query)).await.ok()?;
            for item in std::mem::take(page.get_mut("items")?.as_array_mut()?) {
                let mut object = Object::from_value(item)?;
                // These are most of a node's size.
                object.remove("/metadata/managedFields");
                object.remove("/status/images");
                all.push(object);
            }
            page["metadata"]["continue"].as_str().unwrap_or_default().clone_into(&mut token);
            if token.is_empty() {
                return Some(all);
            }
        }
    }

    /// Notes a failure as a gap in the facts, unless the object does not exist.
    async fn get(&mut self, what: &str, path: &str) -> Result<Value, Error> {
        self.client.get(path, JSON).await.inspect_err(|error| match error.code() {
            Some(404) => {}
            Some(403) => _ = self.facts.gaps.insert(format!("{what} (forbidden)")),
            _ => _ = self.facts.gaps.insert(format!("{what} ({})", error.message())),
        })
    }
}
