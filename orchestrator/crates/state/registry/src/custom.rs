//! Adds the kinds of CustomResourceDefinitions to the catalog.
//!
//! Every process that needs the kinds watches the definitions. The API server also writes each
//! definition's status: it is `Established` only once its kind is served. And it
//! [finalizes](super::crd_finalizer) the definitions that are deleted.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use jiff::Timestamp;
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

use super::commit::Change;
use super::crd_finalizer::CrdFinalizer;
use super::normalize::normalize;
use super::{Actor, Event, Registry, Subresource, Watch, WatchOptions};
use api::kinds::{CUSTOM_RESOURCE_DEFINITION, custom};
use api::managed::MANAGED_FIELDS;
use api::{Key, Kind, Kinds, Object, Status, lifecycle, time};

/// Pause after the store refused.
const RETRY: Duration = Duration::from_secs(1);
pub(super) const API_SERVER: &str = "system:apiserver";
/// The only manager of a definition that [`install`] has stored.
pub(super) const FIELD_MANAGER: &str = "kube-apiserver";

/// The definitions as they were last seen.
#[derive(Debug)]
pub struct Definitions {
    registry: Registry,
    /// Whether the status of definitions is written.
    writes_status: bool,
    /// The kinds that each definition has added, by its name.
    added: BTreeMap<String, Added>,
    /// Definitions whose names may conflict with another's.
    refused: BTreeSet<String>,
    changes: Option<Watch>,
    finalizer: CrdFinalizer,
}

#[derive(Debug)]
struct Added {
    kinds: Vec<Kind>,
    /// Generation of the definition, which also counts its deletion.
    generation: i64,
    uid: String,
}

impl Definitions {
    /// Serves the kinds of all existing definitions. With `writes_status`, their status is kept
    /// too, and deleted ones are finalized.
    #[tasks::boxed]
    pub async fn read(registry: &Registry, writes_status: bool) -> Result<Self, Status> {
        let registry = registry.clone();
        let mut definitions = Self {
            registry,
            writes_status: false,
            added: BTreeMap::new(),
            refused: BTreeSet::new(),
            changes: None,
            finalizer: CrdFinalizer::new(),
        };
        definitions.list().await?;
        // Status is written in a second pass: a webhook that refuses must not keep the server from
        // starting.
        if writes_status {
            definitions.changes = None;
        }
        Ok(Self { writes_status, ..definitions })
    }

    async fn list(&mut self) -> Result<(), Status> {
        let options = WatchOptions { tell_complete: true, ..WatchOptions::default() };
        let mut changes = self.registry.watch(&CUSTOM_RESOURCE_DEFINITION, None, options).await?;
        self.refused.clear();
        let mut seen = BTreeSet::new();
        let mut result = Ok(());
        while let Some(event) = changes.recv().await.transpose()? {
            match event {
                Event::Added(definition) | Event::Modified(definition) => {
                    seen.insert(definition.name().to_owned());
                    // Definitions whose names are already accepted come first.
                    if definition.get("/spec/names") == definition.get("/status/acceptedNames") {
                        result = result.and(self.serve(&definition).await);
                    } else {
                        self.refused.insert(definition.name().to_owned());
                    }
                }
                Event::Deleted(definition) => self.forget(definition.name()),
                Event::Bookmark(_) => {}
                Event::Complete(_) => break,
            }
        }
        let gone: Vec<String> =
            self.added.keys().filter(|name| !seen.contains(*name)).cloned().collect();
        gone.iter().for_each(|name| self.forget(name));
        self.changes = Some(changes);
        result.and(self.retry_refused().await)
    }

    /// Follows the definitions until `stop`.
    #[tasks::boxed]
    pub async fn follow(mut self, stop: CancellationToken) {
        while !stop.is_cancelled() {
            let Some(outcome) = stop.run_until_cancelled(self.round()).await else { return };
            if let Err(status) = outcome {
                tasks::retrying!(
                    "cannot follow the definitions of custom resources",
                    status,
                    RETRY
                );
                self.changes = None;
                stop.run_until_cancelled(tokio::time::sleep(RETRY)).await;
            }
        }
    }

    async fn round(&mut self) -> Result<(), Status> {
        let Some(changes) = &mut self.changes else { return self.list().await };
        match changes.recv().await.transpose()? {
            Some(Event::Added(definition) | Event::Modified(definition)) => {
                let is_renamed = custom::is_established(&definition)
                    && definition.get("/spec/names") != definition.get("/status/acceptedNames");
                self.serve(&definition).await?;
                if is_renamed {
                    self.retry_refused().await?;
                }
            }
            Some(Event::Deleted(definition)) => {
                self.forget(definition.name());
                self.retry_refused().await?;
            }
            Some(Event::Bookmark(_) | Event::Complete(_)) => {}
            None => self.changes = None,
        }
        Ok(())
    }

    /// Retries the definitions with conflicts: their names may have become free.
    async fn retry_refused(&mut self) -> Result<(), Status> {
        let mut result = Ok(());
        for name in std::mem::take(&mut self.refused) {
            if let Some(definition) =
                self.registry.find(&CUSTOM_RESOURCE_DEFINITION, &Key::cluster(name)).await?
            {
                result = result.and(self.serve(&definition).await);
            }
        }
        result
    }

    fn forget(&mut self, name: &str) {
        for kind in self.added.remove(name).into_iter().flat_map(|added| added.kinds) {
            self.registry.catalog().remove(&kind);
        }
    }

    /// Serves the kinds of a definition, unless its names are taken.
    async fn serve(&mut self, definition: &Object) -> Result<(), Status> {
        let name = definition.name();
        let generation = definition.generation();
        let is_new = self.writes_status && !custom::is_established(definition);
        let _establishing =
            if is_new { Some(self.registry.catalog().establishing.lock().await) } else { None };
        let before = self.added.get(name);
        let own = before.map_or(&[][..], |added| &added.kinds);
        let conflict = conflict(definition, &self.registry.catalog().now(), own);
        if conflict.is_some() {
            self.refused.insert(name.to_owned());
        } else if custom::awaits_ca_bundle(definition) {
            logging::debug!(definition = name, "not served until its CA bundle is valid");
        } else if before
            .is_none_or(|added| added.generation != generation || added.uid != definition.uid())
        {
            let kinds = custom::kinds_of(definition);
            for gone in own.iter().filter(|kind| !kinds.contains(kind)) {
                self.registry.catalog().remove(gone);
            }
            kinds.iter().cloned().for_each(|kind| self.registry.catalog().insert(kind));
            self.added.insert(
                name.to_owned(),
                Added { kinds, generation, uid: definition.uid().to_owned() },
            );
        }
        if !self.writes_status {
            return Ok(());
        }

        // By now this server refuses new objects of a terminating definition.
        let was_served = self.added.contains_key(name) || custom::is_established(definition);
        self.finalizer.start_if_due(&self.registry, definition, was_served);
        self.write_status(definition, conflict).await
    }

    async fn write_status(
        &self,
        definition: &Object,
        conflict: Option<Conflict>,
    ) -> Result<(), Status> {
        // At a start, nearly all have their status.
        let mut accepted = definition.clone();
        accept(&mut accepted, conflict.as_ref(), Timestamp::now());
        if accepted == *definition {
            return Ok(());
        }
        let actor = Actor::system(API_SERVER);
        let change = |object: &mut Object| {
            if object.uid() == definition.uid() {
                accept(object, conflict.as_ref(), Timestamp::now());
            }
            Ok(())
        };
        let kind = &CUSTOM_RESOURCE_DEFINITION;
        let key = definition.key();
        match self.registry.modify(&actor, kind, &key, Subresource::Status, change).await {
            Err(status) if !status.is_not_found() => Err(status),
            Ok(_) | Err(_) => Ok(()),
        }
    }
}

/// Stores a definition that is part of this program as established, unless one of its name exists.
///
/// It is not validated, which would compile its rules: a test of the caller must do that. No
/// manager owns its spec, so a server-side apply of another copy meets no conflict.
#[tasks::boxed]
pub async fn install(registry: &Registry, mut definition: Object) -> Result<(), Status> {
    let kind = &*CUSTOM_RESOURCE_DEFINITION;
    let now = super::now();
    lifecycle::before_create(kind, &mut definition, &super::new_uid(), now)?;
    normalize(kind, &mut definition);
    accept(&mut definition, None, now);
    // Without any manager, the first apply would make one that owns all fields.
    let manager = json!({
        "manager": FIELD_MANAGER, "operation": "Update", "subresource": "status",
        "apiVersion": kind.api_version(), "time": time::seconds(now),
        "fieldsType": "FieldsV1", "fieldsV1": {"f:status": {"f:acceptedNames": {"f:kind": {}}}},
    });
    definition.set(MANAGED_FIELDS, vec![manager]);
    let key = definition.key();
    let actor = Actor::system(API_SERVER);
    let change = Change::new(kind, &key, None, Some(&definition)).by(&actor, None);
    registry.commit(&change).await.map(drop)
}

/// A name conflict: the condition's reason, and the name that is taken.
type Conflict = (&'static str, String);

/// Finds a name of the definition that another kind of its group already has.
fn conflict(definition: &Object, served: &Kinds, own: &[Kind]) -> Option<Conflict> {
    let group = definition.text("/spec/group").unwrap_or("");
    let others: Vec<&Kind> =
        served.iter().filter(|kind| kind.group == group && !own.contains(kind)).collect();
    let is_resource = |name: &str| {
        let same = |kind: &&Kind| {
            kind.plural == name
                || kind.singular == name
                || kind.short_names.iter().any(|short| short == name)
        };
        others.iter().any(same)
    };
    let is_kind =
        |name: &str| others.iter().any(|other| other.kind == name || other.list_kind == name);
    let named = |field: &str| definition.text(&format!("/spec/names/{field}")).unwrap_or("");
    let conflict =
        |field: &str, is_taken: bool, reason| is_taken.then(|| (reason, named(field).into()));
    let mut short = definition.items("/spec/names/shortNames").iter().filter_map(Value::as_str);
    conflict("plural", is_resource(named("plural")), "PluralConflict")
        .or_else(|| conflict("singular", is_resource(named("singular")), "SingularConflict"))
        .or_else(|| conflict("kind", is_kind(named("kind")), "KindConflict"))
        .or_else(|| conflict("listKind", is_kind(named("listKind")), "ListKindConflict"))
        .or_else(|| Some(("ShortNamesConflict", short.find(|name| is_resource(name))?.into())))
}

/// Sets a definition's conditions, except `Terminating`, and the status that follows.
fn accept(definition: &mut Object, conflict: Option<&Conflict>, now: Timestamp) {
    if let Some((status, reason, message)) = custom::approval_condition(definition) {
        set(definition, ["KubernetesAPIApprovalPolicyConformant", status, reason, &message], now);
    }

    if let Some((reason, name)) = conflict {
        let message = format!("{name:?} is already in use");
        set(definition, ["NamesAccepted", "False", reason, &message], now);
        if !custom::is_established(definition) {
            let why = "not all names are accepted";
            set(definition, ["Established", "False", "NotAccepted", why], now);
        }
        return;
    }
    set(definition, ["NamesAccepted", "True", "NoConflicts", "no conflicts found"], now);
    if custom::awaits_ca_bundle(definition) {
        let why = "The conversion webhook CABundle is invalid";
        return set(definition, ["Established", "False", "InvalidCABundle", why], now);
    }
    let why = "the initial names have been accepted";
    set(definition, ["Established", "True", "InitialNamesAccepted", why], now);
    let names = definition.get("/spec/names").cloned().unwrap_or_default();
    definition.set("/status/acceptedNames", names);
    // An API server of 0.2.0 changes the storage version without recording it.
    custom::record_storage_version(definition);
}

/// Sets a condition: type, status, reason and message. Its time changes only with its status.
pub(super) fn set(definition: &mut Object, condition: [&str; 4], now: Timestamp) {
    let [kind, status, reason, message] = condition;
    let old = definition.condition(kind).filter(|old| old["status"] == status);
    if old.is_none_or(|old| old["reason"] != reason || old["message"] != message) {
        let since = old.and_then(|old| old.get("lastTransitionTime").cloned());
        definition.set_condition(json!({
            "type": kind, "status": status, "reason": reason, "message": message,
            "lastTransitionTime": since.unwrap_or_else(|| time::seconds(now).into()),
        }));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn definition(plural: &str, kind: &str) -> Object {
        let value = json!({
            "metadata": {"name": format!("{plural}.example.com")},
            "spec": {
                "group": "example.com", "scope": "Namespaced",
                "names": {"plural": plural, "singular": kind.to_lowercase(), "kind": kind,
                    "listKind": format!("{kind}List")},
                "versions": [{"name": "v1", "served": true, "storage": true}],
            },
        });
        Object::from_value(value).expect("an object")
    }

    #[test]
    fn names_belong_to_who_came_first() {
        let mut served = Kinds::default();
        let first = definition("cats", "Cat");
        let own = custom::kinds_of(&first);
        own.iter().cloned().for_each(|kind| served.insert(kind));
        assert_eq!(conflict(&first, &served, &own), None);
        let other = conflict(&definition("felines", "Cat"), &served, &[]);
        assert_eq!(other, Some(("SingularConflict", "cat".into())));
        assert_eq!(conflict(&definition("dogs", "Dog"), &served, &[]), None);
    }

    #[test]
    fn the_approval_condition_follows_the_annotation() {
        let mut cats = definition("cats", "Cat");
        cats.set("/spec/group", "sigs.k8s.io");
        for (given, status) in
            [("unapproved", "False"), ("https://a.test/1", "True"), ("https://a.test/2", "True")]
        {
            cats.set("/metadata/annotations", json!({"api-approved.kubernetes.io": given}));
            accept(&mut cats, None, Timestamp::UNIX_EPOCH);
            let condition = cats.condition("KubernetesAPIApprovalPolicyConformant").expect("set");
            assert_eq!(condition["status"], status);
            assert!(condition["message"].as_str().is_some_and(|text| text.contains(given)));
        }
    }

    #[test]
    fn a_definition_is_told_what_became_of_it() {
        let mut one = definition("cats", "Cat");
        accept(&mut one, None, Timestamp::UNIX_EPOCH);
        assert!(custom::is_established(&one));
        assert_eq!(one.text("/status/acceptedNames/plural"), Some("cats"));
        assert_eq!(one.get("/status/storedVersions"), Some(&json!(["v1"])));
        let before = one.clone();
        accept(&mut one, None, Timestamp::UNIX_EPOCH + jiff::SignedDuration::from_secs(5));
        assert_eq!(one, before, "telling the same again changes nothing");
        let mut late = definition("felines", "Cat");
        accept(&mut late, Some(&("KindConflict", "Cat".into())), Timestamp::UNIX_EPOCH);
        assert!(!custom::is_established(&late));
    }
}
