//! Follows the stored flow schemas and priority levels, and makes the writes of [`objects`].
//!
//! Every server does this, without an election. No request and no health check waits for it.

use std::time::Duration;

use futures_util::StreamExt as _;
use jiff::Timestamp;
use tokio::time::{Instant, sleep, timeout_at};

use super::FlowControl;
use super::objects::{self, Write};
use api::kinds::flow_control::bootstrap::is_mandatory;
use api::kinds::{FLOW_SCHEMA, PRIORITY_LEVEL_CONFIGURATION};
use api::{Kind, Object, Status};
use controller_runtime::api::uid_precondition;
use registry::{Actor, ListOptions, Registry, Subresource, WatchOptions, WriteOptions};

const BORROWING_PERIOD: Duration = Duration::from_secs(10);
/// How long a default object may stay changed or missing. An administrator has time to replace it,
/// and servers of two versions do not undo each other's writes in a tight loop.
const UPKEEP_DELAY: Duration = Duration::from_secs(60);
const RETRY: Duration = Duration::from_secs(5);
/// Objects that are written at once, and so share a sync of the store's log.
const AT_ONCE: usize = 16;
/// The field managers of specs and of conditions.
const PRODUCER: &str = "api-priority-and-fairness-config-producer-v1";
const CONSUMER: &str = "api-priority-and-fairness-config-consumer-v1";

impl FlowControl {
    /// Keeps the configuration and the levels' limits up to date; never returns.
    pub(crate) async fn run(&self, registry: &Registry) {
        let mut controller =
            Controller { flow_control: self, registry, is_starting: true, upkeep_at: None };
        let following = async {
            loop {
                if let Err(status) = Box::pin(controller.round()).await {
                    tasks::retrying!(
                        "cannot follow flow schemas and priority levels",
                        status,
                        RETRY
                    );
                    sleep(RETRY).await;
                }
            }
        };
        let borrowing = async {
            loop {
                sleep(BORROWING_PERIOD).await;
                self.config.write().end_period();
            }
        };
        tokio::select! {
            () = following => {}
            () = borrowing => {}
        }
    }
}

struct Controller<'a> {
    flow_control: &'a FlowControl,
    registry: &'a Registry,
    /// The first upkeep has not succeeded yet.
    is_starting: bool,
    /// The earliest time at which changed or missing default objects are restored.
    upkeep_at: Option<Instant>,
}

impl Controller<'_> {
    /// Reads the objects, acts on them, and waits until there may be more to do.
    async fn round(&mut self) -> Result<(), Status> {
        let registry = self.registry;
        let all = ListOptions::default();
        let levels = registry.list(&PRIORITY_LEVEL_CONFIGURATION, None, &all).await?;
        let revision = levels.end.resource_version;
        let levels = levels.items;
        let schemas = registry.list(&FLOW_SCHEMA, None, &all).await?.items;

        let [default_levels, default_schemas] = objects::defaults();
        let level_writes = objects::upkeep(&levels, &default_levels);
        let schema_writes = objects::upkeep(&schemas, &default_schemas);

        let mut conditions = Vec::new();
        if self.flow_control.is_enabled {
            let now = Timestamp::now();
            conditions.extend(
                schemas.iter().filter_map(|schema| objects::dangling(schema, &levels, now)),
            );
            let levels = self.with_defaults(levels, default_levels);
            let schemas = self.with_defaults(schemas, default_schemas);
            self.flow_control.update(&levels, &schemas);
        }

        // Default objects are restored at once at the start, and later only after a delay.
        if level_writes.is_empty() && schema_writes.is_empty() {
            self.is_starting = false;
            self.upkeep_at = None;
        } else if self.upkeep_at.map_or(self.is_starting, |at| at <= Instant::now()) {
            let are_levels_done = self.write(&PRIORITY_LEVEL_CONFIGURATION, level_writes).await?;
            let are_schemas_done = self.write(&FLOW_SCHEMA, schema_writes).await?;
            self.is_starting &= !(are_levels_done && are_schemas_done);
            self.upkeep_at = Some(Instant::now() + UPKEEP_DELAY);
            return Ok(());
        } else {
            self.upkeep_at.get_or_insert_with(|| Instant::now() + UPKEEP_DELAY);
        }

        let is_done = self.write(&FLOW_SCHEMA, conditions).await?;
        let wake_at = match self.upkeep_at {
            None if !is_done => Some(Instant::now() + UPKEEP_DELAY),
            upkeep_at => upkeep_at,
        };
        match wake_at {
            Some(at) => timeout_at(at, self.changed(revision)).await.unwrap_or(Ok(())),
            None => self.changed(revision).await,
        }
    }

    /// Adds the defaults that are in force even if they are not stored.
    fn with_defaults(&self, mut stored: Vec<Object>, defaults: Vec<Object>) -> Vec<Object> {
        for default in defaults {
            let name = default.name();
            if (self.is_starting || is_mandatory(name)) && objects::find(&stored, name).is_none() {
                stored.push(default);
            }
        }
        stored
    }

    /// Makes the writes, and returns whether none was refused. Losing a race with another writer
    /// does not count as a refusal.
    async fn write(&self, kind: &Kind, writes: Vec<Write>) -> Result<bool, Status> {
        let mut results = futures_util::stream::iter(writes)
            .map(|write| Box::pin(self.write_one(kind, write)))
            .buffer_unordered(AT_ONCE);
        let mut is_done = true;
        while let Some(result) = results.next().await {
            match result {
                Ok(()) => {}
                Err(status) if matches!(status.code, 404 | 409) => {}
                Err(status) if status.is_retryable() => return Err(status),
                Err(status) => {
                    logging::warn!("cannot write a {}: {status}", kind.kind);
                    is_done = false;
                }
            }
        }
        Ok(is_done)
    }

    async fn write_one(&self, kind: &Kind, write: Write) -> Result<(), Status> {
        let registry = self.registry;
        let actor = &Actor::system("system:apiserver");
        let is_status = matches!(write, Write::ApplyStatus(_));
        let field_manager = Some(if is_status { CONSUMER } else { PRODUCER }.to_owned());
        let options = &WriteOptions { field_manager, force: is_status, ..WriteOptions::default() };

        match write {
            Write::Create(new) => registry.create(actor, kind, new, options).await.map(drop),
            Write::Update(new) => registry
                .update(actor, kind, &new.key(), Subresource::Main, new, options)
                .await
                .map(drop),
            Write::Delete(old) => {
                let only_it = uid_precondition(old.uid());
                registry.delete(actor, kind, &old.key(), &only_it).await.map(drop)
            }
            Write::ApplyStatus(new) => registry
                .apply(actor, kind, &new.key(), Subresource::Status, &new, options)
                .await
                .map(drop),
        }
    }

    /// Waits until a level or a schema changes after the revision, or a watch ends.
    async fn changed(&self, revision: i64) -> Result<(), Status> {
        let options = || WatchOptions { since: Some(revision), ..WatchOptions::default() };
        let mut levels =
            self.registry.watch(&PRIORITY_LEVEL_CONFIGURATION, None, options()).await?;
        let mut schemas = self.registry.watch(&FLOW_SCHEMA, None, options()).await?;
        let event = tokio::select! {
            event = levels.recv() => event,
            event = schemas.recv() => event,
        };
        event.transpose().map(drop)
    }
}
