//! The current admission webhooks and policies.
//!
//! Every write needs them, so they are cached until the watch cache of one of their kinds changes.
//! A configuration that this process wrote itself applies from its next write on.
//!
//! A stored configuration that cannot be decoded might forbid any write. So all writes that hooks
//! could see are refused until it is deleted.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

use futures_util::future::{join_all, try_join_all};
use parking_lot::Mutex;

use crate::cache::Cache;
use crate::{Registry, codec, key};
use api::admission::{self, Hook};
use api::{Kind, Object, Status, kinds};
use store_client::Range;

/// The configurations that are read from the store at a time.
const PAGE: i64 = 500;

/// The cached webhooks and policies, reloaded when they are out of date.
#[derive(Debug, Default)]
pub(crate) struct HookCache {
    hooks: Mutex<Option<Arc<Hooks>>>,
    reading: tokio::sync::Mutex<()>,
    /// Counts this process's writes of their kinds.
    writes: AtomicU64,
}

#[derive(Debug)]
pub(super) struct Hooks {
    pub(super) mutating: Vec<Hook>,
    pub(super) validating: Vec<Hook>,
    /// For each mutating webhook, the name of its configuration.
    pub(super) configuration_names: Vec<String>,
    /// Why writes are refused, if a configuration cannot be decoded.
    pub(super) refusal: Option<String>,
    /// Each cache, and its last change before these were read.
    sources: Vec<Option<(Arc<Cache>, i64)>>,
    writes: u64,
}

/// The stored objects of one kind.
#[derive(Default)]
struct Configurations {
    items: Vec<Object>,
    refusal: Option<String>,
}

impl HookCache {
    /// Invalidates the cache if an admission configuration may have been written.
    pub(crate) fn note_write(&self, kind: &Kind) {
        if kind.group == kinds::ADMISSION_GROUP {
            self.writes.fetch_add(1, SeqCst);
        }
    }

    fn current(&self) -> Option<Arc<Hooks>> {
        let hooks = self.hooks.lock().clone()?;
        let same = |(cache, at): &(Arc<Cache>, i64)| cache.runs() && cache.last_change() == *at;
        let same = hooks.sources.iter().all(|source| source.as_ref().is_some_and(same));
        (same && hooks.writes == self.writes.load(SeqCst)).then_some(hooks)
    }
}

impl Registry {
    pub(super) async fn hooks(&self) -> Result<Arc<Hooks>, Status> {
        match self.shared.hooks.current() {
            Some(hooks) => Ok(hooks),
            None => Box::pin(self.read_hooks()).await,
        }
    }

    async fn read_hooks(&self) -> Result<Arc<Hooks>, Status> {
        let latest = &self.shared.hooks;
        let _guard = latest.reading.lock().await;
        if let Some(hooks) = latest.current() {
            return Ok(hooks);
        }
        let all: [&Kind; 6] = [
            &kinds::MUTATING_ADMISSION_POLICY,
            &kinds::MUTATING_ADMISSION_POLICY_BINDING,
            &kinds::MUTATING_WEBHOOK_CONFIGURATION,
            &kinds::VALIDATING_ADMISSION_POLICY,
            &kinds::VALIDATING_ADMISSION_POLICY_BINDING,
            &kinds::VALIDATING_WEBHOOK_CONFIGURATION,
        ];
        let writes = latest.writes.load(SeqCst);
        let sources = join_all(all.map(|kind| self.source(kind))).await;
        let lists = try_join_all(all.map(|kind| self.configurations(kind))).await?;
        let [mutating, validating] = [&lists[..3], &lists[3..]]
            .map(|of| admission::hooks(&of[0].items, &of[1].items, &of[2].items));
        let mut configuration_names = Vec::new();
        for configuration in &lists[2].items {
            let webhooks = configuration.items("/webhooks").iter();
            configuration_names.extend(webhooks.map(|_| configuration.name().to_owned()));
        }

        let refusal = lists.iter().find_map(|list| list.refusal.clone());
        let hooks =
            Arc::new(Hooks { mutating, validating, configuration_names, refusal, sources, writes });
        *latest.hooks.lock() = Some(Arc::clone(&hooks));
        Ok(hooks)
    }

    /// Reads the store itself, because a list leaves out the objects that it cannot decode.
    async fn configurations(&self, kind: &Kind) -> Result<Configurations, Status> {
        if self.is_ignored_by_admission(kind) {
            return Ok(Configurations::default());
        }

        let mut range = Range { limit: PAGE, ..Range::prefix(key::prefix(kind, None)) };
        let mut found = Configurations::default();
        loop {
            let page = self.store().page(&mut range).await;
            let page = page.map_err(|error| codec::store_error(&error))?;
            for entry in &page.entries {
                match codec::decode_or_skip(kind, &entry.key, &entry.value, entry.mod_revision) {
                    Some(object) => found.items.push(object),
                    None => found.refusal = Some(undecodable(kind, &entry.key)),
                }
            }

            match page.entries.last() {
                Some(last) if page.more => range.key = [&last.key[..], &[0]].concat().into(),
                _ => return Ok(found),
            }
        }
    }

    async fn source(&self, kind: &Kind) -> Option<(Arc<Cache>, i64)> {
        let cache = self.cache(kind)?;
        cache.wait_for(1).await;
        let changed = cache.last_change();
        Some((cache, changed))
    }
}

fn undecodable(kind: &Kind, stored_key: &[u8]) -> String {
    let name = key::parse(kind, stored_key).map(|key| key.name).unwrap_or_default();
    format!(
        "the stored {} {name:?} cannot be decoded, so no write is admitted; an administrator can \
         delete {} {name} and then create it again",
        kind.kind, kind.plural
    )
}
