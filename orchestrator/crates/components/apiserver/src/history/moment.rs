//! Finds where the objects of a time are read: in the store's own revisions, or in a backup.
//!
//! Opening a backup is long work, so a request has to ask for it: with `backups=true` for a time
//! that the history lacks, or with `from=URL` for another backup location.

use jiff::Timestamp;

use crate::admin::require_master;
use crate::dispatch::Server;
use crate::route::Query;
use api::kinds::NAMESPACE;
use api::{Key, Status};
use registry::Actor;
use registry::history::History;
use store_client::Store;

/// The cluster's backups, as a source of earlier objects.
pub trait Backups: Send + Sync {
    /// The objects of the last moment up to `at` that a backup holds, in `location` or else in the
    /// cluster's own. Until they can be read, the answer is a 503 that the client is to retry.
    fn objects_at(&self, at: Timestamp, location: Option<&str>) -> Result<BackedUpObjects, Status>;
}

/// A store with the objects of one moment of a backup.
#[derive(Debug, Clone)]
pub struct BackedUpObjects {
    pub store: Store,
    pub revision: i64,
    /// The moment that the store holds, which may lie before the one that was asked for.
    pub time: Timestamp,
    /// The URL of the backup location.
    pub location: String,
}

/// The cluster at the time that a request names.
pub(super) struct Moment {
    pub(super) history: History,
    pub(super) revision: i64,
    /// `None` if the store's own revisions hold the moment.
    pub(super) backup: Option<BackedUpObjects>,
}

impl Moment {
    #[tasks::boxed]
    pub(super) async fn find(
        server: &Server,
        actor: &Actor,
        query: &Query,
        at: Timestamp,
    ) -> Result<Self, Status> {
        let location = query.get("from");
        if location.is_some() {
            // The master reads the location with its own rights and credentials.
            require_master(actor, "another backup location")?;
        } else {
            match server.history.revision_at(at).await {
                Ok(revision) => {
                    let history = server.history.reading(server.registry.store());
                    return Ok(Self { history, revision, backup: None });
                }
                Err(status) if status.is_expired() && asks_for_backups(query) => {}
                Err(status) => return Err(status),
            }
        }

        let objects = match server.backups.as_ref().map(|it| it.objects_at(at, location)) {
            Some(objects) => objects,
            None => Err(Status::expired("an API server that runs alone reads no backups")),
        };
        let objects = match objects {
            Err(status) if status.is_expired() && location.is_none() => {
                let gone = server.history.gone(at).await;
                return Err(Status::expired(format!("{}; {}", gone.message, status.message)));
            }
            objects => objects?,
        };
        let history = server.history.reading(&objects.store);
        Ok(Self { history, revision: objects.revision, backup: Some(objects) })
    }

    /// Whether today's namespace of this name existed at the moment, and not only a namesake.
    #[tasks::boxed]
    pub(super) async fn has_namespace(&self, server: &Server, name: &str) -> Result<bool, Status> {
        let key = Key::cluster(name);
        let Some(live) = server.registry.find(&NAMESPACE, &key).await? else { return Ok(false) };
        match self.history.get(&NAMESPACE, &key, self.revision).await {
            Ok(earlier) => Ok(earlier.uid() == live.uid()),
            Err(status) if status.is_not_found() => Ok(false),
            Err(status) => Err(status),
        }
    }
}

pub(super) fn asks_for_backups(query: &Query) -> bool {
    query.flag("backups") || query.get("from").is_some()
}
