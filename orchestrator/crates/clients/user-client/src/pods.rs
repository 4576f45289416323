//! The pod that stands for a workload or a Service, as kubectl chooses it.

use std::cmp::Reverse;

use object_model::{LabelSelector, Object};

use crate::{Client, Error, JSON, Resource, pages, with_query};

/// The resource of pods, for which no discovery is needed.
pub fn resource() -> Resource {
    let version = "v1".into();
    let plural = "pods".into();
    Resource { version, plural, namespaced: true, ..Resource::default() }
}

/// The best of the pods with these labels, and among how many it was chosen.
#[tasks::boxed]
pub async fn best(
    client: &Client,
    namespace: &str,
    selector: &str,
) -> Result<Option<(Object, usize)>, Error> {
    let path = with_query(&resource().path(Some(namespace), None), &[("labelSelector", selector)]);
    let found = pages::items(client.get(&path, JSON).await?);
    let count = found.len();
    Ok(found.into_iter().filter_map(Object::from_value).min_by_key(rank).map(|pod| (pod, count)))
}

/// The selector of an object's pods, unless it would select none or all.
pub fn selector(object: &Object) -> Option<String> {
    let selector = object.get("/spec/selector")?;
    let selector = match object.kind() {
        "Service" | "ReplicationController" => LabelSelector::from_map(selector),
        _ => LabelSelector::from_json(selector)?,
    };
    (!selector.is_everything()).then(|| selector.to_text())
}

/// The pod that is most likely to work and to stay has the lowest.
fn rank(pod: &Object) -> impl Ord + use<> {
    let is_scheduled = pod.text("/spec/nodeName").is_some();
    let is_running = pod.text("/status/phase") == Some("Running");
    let ready = pod.condition("Ready").filter(|ready| ready["status"] == "True");
    let ready_since =
        ready.and_then(|ready| object_model::time::parse(ready["lastTransitionTime"].as_str()?));
    let containers = pod.items("/status/containerStatuses").iter();
    let restarts = containers.filter_map(|status| status["restartCount"].as_i64()).max();
    let health = Reverse((is_scheduled, is_running, ready.is_some(), !pod.is_deleting()));
    (health, ready_since, restarts, pod.creation_timestamp())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn object(value: Value) -> Object {
        Object::from_value(value).expect("an object")
    }

    #[test]
    fn the_pod_that_has_been_ready_longest_is_chosen() {
        let pod = |phase, ready, since: &str| {
            let time = format!("2020-01-01T00:00:{since}Z");
            let ready = json!({"type": "Ready", "status": ready, "lastTransitionTime": time});
            object(
                json!({"spec": {"nodeName": "a"}, "status": {"phase": phase, "conditions": [ready]}}),
            )
        };
        let best_first = [
            pod("Running", "True", "10"),
            pod("Running", "True", "20"),
            pod("Running", "False", "00"),
            pod("Pending", "False", "00"),
            object(json!({})),
        ];
        assert!(best_first.windows(2).all(|pair| rank(&pair[0]) < rank(&pair[1])));
    }
}
