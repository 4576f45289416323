//! Reads the objects that have no rules of their own, and so are judged by their conditions.

use object_model::{Key, Object};
use pod_health::why::Explanation;
use pod_health::why::related::Subject;
use pod_health::why::reported;

use super::is_pod;
use super::namespace::RESOURCES;
use super::reader::{Reader, is_not_found, namespace};
use crate::rewind::{BUILT_IN_GROUPS, resources};

/// The longest chain of controllers that is followed: pod, ReplicaSet, Deployment, and two operators.
const OWNERS_MAX: usize = 4;

/// Goes on with what an operator has made for the object.
pub(super) async fn explain(reader: &mut Reader, object: &Object) -> Explanation {
    let mut explanation = reported::explain(object);
    if let Some(home) = object.namespace().filter(|_| is_custom(object.api_version())) {
        let mut owned = reader.list_each(&RESOURCES, home).await;
        owned.extend(reader.list_each(&["pods"], home).await);
        owned.retain(|it| {
            // The operator of a roll-out keeps its old ReplicaSets.
            it.controller().is_some_and(|owner| owner.uid == object.uid())
                && it.int("/spec/replicas") != Some(0)
        });
        explanation.blockers = owned;
    }
    explanation
}

/// The custom resources and disruption budgets that report a problem. With `None` those of all
/// namespaces, and the nodes and custom resources of the cluster.
pub(super) async fn roots(reader: &mut Reader, namespace: Option<&str>) -> Vec<Object> {
    let mut found =
        reader.list_each(&["poddisruptionbudgets"], namespace.unwrap_or_default()).await;
    if namespace.is_none() {
        found.extend(reader.list_each(&["nodes"], "").await);
    }
    found.retain(is_root);

    let discovery = reader.discovery().await;
    for resource in resources(&discovery) {
        if !is_custom(&resource.api_version()) || (namespace.is_some() && !resource.namespaced) {
            continue;
        }
        match reader.try_list(resource.path(namespace, None)).await {
            Ok(list) => found.extend(list.iter().filter(|it| is_root(it)).cloned()),
            Err(error) if is_not_found(&error) => {}
            Err(error) => reader.note("some custom resources", &error),
        }
        if reader.is_cut_off {
            break;
        }
    }
    found
}

/// Whether an object is examined for its conditions. An operator reports on those that it has made.
pub(super) fn is_root(object: &Object) -> bool {
    let has_rules = is_pod(object) || Subject::of(object.api_version(), object.kind()).is_some();
    !has_rules
        && reported::has_problem(object)
        && object.controller().is_none_or(|owner| !is_custom(owner.api_version))
}

/// The object that a user has written: the last readable one in the chain of controllers.
pub(super) async fn top_owner(reader: &mut Reader, object: &Object) -> Object {
    let mut top = object.clone();
    for _ in 0..OWNERS_MAX {
        let Some(owner) = top.controller() else { break };
        let discovery = reader.discovery().await;
        let resource = discovery.of_kind(owner.api_version, owner.kind);
        let Some(resource) = resource.filter(|resource| resource.namespaced) else { break };

        match reader.try_get_any(resource, &Key::namespaced(namespace(&top), owner.name)).await {
            Ok(owner) => top = owner,
            Err(_) => break,
        }
    }
    top
}

pub(super) fn is_custom(api_version: &str) -> bool {
    api_version.split_once('/').is_some_and(|(group, _)| !BUILT_IN_GROUPS.contains(&group))
}
