//! Adoption and release of objects by label selector, like upstream's `ControllerRefManager`.
//!
//! An object with a controller reference belongs to that owner alone. An owner *adopts* the orphans
//! that its selector matches, and *releases* its objects that no longer match, so that a user can
//! take a pod out of a set by changing a label. A terminating object never changes its owner.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use super::parallel;
use super::summaries::Delta;
use crate::write;
use api::{Kind, LabelSelector, Object, Status};
use controller_runtime::view::{Index, Meta, ObjectRef, Pod, Typed, View};
use controller_runtime::{Cache, Error, Next};
use master_runtime::Api;
use registry::Subresource;

/// The delay before an owner runs again after adopting or releasing. The changed pods requeue it
/// sooner, unless the write has changed nothing.
const RECHECK: Duration = Duration::from_secs(1);

/// An owner's candidate objects, grouped by the action they need.
#[derive(Debug)]
pub(super) struct Claim<T> {
    /// Objects that the owner controls and keeps.
    pub(super) owned: Vec<Arc<T>>,
    /// Orphans to adopt.
    pub(super) adopt: Vec<Arc<T>>,
    /// Objects that no longer match the selector.
    pub(super) release: Vec<Arc<T>>,
    /// A finalizer that is added on adoption and removed on release, so that no object vanishes
    /// before the owner sees it.
    pub(super) finalizer: Option<&'static str>,
}

/// The objects that name the owner, and the orphans of its namespace that it selects.
pub(super) fn candidates<T: View>(
    cache: &Cache<T>,
    owner: &Meta,
    selector: &LabelSelector,
) -> Vec<Arc<T>> {
    with_orphans(cache.by(Index::Owner, &owner.uid), cache, owner, selector)
}

/// Adds the orphans that the owner selects to some of its objects.
pub(super) fn with_orphans<T: View>(
    mut all: Vec<Arc<T>>,
    cache: &Cache<T>,
    owner: &Meta,
    selector: &LabelSelector,
) -> Vec<Arc<T>> {
    let mut orphans = cache.unmanaged_matching(&owner.namespace, selector);
    if !orphans.is_empty() {
        // An object with a non-controller reference to the owner is in both lists.
        let named: HashSet<&str> = all.iter().map(|object| object.meta().uid.as_str()).collect();
        orphans.retain(|orphan| !named.contains(orphan.meta().uid.as_str()));
    }
    all.extend(orphans);
    all
}

/// Decides which candidates the owner keeps, adopts and releases. Pure.
pub(super) fn classify<T: View>(
    owner: &Meta,
    selector: &LabelSelector,
    all: Vec<Arc<T>>,
) -> Claim<T> {
    let mut claim =
        Claim { owned: Vec::new(), adopt: Vec::new(), release: Vec::new(), finalizer: None };
    for object in all {
        match action(owner, selector, object.meta()) {
            Action::Keep => claim.owned.push(object),
            Action::Adopt => claim.adopt.push(object),
            Action::Release => claim.release.push(object),
            Action::Ignore => {}
        }
    }
    claim
}

enum Action {
    Keep,
    Adopt,
    Release,
    Ignore,
}

fn action(owner: &Meta, selector: &LabelSelector, object: &Meta) -> Action {
    let selected = selector.matches_map(&object.labels);
    let stays = owner.is_deleting() || object.is_deleting();
    match object.controller() {
        // A copy in another namespace may still name the owner.
        _ if object.namespace != owner.namespace => Action::Ignore,
        Some(manager) if manager.uid != owner.uid => Action::Ignore,
        Some(_) if selected || stays => Action::Keep,
        Some(_) => Action::Release,
        None if selected && !stays => Action::Adopt,
        None => Action::Ignore,
    }
}

/// The pods that an owner has to adopt and to release, as part of a [summary](crate::summaries).
#[derive(Default)]
pub(super) struct OwnerChanges {
    adopt: BTreeMap<String, Arc<Pod>>,
    release: BTreeMap<String, Arc<Pod>>,
}

impl OwnerChanges {
    /// Adds or removes a pod that needs adoption or release. Returns whether the owner controls the
    /// pod and keeps it.
    pub(super) fn count(
        &mut self,
        owner: &Meta,
        selector: &LabelSelector,
        delta: Delta,
        pod: &Arc<Pod>,
    ) -> bool {
        match action(owner, selector, &pod.meta) {
            Action::Keep => return true,
            Action::Adopt => delta.apply(&mut self.adopt, pod.meta.name.clone(), pod),
            Action::Release => delta.apply(&mut self.release, pod.meta.name.clone(), pod),
            Action::Ignore => {}
        }
        false
    }

    /// The pods to adopt and to release; `None` if there are none.
    pub(super) fn claim(&self) -> Option<Claim<Pod>> {
        if self.adopt.is_empty() && self.release.is_empty() {
            return None;
        }
        let [adopt, release] =
            [&self.adopt, &self.release].map(|pods| pods.values().cloned().collect());
        Some(Claim { owned: Vec::new(), adopt, release, finalizer: None })
    }
}

/// Adopts and releases among all [`candidates`], and returns the owner's objects.
pub(super) async fn owned<T: Typed>(
    cache: &Cache<T>,
    meta: &Meta,
    owner: &ObjectRef,
    selector: &LabelSelector,
    api: &Api,
) -> Result<Vec<Arc<T>>, Error> {
    execute(classify(meta, selector, candidates(cache, meta, selector)), owner, api).await
}

/// A reconcile that only adopts and releases. The next one finds the result in the cache.
pub(super) async fn reconcile(
    claim: Claim<Pod>,
    owner: &ObjectRef,
    api: &Api,
) -> Result<Next, Error> {
    execute(claim, owner, api).await?;
    Ok(Next::After(RECHECK))
}

/// Adopts and releases, and returns the owner's objects. The owner is read from the store before it
/// adopts: if it was deleted meanwhile, it must neither adopt objects that would then be garbage
/// collected, nor replace the objects it has orphaned.
pub(super) async fn execute<T: Typed>(
    claim: Claim<T>,
    owner: &ObjectRef,
    api: &Api,
) -> Result<Vec<Arc<T>>, Error> {
    let Claim { mut owned, adopt, release, finalizer } = claim;
    if !adopt.is_empty() {
        let live = api.get(&owner.kind, &owner.key).await?;
        if live.is_none_or(|live| live.uid() != owner.uid || live.is_deleting()) {
            return Err(Status::modified(&owner.kind, &owner.key.name).into());
        }
    }

    for (objects, adopts) in [(&adopt, true), (&release, false)] {
        parallel::each(objects, |object| {
            change_owner(object.meta(), owner, finalizer, T::kind(), api, adopts)
        })
        .await?;
    }

    owned.extend(adopt);
    Ok(owned)
}

async fn change_owner(
    meta: &Meta,
    owner: &ObjectRef,
    finalizer: Option<&str>,
    kind: &Kind,
    api: &Api,
    adopt: bool,
) -> Result<(), Error> {
    let change = |object: &mut Object| {
        if object.uid() != meta.uid || object.is_deleting() {
            return Ok(());
        }
        if adopt && object.controller().is_some() {
            return Err(Status::conflict(kind, &meta.name, "somebody else manages it now"));
        }

        let added = if adopt { Some(owner.controller_reference()) } else { None };
        write::replace_owners(object, &[&owner.uid], added);
        match finalizer {
            Some(finalizer) if adopt => object.add_finalizer(finalizer),
            Some(finalizer) => drop(object.remove_finalizer(finalizer)),
            None => {}
        }
        Ok(())
    };
    write::ignore_not_found(api.modify(kind, &meta.key(), Subresource::Main, change).await)
}

#[cfg(test)]
mod tests {
    use super::*;
    use controller_runtime::view::Object as Bare;
    use serde_json::json;

    fn object(name: &str, app: &str, owner: Option<&str>, deleting: bool) -> Arc<Bare> {
        let owners = owner.map(|uid| json!([{"uid": uid, "controller": true}]));
        let deleted = deleting.then_some("2026-01-01T00:00:00Z");
        let value = json!({"metadata": {
            "name": name, "labels": {"app": app},
            "ownerReferences": owners, "deletionTimestamp": deleted,
        }});
        Arc::new(serde_json::from_value(value).expect("a valid object"))
    }

    #[test]
    fn labels_decide_over_what_nobody_else_manages() {
        let owner = Meta { uid: "me".into(), ..Meta::default() };
        let selector: LabelSelector =
            serde_json::from_value(json!({"matchLabels": {"app": "web"}})).expect("valid");
        let mut copy = object("copy", "web", Some("me"), false);
        Arc::make_mut(&mut copy).meta.namespace = "other".into();
        let all = vec![
            copy,
            object("mine", "web", Some("me"), false),
            object("orphan", "web", None, false),
            object("dying-orphan", "web", None, true),
            object("relabelled", "debug", Some("me"), false),
            object("dying-relabelled", "debug", Some("me"), true),
            object("theirs", "web", Some("them"), false),
            object("stranger", "db", None, false),
        ];
        let claim = classify(&owner, &selector, all);
        let names =
            |list: &[Arc<Bare>]| list.iter().map(|one| one.meta.name.clone()).collect::<Vec<_>>();
        assert_eq!(names(&claim.owned), ["mine", "dying-relabelled"]);
        assert_eq!(names(&claim.adopt), ["orphan"]);
        assert_eq!(names(&claim.release), ["relabelled"]);
    }
}
