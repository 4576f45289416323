//! Reads the facts around a pod.

use jiff::Timestamp;
use object_model::resources::{self, PodResources};
use object_model::{Object, Status};
use pod_health::Facts;
use pod_health::why::{self, Explanation};

use super::reader::Reader;
use crate::{Client, Error, JSON, escape, with_query};

/// The most nodes whose pods are read to find their free room.
const MEASURED_MAX: usize = 20;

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
    let path = format!("/api/v1/namespaces/{}/pods/{}", escape(namespace), escape(name));
    let pod = client.get(&path, JSON).await?;
    let pod =
        Object::from_value(pod).ok_or_else(|| Error::Other("the server sent no pod".into()))?;
    Ok(explain(client, &pod).await)
}

pub(super) async fn explain(client: &Client, pod: &Object) -> Explanation {
    let mut search = Search { reader: Reader::beside(client, pod), facts: Facts::default() };
    match pod.text("/spec/nodeName").unwrap_or_default() {
        "" => {
            search.read_claims(pod).await;
            search.read_nodes(pod).await;
        }
        node => search.read_bound(pod, node).await,
    }
    let facts = Facts { gaps: search.reader.gaps, ..search.facts };
    why::explain(pod, &facts, Timestamp::now())
}

struct Search<'a> {
    reader: Reader<'a>,
    facts: Facts,
}

impl Search<'_> {
    async fn read_bound(&mut self, pod: &Object, node: &str) {
        for event in self.reader.events(pod).await {
            self.facts.warnings.add(&event);
        }
        match self.reader.get("the node", &format!("/api/v1/nodes/{}", escape(node))).await {
            Ok(node) => self.facts.nodes.extend(Object::from_value(node)),
            Err(error) => self.facts.is_node_deleted = error.code() == Some(404),
        }
    }

    async fn read_claims(&mut self, pod: &Object) {
        for name in why::claim_names(pod) {
            let path =
                self.reader.path("api/v1", &format!("persistentvolumeclaims/{}", escape(&name)));
            let claim = self.reader.get("claims", &path).await.ok().and_then(Object::from_value);
            if let Some(claim) =
                claim.filter(|claim| claim.text("/status/phase") == Some("Pending"))
            {
                let event = self.reader.events(&claim).await.pop();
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
        let all = self.reader.list("nodes", "/api/v1/nodes").await.unwrap_or_default();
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
        let path = with_query("/api/v1/pods", &[("fieldSelector", &selector)]);
        self.reader.list("the pods of all namespaces", &path).await
    }
}
