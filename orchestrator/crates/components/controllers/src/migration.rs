//! Carries out StorageVersionMigrations: every object of a kind is written back as it is read, which
//! stores it in today's storage version. A custom resource's `status.storedVersions` then names only
//! that one, so that the others can be removed from its definition.

use std::sync::Arc;
use std::time::Duration;

use jiff::SignedDuration;

use crate::enqueue::enqueue_changes;
use api::kinds::{
    CUSTOM_RESOURCE_DEFINITION as DEFINITION, STORAGE_VERSION_MIGRATION as MIGRATION,
};
use api::validate::error::text;
use api::{Key, Kind, Object, Status};
use controller_runtime::condition::{Condition, set_condition};
use controller_runtime::{AnyCache, Controller, Error, Next, WorkQueue};
use master_runtime::{Api, Context};
use registry::{Actor, Subresource, WriteOptions};

/// How long a kind may take to appear, and how often it is looked for.
const DISCOVERY: SignedDuration = SignedDuration::from_mins(1);
const RECHECK: Duration = Duration::from_secs(5);

/// Reconciles StorageVersionMigrations.
pub(super) struct MigrationController(Arc<dyn AnyCache>);

impl MigrationController {
    pub(super) fn new(context: &Context) -> (Self, WorkQueue<Key>) {
        let work = WorkQueue::default();
        let migrations = context.caches.any(&MIGRATION);
        enqueue_changes(&*migrations, &work);
        (Self(migrations), work)
    }
}

impl Controller<Api> for MigrationController {
    type Key = Key;
    const NAME: &'static str = "storage-version-migrator-controller";

    fn keys(&self) -> Vec<Key> {
        self.0.keys()
    }

    async fn reconcile(&self, key: &Key, api: &Api) -> Result<Next, Error> {
        let is_open = |migration: &Object| {
            ["Succeeded", "Failed"]
                .iter()
                .all(|end| migration.condition(end).is_none_or(|end| end["status"] != "True"))
        };
        let Some(migration) = api.get(&MIGRATION, key).await?.filter(is_open) else {
            return Ok(Next::Await);
        };
        let kinds = api.context().registry.catalog().now();
        let named = &migration.as_value()["spec"]["resource"];
        let kind = kinds.iter().find(|kind| {
            kind.group == text(named, "group") && kind.plural == text(named, "resource")
        });
        let failure = match kind {
            None if migration.creation_timestamp() > Some(api.now() - DISCOVERY) => {
                return Ok(Next::After(RECHECK));
            }
            None => Some("resource does not exist in discovery".to_owned()),
            Some(kind) => {
                report(
                    &migration,
                    &[["Running", "True", "MigrationRunning", "The migration is running"]],
                    api,
                )
                .await?;
                match Box::pin(migrate(kind.stored(), api)).await {
                    Err(Error::Refused(status)) if matches!(status.code, 400 | 403 | 413 | 422) => {
                        Some(format!("migration encountered unhandled error: {status}"))
                    }
                    done => done.map(|()| None)?,
                }
            }
        };
        let end = match &failure {
            Some(why) => ["Failed", "True", "StorageVersionMigrationFailed", why],
            None => {
                ["Succeeded", "True", "StorageVersionMigrationSucceeded", "Migration completed"]
            }
        };
        report(
            &migration,
            &[["Running", "False", "MigrationCompleted", "Migration completed"], end],
            api,
        )
        .await?;
        Ok(Next::Await)
    }
}

/// Ends with a conflict if the kind's definition changes meanwhile, or the catalog is behind it.
async fn migrate(kind: &Kind, api: &Api) -> Result<(), Error> {
    let registry = &api.context().registry;
    let caches = &api.context().caches;
    let name = Key::cluster(kind.resource());
    let definition = api.get(&DEFINITION, &name).await?;
    let cache = caches.any(kind);
    let actor = Actor::component(MigrationController::NAME);
    let fresh = tokio::time::timeout(RECHECK, cache.wait_for(registry.newest_revision().await?));
    fresh.await.map_err(|_| Status::unavailable("the objects have not been read yet"))?;
    for key in cache.keys() {
        let Some(object) = api.get(kind, &key).await? else { continue };
        match registry
            .update(&actor, kind, &key, Subresource::Main, object, &WriteOptions::default())
            .await
        {
            // After a conflict, the other write has already migrated the object.
            Err(status) if !status.is_conflict() && !status.is_not_found() => {
                return Err(status.into());
            }
            _ => {}
        }
    }
    let Some(before) = definition else { return Ok(()) };
    let narrow = |now: &mut Object| {
        let mut versions = before.items("/spec/versions").iter();
        let is_stored =
            versions.any(|version| version["storage"] == true && version["name"] == kind.version);
        if !is_stored || (now.uid(), now.generation()) != (before.uid(), before.generation()) {
            return Err(Status::modified(&DEFINITION, &name.name));
        }
        now.set("/status/storedVersions", [kind.version.as_str()]);
        Ok(())
    };
    api.modify(&DEFINITION, &name, Subresource::Status, narrow).await.map(drop)
}

/// Sets conditions, each by type, status, reason and message.
async fn report(migration: &Object, conditions: &[[&str; 4]], api: &Api) -> Result<(), Error> {
    let change = |object: &mut Object| {
        if object.uid() != migration.uid() {
            return Err(Status::modified(&MIGRATION, migration.name()));
        }
        for &[kind, status, reason, message] in conditions {
            set_condition(object, Condition { kind, status, reason, message }, api.now());
        }
        Ok(())
    };
    api.modify(&MIGRATION, &migration.key(), Subresource::Status, change).await.map(drop)
}
