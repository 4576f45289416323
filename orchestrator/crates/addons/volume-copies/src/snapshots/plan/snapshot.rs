//! A VolumeSnapshot: it gets a class and a content, shows that content's status, and takes it along
//! when it is deleted.

use std::sync::Arc;

use jiff::Timestamp;
use serde_json::{Value, json};

use api::quantity::Format;
use api::{Key, Quantity};
use controller_runtime::local_path::PROVISIONER;
use controller_runtime::view::{ObjectRef, Typed as _};

use super::action::{Failure, report};
use super::{Action, Cluster, Edit, Source};
use crate::snapshots::objects::{
    API_VERSION, CLAIM_AS_SOURCE, CONTENT_BOUND, Class, Content, SNAPSHOT_AS_SOURCE,
    SNAPSHOT_BOUND, Snapshot,
};

pub(super) fn plan(cluster: &Cluster, snapshot: &Snapshot, now: Timestamp) -> Vec<Action> {
    let content = cluster.caches.contents.get(&snapshot.content());
    let content = content.as_deref();
    if !content.map_or_else(|| is_ours(cluster, snapshot), Content::is_ours) {
        return Vec::new();
    }
    if snapshot.meta.is_deleting() {
        return delete(cluster, snapshot, content.filter(|it| it.is_bound_to(snapshot)));
    }

    let planned = match (content, snapshot.claim()) {
        (Some(content), _) => bind(snapshot, content),
        // Another copy would have later files under the old name.
        (None, Some(claim)) if !snapshot.was_bound() => create(cluster, snapshot, &claim),
        (None, _) => Err(("SnapshotContentMissing", "VolumeSnapshotContent is missing".to_owned())),
    };
    planned.unwrap_or_else(|failure| report(snapshot, &snapshot.status, failure, now))
}

/// Whether a snapshot without a content is for our driver. Its class decides, or else its claim.
/// One that has neither is ours unless the cluster has another driver.
fn is_ours(cluster: &Cluster, snapshot: &Snapshot) -> bool {
    let caches = &cluster.caches;
    let class = snapshot.spec.volume_snapshot_class_name.as_ref();
    let class = class.and_then(|name| caches.classes.get(&Key::cluster(name)));
    match (class, snapshot.claim().and_then(|key| caches.claims.get(&key))) {
        (Some(class), _) => class.is_ours(),
        (None, Some(claim)) if cluster.is_ours(&claim) => true,
        (None, _) => caches.classes.list().iter().all(|class| class.is_ours()),
    }
}

/// The next steps towards a snapshot's content: its class, the finalizers, then the content itself.
fn create(cluster: &Cluster, snapshot: &Snapshot, claim: &Key) -> Result<Vec<Action>, Failure> {
    let failed = |why: String| {
        let message = format!("Failed to create snapshot content with error {why}");
        ("SnapshotContentCreationFailed", message)
    };

    let Some(class) = &snapshot.spec.volume_snapshot_class_name else {
        // Until the claim has our volume, the default class of another driver may be the right one.
        cluster.bound(claim).map_err(failed)?;
        let name = default_class(cluster)?.meta.name.clone();
        return Ok(vec![Action::update(
            snapshot,
            Edit::Set("/spec/volumeSnapshotClassName", name),
        )]);
    };
    let class = cluster.caches.classes.get_well_formed(&Key::cluster(class)).ok_or_else(|| {
        let why = format!("volumesnapshotclass.snapshot.storage.k8s.io {class:?} not found");
        ("GetSnapshotClassFailed", format!("Failed to get snapshot class with error {why}"))
    })?;
    if !class.parameters.is_empty() {
        return Err(failed(format!(
            "the parameters of class {} are not supported",
            class.meta.name
        )));
    }

    let source = cluster.bound(claim).map_err(failed)?;
    let protect = source.protect(CLAIM_AS_SOURCE).map_err(failed)?;
    if !snapshot.meta.has_finalizer(SNAPSHOT_AS_SOURCE) {
        return Ok(vec![Action::update(snapshot, Edit::AddFinalizer(SNAPSHOT_AS_SOURCE))]);
    }

    let meta = &snapshot.meta;
    let content = json!({
        "apiVersion": API_VERSION, "kind": "VolumeSnapshotContent",
        "metadata": {"name": snapshot.content().name, "finalizers": [CONTENT_BOUND]},
        "spec": {
            "driver": PROVISIONER,
            "deletionPolicy": class.deletion_policy,
            "volumeSnapshotClassName": class.meta.name,
            "source": {"volumeHandle": source.volume.meta.name},
            "sourceVolumeMode": "Filesystem",
            "volumeSnapshotRef": {
                "apiVersion": API_VERSION, "kind": "VolumeSnapshot",
                "namespace": meta.namespace, "name": meta.name, "uid": meta.uid,
            },
        },
    });
    let message = format!("Waiting for a snapshot {} to be created.", meta.key());
    let event = Action::normal(snapshot, "CreatingSnapshot", message);
    Ok(protect.into_iter().chain([Action::Create(Content::kind(), content), event]).collect())
}

fn default_class(cluster: &Cluster) -> Result<Arc<Class>, Failure> {
    let mut classes = cluster.caches.classes.list();
    classes.retain(|class| class.is_our_default());
    let why = match &classes[..] {
        [only] => return Ok(Arc::clone(only)),
        [] => "cannot find default snapshot class".to_owned(),
        several => format!("{} default snapshot classes were found", several.len()),
    };
    let message = format!("Failed to set default snapshot class with error {why}");
    Err(("SetDefaultSnapshotClassFailed", message))
}

/// Binds a snapshot to its content, and mirrors the content's status. The content decides which
/// snapshot it serves, since a user can name any content in a snapshot.
fn bind(snapshot: &Snapshot, content: &Content) -> Result<Vec<Action>, Failure> {
    let meta = &snapshot.meta;
    let name = &content.meta.name;
    let mismatch = match (snapshot.claim().is_some(), content.volume().is_some()) {
        (true, false) => Some("pre-provisioned while expecting a dynamically provisioned one"),
        (false, true) => Some("dynamically provisioned while expecting a pre-provisioned one"),
        _ => None,
    };
    if let Some(mismatch) = mismatch {
        return Err(("SnapshotContentMismatch", format!("VolumeSnapshotContent is {mismatch}")));
    }

    let is_reserved = content.snapshot() == meta.key() && content.snapshot_uid().is_empty();
    if is_reserved && content.volume().is_none() {
        let edit = Edit::Set("/spec/volumeSnapshotRef/uid", meta.uid.clone());
        return Ok(vec![Action::update(content, edit)]);
    }
    if !content.is_bound_to(snapshot) {
        let message = format!("VolumeSnapshotContent [{name}] is bound to a different snapshot");
        return Err(("SnapshotContentMisbound", message));
    }

    let mut finalizers = vec![SNAPSHOT_AS_SOURCE];
    if content.deletes_files() {
        finalizers.push(SNAPSHOT_BOUND);
    }
    let missing = finalizers.into_iter().filter(|name| !meta.has_finalizer(name));
    let edits = Vec::from_iter(missing.map(Edit::AddFinalizer));
    if !edits.is_empty() {
        return Ok(vec![Action::Update(ObjectRef::to(snapshot), edits)]);
    }

    Ok(show_status(snapshot, content))
}

fn show_status(snapshot: &Snapshot, content: &Content) -> Vec<Action> {
    let status = status_of(content);
    // An error that only upstream's controller has written is no reason to write.
    let mut fields = status.as_object().into_iter().flatten();
    if fields.all(|(field, value)| snapshot.status[field] == *value) {
        return Vec::new();
    }

    let becomes_ready = status["readyToUse"] == true && !snapshot.is_ready();
    let mut actions = vec![Action::update(snapshot, Edit::Status(status))];
    if becomes_ready {
        let key = snapshot.meta.key();
        let created = format!("Snapshot {key} was successfully created.");
        actions.push(Action::normal(snapshot, "SnapshotCreated", created));
        let ready = format!("Snapshot {key} is ready to use.");
        actions.push(Action::normal(snapshot, "SnapshotReady", ready));
    }
    actions
}

/// The status of a snapshot that is bound to `content`.
fn status_of(content: &Content) -> Value {
    let source = &content.status;
    let mut status = json!({
        "boundVolumeSnapshotContentName": content.meta.name,
        "readyToUse": source["readyToUse"] == true,
    });

    let nanoseconds = source["creationTime"].as_i64().map(i128::from);
    if let Some(time) = nanoseconds.and_then(|it| Timestamp::from_nanosecond(it).ok()) {
        status["creationTime"] = api::time::seconds(time).into();
    }
    if let Some(bytes) = source["restoreSize"].as_i64() {
        status["restoreSize"] = Quantity::from_units(bytes).to_text(Format::Binary).into();
    }
    if source["error"].is_object() {
        status["error"] = source["error"].clone();
    }
    status
}

/// Releases a deleted snapshot once no claim waits to be filled from it. Under the policy `Delete`
/// its content is deleted first.
fn delete(cluster: &Cluster, snapshot: &Snapshot, content: Option<&Content>) -> Vec<Action> {
    let meta = &snapshot.meta;
    let held = [SNAPSHOT_AS_SOURCE, SNAPSHOT_BOUND].into_iter().filter(|it| meta.has_finalizer(it));
    let edits = Vec::from_iter(held.map(Edit::RemoveFinalizer));
    if edits.is_empty() {
        return Vec::new();
    }

    let dependents = cluster.dependents(&Source::Snapshot(meta.key()), meta);
    if let Some(claim) = dependents.first()
        && content.is_some()
        && snapshot.is_ready()
    {
        let message = format!("Snapshot is being used to restore a PVC: {}", claim.meta.name);
        return vec![Action::warning(snapshot, "SnapshotDeletePending", message)];
    }

    let content = content.filter(|it| it.deletes_files() && !it.meta.is_deleting());
    let delete = content.map(|it| Action::Delete(ObjectRef::to(it)));
    delete.into_iter().chain([Action::Update(ObjectRef::to(snapshot), edits)]).collect()
}
