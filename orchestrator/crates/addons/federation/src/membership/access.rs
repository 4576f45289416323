//! Gives each ClusterProfile a namespace, a Lease and roles, and takes them away when it is deleted.

use std::time::Duration;

use jiff::Timestamp;
use serde_json::{Value, json};

use super::token::JOINERS;
use super::{KEY_ANNOTATION, MEMBERS, USER_PREFIX, lease_key, user};
use crate::connection::found;
use crate::hub::Hub;
use crate::member::Member;
use crate::names::{
    API_VERSION, CLUSTER_PROFILE, GROUP, Kind, LEASE, NAMESPACE, SYSTEM_NAMESPACE,
    member_namespace, member_of_namespace,
};
use crate::reconcile::Reconciled;
use crate::{Api, Error};
use api::{Key, Object};
use controller_runtime::WorkQueue;

const RBAC: &str = "rbac.authorization.k8s.io/v1";
const CLUSTER_ROLE: Kind = Kind::new(RBAC, "ClusterRole", "clusterroles");
const CLUSTER_ROLE_BINDING: Kind = Kind::new(RBAC, "ClusterRoleBinding", "clusterrolebindings");
const ROLE_BINDING: Kind = Kind::new(RBAC, "RoleBinding", "rolebindings");
const FLOW_SCHEMA: Kind = Kind::new("flowcontrol.apiserver.k8s.io/v1", "FlowSchema", "flowschemas");

/// What a member may do in its own namespace.
const MEMBER_ROLE: &str = "system:federation:member";
const JOINER_ROLE: &str = "system:federation:joiner";
/// Marks the namespace of a cluster set's ClusterProfiles, and so a hub.
pub(crate) const CLUSTER_SET_LABEL: &str = "multicluster.x-k8s.io/clusterset";
const FINALIZER: &str = "federation.orchestrator.local/member";
const REMOVAL_POLL_MIN: Duration = Duration::from_millis(250);
const REMOVAL_POLL_MAX: Duration = Duration::from_secs(30);
/// The kinds to which [`MEMBER_ROLE`] lets a member add finalizers.
const WRITABLE: [Kind; 3] = [
    LEASE,
    Kind::new(API_VERSION, "ExportedService", "exportedservices"),
    Kind::new(API_VERSION, "ExportedNetwork", "exportednetworks"),
];

/// Applies what all members share.
pub(crate) async fn install(api: &Api) -> Result<(), Error> {
    let labels = json!({"metadata": {"labels": {CLUSTER_SET_LABEL: "federation"}}});
    apply(api, NAMESPACE, &Key::cluster(SYSTEM_NAMESPACE), labels).await?;
    let rules = [
        rule(GROUP, "works importednetworks", "get list watch", None),
        rule(GROUP, "works/status", "patch update", None),
        rule(GROUP, "importedservices", "get list watch delete", None),
        rule(GROUP, "exportedservices exportednetworks", "*", None),
        rule("coordination.k8s.io", "leases", "get list watch patch", None),
    ];
    apply(api, CLUSTER_ROLE, &Key::cluster(MEMBER_ROLE), json!({"rules": rules})).await?;
    let joiner = Key::cluster(JOINER_ROLE);
    apply(api, CLUSTER_ROLE, &joiner, json!({"rules": certificate_rules()})).await?;
    apply(api, CLUSTER_ROLE_BINDING, &joiner, binding(JOINER_ROLE, "Group", JOINERS)).await?;
    // A busy hub must not take its members for silent.
    let mut leases = rule("coordination.k8s.io", "leases", "*", None);
    leases["namespaces"] = json!(["*"]);
    let members = json!({"kind": "Group", "group": {"name": MEMBERS}});
    let schema = json!({"spec": {
        "priorityLevelConfiguration": {"name": "node-high"},
        "matchingPrecedence": 400,
        "distinguisherMethod": {"type": "ByUser"},
        "rules": [{"subjects": [members], "resourceRules": [leases]}],
    }});
    apply(api, FLOW_SCHEMA, &Key::cluster("federation-member-leases"), schema).await
}

pub(crate) async fn run(hub: &Hub, grace_period: Duration) {
    let api = &hub.api;
    let profiles = api.project(CLUSTER_PROFILE.list_path(Some(SYSTEM_NAMESPACE)), |profile| {
        Some((profile.is_deleting(), profile.annotation(KEY_ANNOTATION).map(str::to_owned)))
    });
    let leases = api.project(LEASE.list_path(None), |_| Some(()));
    let queue = WorkQueue::default();
    let changed = queue.clone();
    let lost = queue.clone();
    profiles.on_change(move |key, _, _| changed.add(key.name.clone()));
    // The Lease also goes when its namespace is deleted by mistake.
    leases.on_change(move |key, _, new| {
        if let (Some(name), None) = (key.namespace.as_deref().and_then(member_of_namespace), new) {
            lost.add(name.to_owned());
        }
    });
    let controller =
        hub.runner.run("access", 4, &queue, |name| Box::pin(reconcile(api, name, grace_period)));
    tokio::join!(profiles.run(), leases.run(), controller);
}

/// Whether the last step of [`grant`] is done.
pub(super) async fn is_granted(api: &Api, name: &str) -> Result<bool, Error> {
    Ok(api.get(&CLUSTER_ROLE_BINDING.path(&own_role(name))).await?.is_some())
}

async fn reconcile(api: &Api, name: String, grace_period: Duration) -> Reconciled {
    let path = CLUSTER_PROFILE.path(&Member::key(&name));
    let Some(mut profile) = api.get(&path).await? else { return revoke(api, &name).await };
    if profile.is_deleting() {
        let again = revoke(api, &name).await?;
        if again.is_none() && profile.remove_finalizer(FINALIZER) {
            api.update(&path, profile.as_value()).await?;
            logging::info!(member = name, "the member is removed");
        }
        return Ok(again);
    }
    if !profile.has_finalizer(FINALIZER) {
        profile.add_finalizer(FINALIZER);
        api.update(&path, profile.as_value()).await?;
    }
    apply(api, NAMESPACE, &Key::cluster(member_namespace(&name)), json!({})).await?;
    let spec = json!({"holderIdentity": name, "leaseDurationSeconds": grace_period.as_secs()});
    apply(api, LEASE, &lease_key(&name), json!({"spec": spec})).await?;
    if let Some(key_hash) = profile.annotation(KEY_ANNOTATION) {
        grant(api, &name, &user(&name, key_hash)).await?;
    }
    Ok(None)
}

async fn grant(api: &Api, name: &str, user: &str) -> Result<(), Error> {
    apply(api, ROLE_BINDING, &role_binding(name), binding(MEMBER_ROLE, "User", user)).await?;
    let role = own_role(name);
    let mut rules = certificate_rules();
    rules.push(rule("multicluster.x-k8s.io", CLUSTER_PROFILE.plural, "get delete", Some(name)));
    apply(api, CLUSTER_ROLE, &role, json!({"rules": rules})).await?;
    apply(api, CLUSTER_ROLE_BINDING, &role, binding(&role.name, "User", user)).await
}

/// Asks to run again until the namespace is gone.
async fn revoke(api: &Api, name: &str) -> Reconciled {
    api.delete(&CLUSTER_ROLE_BINDING.path(&own_role(name)), None).await?;
    api.delete(&CLUSTER_ROLE.path(&own_role(name)), None).await?;
    api.delete(&ROLE_BINDING.path(&role_binding(name)), None).await?;
    let path = NAMESPACE.path(&Key::cluster(member_namespace(name)));
    let Some(namespace) = api.get(&path).await? else { return Ok(None) };
    if !namespace.is_deleting() {
        api.delete(&path, None).await?;
    }
    clear_finalizers(api, namespace.name()).await?;
    Ok(Some(removal_poll(namespace.deletion_timestamp(), Timestamp::now())))
}

/// Keeps a member from holding up the deletion of its namespace.
async fn clear_finalizers(api: &Api, namespace: &str) -> Result<(), Error> {
    for kind in WRITABLE {
        let mut held = Vec::new();
        let mut add =
            |object: Object| held.extend(object.finalizers().next().map(|_| object.key()));
        api.list_each(&kind.list_path(Some(namespace)), &mut add).await?;
        for key in held {
            found(api.merge(&kind.path(&key), &json!({"metadata": {"finalizers": null}})).await)?;
        }
    }
    Ok(())
}

/// The pause grows with the time for which the namespace has been terminating.
fn removal_poll(deleted: Option<Timestamp>, now: Timestamp) -> Duration {
    let age = now.duration_since(deleted.unwrap_or(now)).unsigned_abs();
    (age / 10).clamp(REMOVAL_POLL_MIN, REMOVAL_POLL_MAX)
}

/// The ClusterRole with which a member renews its certificate and leaves, and its binding.
fn own_role(name: &str) -> Key {
    Key::cluster(format!("{USER_PREFIX}{name}"))
}

fn role_binding(name: &str) -> Key {
    Key::namespaced(member_namespace(name), MEMBER_ROLE)
}

fn certificate_rules() -> Vec<Value> {
    vec![
        rule("certificates.k8s.io", "certificatesigningrequests", "create get", None),
        rule("", "configmaps", "get", Some("kube-root-ca.crt")),
    ]
}

fn rule(group: &str, resources: &str, verbs: &str, name: Option<&str>) -> Value {
    let [resources, verbs] = [resources, verbs].map(|words| Value::from_iter(words.split(' ')));
    let mut rule = json!({"apiGroups": [group], "resources": resources, "verbs": verbs});
    if let Some(name) = name {
        rule["resourceNames"] = json!([name]);
    }
    rule
}

fn binding(role: &str, kind: &str, subject: &str) -> Value {
    let group = "rbac.authorization.k8s.io";
    json!({
        "roleRef": {"apiGroup": group, "kind": CLUSTER_ROLE.kind, "name": role},
        "subjects": [{"apiGroup": group, "kind": kind, "name": subject}],
    })
}

async fn apply(api: &Api, kind: Kind, key: &Key, fields: Value) -> Result<(), Error> {
    api.apply(&kind.path(key), &kind.object(key, fields)).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_removal_that_lasts_is_checked_less_often() {
        let poll =
            |age| removal_poll(Some(Timestamp::UNIX_EPOCH), Timestamp::from_second(age).unwrap());
        assert_eq!(
            [1, 20, 9999].map(poll),
            [REMOVAL_POLL_MIN, Duration::from_secs(2), REMOVAL_POLL_MAX]
        );
    }
}
