//! How a bundled definition gives way to a client's copy of it.
//!
//! A definition is a *stand-in* while no client has written it and it holds no objects. Whoever
//! brings a copy then fares as on a cluster without the definition:
//!
//! | the client | would meet | and instead |
//! |---|---|---|
//! | creates it | `AlreadyExists` | replaces the stand-in |
//! | applies, patches or replaces it | `status.storedVersions`, which its copy may lack | finds versions without objects forgotten |
//! | is Helm, and looks first | an object of no release, which it refuses | is told by the API server that there is none |
//!
//! From its first write the definition is the client's, and no master touches it again.

use serde_json::Value;

use super::Bundle;
use crate::commit::{Change, Outcome};
use crate::custom::{API_SERVER, FIELD_MANAGER};
use crate::{Actor, Registry, codec, key};
use api::kinds::CUSTOM_RESOURCE_DEFINITION;
use api::kinds::custom::record_storage_version;
use api::managed::MANAGED_FIELDS;
use api::{Key, Kind, Object, Status};
use store_client::{Range, Txn};

const STORED_VERSIONS: &str = "/status/storedVersions";

/// A bundled definition, by name.
#[derive(Debug, Clone, Copy)]
pub struct Bundled {
    pub(super) bundle: &'static Bundle,
    pub(super) plural: &'static str,
}

/// The evidence that a definition holds no object of a user.
struct Unused {
    /// The keys that were read, and the revision at which they were.
    prefix: String,
    revision: i64,
    /// Whether it holds the class that a built-in controller has made.
    holds_default_class: bool,
}

impl Bundled {
    /// `None` unless this is the kind and the name of a bundled definition. It reads nothing.
    pub fn named(kind: &Kind, name: &str) -> Option<Self> {
        if kind.stored() != &*CUSTOM_RESOURCE_DEFINITION {
            return None;
        }
        let (plural, group) = name.split_once('.')?;
        let bundle = super::ALL.into_iter().find(|bundle| bundle.group == group)?;
        bundle.members().find(|member| member.plural == plural)
    }

    pub(super) fn key(self) -> Key {
        Key::cluster(format!("{}.{}", self.plural, self.bundle.group))
    }

    /// Whether the stored definition is a stand-in.
    pub async fn is_stand_in(self, registry: &Registry) -> Result<bool, Status> {
        Ok(self.stand_in(registry).await?.is_some())
    }

    /// Returns the stand-in that a new definition replaces, if there is one. To watchers, that is
    /// an update.
    #[tasks::boxed]
    pub(crate) async fn replace_by(
        self,
        registry: &Registry,
        new: &mut Object,
    ) -> Result<Option<Object>, Status> {
        let Some((old, unused)) = self.stand_in(registry).await? else { return Ok(None) };

        // The default class stays, so it must stay readable.
        if unused.holds_default_class {
            if !has_stored_versions(new, &old) {
                return Ok(None);
            }
            for version in old.items(STORED_VERSIONS) {
                new.add_item(STORED_VERSIONS, version);
            }
        }

        new.copy(&old, "/metadata/uid");
        new.copy(&old, "/metadata/creationTimestamp");
        new.set("/metadata/generation", old.generation() + 1);
        Ok(Some(old))
    }

    /// Lets an update drop versions from a definition that holds no objects.
    #[tasks::boxed]
    pub(crate) async fn forget_stored_versions(
        self,
        registry: &Registry,
        current: &Object,
        next: &mut Object,
    ) -> Result<(), Status> {
        if has_stored_versions(next, current) {
            return Ok(());
        }
        if self.unused(registry).await?.is_some_and(|unused| !unused.holds_default_class) {
            next.remove(STORED_VERSIONS);
            record_storage_version(next);
        }
        Ok(())
    }

    /// Deletes the definition if it is a stand-in. An ordinary deletion would sweep away an object
    /// that is created at that moment; this one fails then, and the definition stays.
    pub(super) async fn remove_stand_in(self, registry: &Registry) -> Result<(), Status> {
        let Some((definition, unused)) = self.stand_in(registry).await? else { return Ok(()) };
        let actor = Actor::system(API_SERVER);
        let key = self.key();
        let change = Change::new(&CUSTOM_RESOURCE_DEFINITION, &key, Some(&definition), None)
            .by(&actor, None);
        let still_unused = Txn::new().when_none_after(&unused.prefix, unused.revision);
        let outcome = registry.transact(&change, still_unused).await?;

        if matches!(outcome, Outcome::Done(_)) && unused.holds_default_class {
            let (kind, key) = self.bundle.default_class();
            let class = codec::decode(&registry.entry(&kind, &key).await?)?;
            registry.commit(&Change::new(&kind, &key, Some(&class), None).by(&actor, None)).await?;
        }
        Ok(())
    }

    #[tasks::boxed]
    async fn stand_in(self, registry: &Registry) -> Result<Option<(Object, Unused)>, Status> {
        let found = registry.find(&CUSTOM_RESOURCE_DEFINITION, &self.key()).await?;
        let Some(definition) = found.filter(is_untouched) else { return Ok(None) };
        Ok(self.unused(registry).await?.map(|unused| (definition, unused)))
    }

    async fn unused(self, registry: &Registry) -> Result<Option<Unused>, Status> {
        let group = self.bundle.group;
        let (class_kind, class_key) = self.bundle.default_class();
        let default_class = key::object(&class_kind, &class_key);

        // The default class is no sign of use by itself, but any object of the group may need it.
        let prefix = if self.plural == class_kind.plural {
            format!("{}{group}/", key::REGISTRY)
        } else {
            key::custom_prefix(group, self.plural)
        };
        let range = Range { keys_only: true, limit: 2, ..Range::prefix(prefix.clone()) };
        let found = registry.store().range(&range).await;
        let found = found.map_err(|error| codec::store_error(&error))?;

        if found.entries.iter().any(|entry| entry.key != default_class.as_bytes()) {
            return Ok(None);
        }
        let holds_default_class = !found.entries.is_empty();
        Ok(Some(Unused { prefix, revision: found.revision, holds_default_class }))
    }
}

/// Whether a master has installed the definition, and no client has written it since. A client's
/// write leaves its manager, so this needs no mark, and holds for what older releases installed.
fn is_untouched(definition: &Object) -> bool {
    let managers = definition.items(MANAGED_FIELDS);
    let is_own =
        |entry: &Value| entry["manager"] == FIELD_MANAGER && entry["subresource"] == "status";
    !managers.is_empty() && managers.iter().all(is_own) && !definition.is_deleting()
}

/// Whether `new` has every version in which `old` may have stored objects.
fn has_stored_versions(new: &Object, old: &Object) -> bool {
    let versions = new.items("/spec/versions");
    let is_kept = |name: &Value| versions.iter().any(|version| version["name"] == *name);
    old.items(STORED_VERSIONS).iter().all(is_kept)
}
