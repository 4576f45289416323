//! The revision history of StatefulSets and DaemonSets: one ControllerRevision per pod template.
//!
//! The revision with the highest number is the current one. Returning to an older template reuses
//! its revision under a new number. A revision's data is a patch that restores the template in its
//! owner; `kubectl rollout undo` applies it.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::{Value, json};

use super::{claim, template};
use crate::write;
use api::kinds::CONTROLLER_REVISION;
use api::{Key, LabelSelector, Object};
use controller_runtime::view::{ControllerRevision, Meta, ObjectRef};
use controller_runtime::{Cache, Error};
use master_runtime::Api;
use registry::Subresource;

/// The longest name prefix that leaves room for the hash.
const PREFIX_BYTES_MAX: usize = 223;

/// The owner of a revision history, with its current template.
pub(super) struct RevisionOwner<'a> {
    pub(super) meta: &'a Meta,
    pub(super) owner: &'a ObjectRef,
    pub(super) selector: &'a LabelSelector,
    pub(super) template: &'a Value,
    /// The owner's `status.collisionCount`.
    pub(super) collisions: i64,
    /// The label that holds a revision's hash.
    pub(super) hash_label: &'static str,
}

/// The write that gives the current template the highest revision number.
#[derive(Debug)]
enum Step {
    /// No write is needed.
    UpToDate,
    /// An older revision has the template and gets this number.
    Renumber(Arc<ControllerRevision>, i64),
    /// The template needs a new revision with this number.
    Create(i64),
}

fn step(revisions: &[Arc<ControllerRevision>], present: &Value) -> Step {
    let next = revisions.last().map_or(1, |last| last.revision + 1);
    let same =
        revisions.iter().rev().find(|revision| template::same(&template_of(revision), present));
    match same {
        Some(same) if same.revision + 1 == next => Step::UpToDate,
        Some(same) => Step::Renumber(Arc::clone(same), next),
        None => Step::Create(next),
    }
}

/// The pod template stored in a revision.
pub(super) fn template_of(revision: &ControllerRevision) -> Value {
    let mut template = revision.data.pointer("/spec/template").cloned().unwrap_or_default();
    if let Some(fields) = template.as_object_mut() {
        fields.remove("$patch");
    }
    template
}

/// The oldest unused revisions beyond the history limit.
fn expired(
    revisions: &[Arc<ControllerRevision>],
    in_use: impl Fn(&ControllerRevision) -> bool,
    limit: i64,
) -> Vec<Arc<ControllerRevision>> {
    let Ok(limit) = usize::try_from(limit) else { return Vec::new() };
    if revisions.len() <= limit {
        return Vec::new();
    }
    let mut idle: Vec<_> = revisions.iter().filter(|revision| !in_use(revision)).cloned().collect();
    idle.truncate(idle.len().saturating_sub(limit));
    idle
}

impl RevisionOwner<'_> {
    /// Ensures that the current template has the newest revision, and returns all, oldest first.
    pub(super) async fn revisions(
        &self,
        cache: &Cache<ControllerRevision>,
        api: &Api,
    ) -> Result<Vec<Arc<ControllerRevision>>, Error> {
        let mut all = claim::owned(cache, self.meta, self.owner, self.selector, api).await?;
        let order = |revision: &Arc<ControllerRevision>| {
            (revision.revision, revision.meta.created, revision.meta.name.clone())
        };
        all.sort_by_cached_key(order);
        let present = match step(&all, self.template) {
            Step::UpToDate => return Ok(all),
            Step::Renumber(old, number) => {
                all.retain(|revision| !Arc::ptr_eq(revision, &old));
                let renumber = |stored: &mut Object| stored.set("/revision", number);
                write::edit(&CONTROLLER_REVISION, &old.meta, Subresource::Main, &renumber, api)
                    .await?
            }
            Step::Create(number) => self.create(number, api).await?,
        };
        let present = present.typed().map_err(|error| Error::Malformed(error.to_string()))?;
        all.push(Arc::new(present));
        Ok(all)
    }

    async fn create(&self, number: i64, api: &Api) -> Result<Object, Error> {
        let revision = self.revision(number);
        let name = revision["metadata"]["name"].as_str().unwrap_or_default().to_owned();
        match api.create(&CONTROLLER_REVISION, revision).await {
            Err(Error::Refused(status)) if status.is_already_exists() => {
                let key = Key::namespaced(&self.meta.namespace, name);
                let taken = api.get(&CONTROLLER_REVISION, &key).await?;
                // If the revision is ours, the cache is stale and the next reconcile sees it.
                let ours = |taken: &Object| {
                    let same = taken.typed().is_ok_and(|revision: ControllerRevision| {
                        template::same(&template_of(&revision), self.template)
                    });
                    same && taken.controller().is_some_and(|owner| owner.uid == self.owner.uid)
                };
                if taken.is_some_and(|taken| !ours(&taken)) {
                    template::count_collision(self.owner, self.collisions, api).await?;
                }
                Err(status.into())
            }
            done => done,
        }
    }

    fn revision(&self, number: i64) -> Value {
        let hash = template::hash(self.template, self.collisions);
        let mut prefix = self.meta.name.as_str();
        prefix = &prefix[..prefix.len().min(PREFIX_BYTES_MAX)];
        let labels = self.template.pointer("/metadata/labels").cloned().unwrap_or_default();
        let mut labels: BTreeMap<String, Value> =
            serde_json::from_value(labels).unwrap_or_default();
        labels.insert(self.hash_label.to_owned(), hash.as_str().into());
        let mut patch = self.template.clone();
        patch["$patch"] = "replace".into();
        json!({
            "apiVersion": CONTROLLER_REVISION.api_version(),
            "kind": CONTROLLER_REVISION.kind,
            "metadata": {
                "name": format!("{prefix}-{hash}"),
                "namespace": self.meta.namespace,
                "labels": labels,
                "annotations": self.meta.annotations,
                "ownerReferences": [self.owner.controller_reference()],
            },
            "data": {"spec": {"template": patch}},
            "revision": number,
        })
    }
}

/// Deletes the [`expired`] revisions.
pub(super) async fn prune(
    revisions: &[Arc<ControllerRevision>],
    in_use: impl Fn(&ControllerRevision) -> bool,
    limit: i64,
    api: &Api,
) -> Result<(), Error> {
    for revision in expired(revisions, in_use, limit) {
        write::delete(&*revision, api).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn template(image: &str) -> Value {
        json!({"metadata": {"labels": {"a": "b"}}, "spec": {"containers": [{"name": "c", "image": image}]}})
    }

    fn revision(number: i64, image: &str) -> Arc<ControllerRevision> {
        let mut patch = template(image);
        patch["$patch"] = "replace".into();
        let value = json!({
            "metadata": {"name": image}, "revision": number, "data": {"spec": {"template": patch}},
        });
        Arc::new(serde_json::from_value(value).expect("a valid revision"))
    }

    #[test]
    fn a_template_that_comes_back_is_the_latest_again() {
        let all = [revision(1, "a"), revision(2, "b"), revision(4, "c")];
        assert!(matches!(step(&[], &template("a")), Step::Create(1)));
        assert!(matches!(step(&all, &template("c")), Step::UpToDate));
        assert!(matches!(step(&all, &template("a")), Step::Renumber(one, 5) if one.revision == 1));
        assert!(matches!(step(&all, &template("d")), Step::Create(5)));
    }

    #[test]
    fn the_oldest_idle_ones_are_forgotten() {
        let all: Vec<_> = (1..=5).map(|nth| revision(nth, &format!("v{nth}"))).collect();
        let numbers = |limit: i64| {
            let gone = expired(&all, |one| matches!(one.revision, 1 | 5), limit);
            gone.iter().map(|one| one.revision).collect::<Vec<_>>()
        };
        assert_eq!(numbers(1), [2, 3]);
        assert_eq!(numbers(0), [2, 3, 4]);
        assert!(numbers(3).is_empty() && numbers(-1).is_empty());
    }
}
