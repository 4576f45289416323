//! The kinds of deleted CustomResourceDefinitions, whose objects the history still has.

use std::collections::BTreeSet;

use super::History;
use crate::{codec, key};
use api::kinds::{CUSTOM_RESOURCE_DEFINITION, custom};
use api::{Key, Kind, Object, Status};
use store_client::{Range, Store};

impl History {
    /// One served version of each definition that existed at a revision, and is gone.
    #[tasks::boxed]
    pub async fn deleted_kinds(&self, revision: i64) -> Result<Vec<Kind>, Status> {
        let earlier = definition_names(&self.store, revision).await?;
        let live = definition_names(self.registry.store(), 0).await?;

        let mut kinds = Vec::new();
        for name in earlier.difference(&live) {
            if let Some(definition) = self.definition(name, revision).await? {
                kinds.extend(custom::kinds_of(&definition).into_iter().find(|kind| kind.served));
            }
        }
        Ok(kinds)
    }

    /// A version that a definition served at a revision. `None` if its objects may need conversion
    /// by a webhook, whose address may belong to someone else by now.
    #[tasks::boxed]
    pub async fn earlier_kind(
        &self,
        name: &str,
        version: &str,
        revision: i64,
    ) -> Result<Option<Kind>, Status> {
        let Some(mut definition) = self.definition(name, revision).await? else { return Ok(None) };
        let has_webhook = definition.remove("/spec/conversion/webhook").is_some();
        let stored = definition.items("/status/storedVersions");
        if has_webhook && stored.iter().any(|stored| stored != version) {
            return Ok(None);
        }

        let mut kinds = custom::kinds_of(&definition).into_iter();
        Ok(kinds.find(|kind| kind.served && kind.version == version))
    }

    /// A definition that was established at a revision.
    async fn definition(&self, name: &str, revision: i64) -> Result<Option<Object>, Status> {
        match self.get(&CUSTOM_RESOURCE_DEFINITION, &Key::cluster(name), revision).await {
            Ok(definition) if custom::is_established(&definition) => Ok(Some(definition)),
            Err(status) if !status.is_not_found() => Err(status),
            Ok(_) | Err(_) => Ok(None),
        }
    }
}

/// The names of all definitions at a revision; 0 is the newest.
async fn definition_names(store: &Store, revision: i64) -> Result<BTreeSet<String>, Status> {
    let prefix = key::prefix(&CUSTOM_RESOURCE_DEFINITION, None);
    let range = Range { revision, keys_only: true, ..Range::prefix(prefix.clone()) };
    let found = store.range(&range).await;
    let entries = found.map_err(|error| codec::store_error(&error))?.entries;
    let names = entries.iter().map(|entry| String::from_utf8_lossy(&entry.key[prefix.len()..]));
    Ok(names.map(String::from).collect())
}
