//! The roles and bindings that every cluster has, reconciled once at each start.
//!
//! An administrator's additions are kept and missing entries are restored, unless the object is
//! annotated with `rbac.authorization.kubernetes.io/autoupdate: "false"`.

use futures_util::StreamExt as _;
use serde_json::json;

use api::{Object, Status, rbac};
use controller_runtime::api::uid_precondition;
use controller_runtime::view::rbac::ClusterRole;
use registry::{Actor, Registry, Subresource, WriteOptions};

/// Made by `make_policy.py`.
const POLICY: &str = include_str!("policy.jsonl");
const API_VERSION: &str = "rbac.authorization.k8s.io/v1";
const AUTOUPDATE: &str = "rbac.authorization.kubernetes.io/autoupdate";
/// Objects that are written at once, and so share a sync of the store's log.
const AT_ONCE: usize = 16;

/// Writes what is missing. An object that is refused does not hold up the others.
pub(super) async fn reconcile(
    registry: &Registry,
    actor: &Actor,
    is_bare: bool,
) -> Result<(), Status> {
    let mut writes: Vec<_> = POLICY.lines().map(expected).collect();
    if !is_bare {
        writes.extend(own_roles());
    }

    let mut writes = futures_util::stream::iter(writes)
        .map(|object| Box::pin(reconcile_one(registry, actor, object)))
        .buffer_unordered(AT_ONCE);
    while let Some(written) = writes.next().await {
        match written {
            Err(status) if status.is_retryable() => return Err(status),
            Err(status) if !status.is_already_exists() => {
                logging::warn!("cannot write a default role or binding: {status}");
            }
            _ => {}
        }
    }
    Ok(())
}

fn expected(line: &str) -> Object {
    let object = serde_json::from_str(line).ok().and_then(Object::from_value);
    let mut object = object.expect("each line of the policy is an object");
    object.set_annotation(AUTOUPDATE, "true");
    object.set_label("kubernetes.io/bootstrapping", "rbac-defaults");
    object
}

/// What `view` and `edit`, and so `admin`, may do beyond upstream's: read the metrics of pods, as a role
/// of metrics-server allows, and work with pushed images, the Gateway API and VolumeSnapshots.
fn own_roles() -> [Object; 7] {
    let images = (pushed_images::GROUP, pushed_images::RESOURCE);
    let routes = (
        "gateway.networking.k8s.io",
        "gateways listenersets httproutes grpcroutes tlsroutes tcproutes udproutes referencegrants \
         backendtlspolicies",
    );
    let snapshots = ("snapshot.storage.k8s.io", "volumesnapshots");
    let writes = "create update patch delete deletecollection";
    [
        aggregated("metrics-reader", "view", ("metrics.k8s.io", "pods"), "get list"),
        aggregated("image-lister", "view", images, "list"),
        aggregated("image-pusher", "edit", images, "get create update delete"),
        aggregated("gateway-reader", "view", routes, "get list watch"),
        aggregated("gateway-editor", "edit", routes, writes),
        aggregated("volume-snapshot-reader", "view", snapshots, "get list watch"),
        aggregated("volume-snapshot-editor", "edit", snapshots, writes),
    ]
}

/// A part of the role `to`. It lacks the label of Kubernetes' own roles.
fn aggregated(name: &str, to: &str, (group, resources): (&str, &str), verbs: &str) -> Object {
    let [resources, verbs] = [resources, verbs].map(|words| Vec::from_iter(words.split(' ')));
    let role = json!({
        "kind": "ClusterRole",
        "metadata": {
            "name": format!("orchestrator:aggregated-{name}"),
            "labels": {format!("rbac.authorization.k8s.io/aggregate-to-{to}"): "true"},
            "annotations": {AUTOUPDATE: "true"},
        },
        "rules": [{"apiGroups": [group], "resources": resources, "verbs": verbs}],
    });
    Object::from_value(role).expect("made as an object")
}

async fn reconcile_one(registry: &Registry, actor: &Actor, desired: Object) -> Result<(), Status> {
    let kinds = registry.catalog().now();
    let key = desired.key();
    let kind = kinds.of(API_VERSION, desired.kind()).expect("the kinds of the policy are built in");
    match registry.find(kind, &key).await? {
        None => {}
        Some(stored) if stored.annotation(AUTOUPDATE) == Some("false") => return Ok(()),
        // The role of a binding cannot change.
        Some(stored) if stored.get("/roleRef") != desired.get("/roleRef") => {
            registry.delete(actor, kind, &key, &uid_precondition(stored.uid())).await?;
        }
        Some(stored) => {
            let completed = complete(stored.clone(), &desired);
            if completed != stored {
                let options = WriteOptions::default();
                registry.update(actor, kind, &key, Subresource::Main, completed, &options).await?;
            }
            return Ok(());
        }
    }
    registry.create(actor, kind, desired, &WriteOptions::strict()).await.map(drop)
}

/// The stored object plus the labels, subjects and rules that it lacks of the desired one.
fn complete(mut stored: Object, desired: &Object) -> Object {
    for (key, value) in desired.labels() {
        if stored.label(key).is_none() {
            stored.set_label(key, value);
        }
    }
    if stored.annotation(AUTOUPDATE).is_none() {
        stored.set_annotation(AUTOUPDATE, "true");
    }
    if desired.get("/aggregationRule").is_none() {
        stored.remove("/aggregationRule");
    }
    for field in ["/subjects", "/aggregationRule/clusterRoleSelectors"] {
        desired.items(field).iter().for_each(|item| stored.add_item(field, item));
    }
    let rules = |role: &Object| role.typed::<ClusterRole>().unwrap_or_default().rules;
    let held = rules(&stored);
    let missing = rbac::uncovered(&held, &rules(desired)).unwrap_or_default();
    if !missing.is_empty() {
        stored.set("/rules", json!([held, missing].concat()));
    }
    stored
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_missing_comes_back_and_what_was_added_stays() {
        for desired in POLICY.lines().map(expected).chain(own_roles()) {
            assert_eq!(complete(desired.clone(), &desired), desired);
        }
        let rule = |verbs: &[&str]| json!({"verbs": verbs, "nonResourceURLs": ["/a"]});
        let role = |verbs| expected(&json!({"rules": [rule(verbs)]}).to_string());
        let completed = complete(role(&["get", "put"]), &role(&["get", "post"]));
        assert_eq!(completed.items("/rules"), [rule(&["get", "put"]), rule(&["post"])]);
    }
}
