//! Metadata-only caches for all served kinds, as kinds are added and removed.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use parking_lot::{Mutex, RwLock};

use crate::Context;
use crate::election::Term;
use api::Kind;
use controller_runtime::cache::AnyCache;
use controller_runtime::view::Meta;

/// A snapshot of the cache of each kind. Clones are cheap.
pub type PerKind = Arc<BTreeMap<Kind, Arc<dyn AnyCache>>>;

/// Called with the metadata of an object before and after a change. The kind is as it was first
/// served: a writer must take the current version and schema from [`MetadataInformers::kinds`].
type Changed = Box<dyn Fn(&MetadataInformers, &Kind, Option<&Meta>, Option<&Meta>) + Send + Sync>;

/// Keeps a cache for each selected kind of the catalog, and calls one handler for all their
/// changes.
pub struct MetadataInformers {
    context: Context,
    filter: fn(&Kind) -> bool,
    changed: Changed,
    kinds: RwLock<PerKind>,
}

impl MetadataInformers {
    /// Follows the objects of all kinds that `filter` selects, now and later. `changed` must be
    /// quick.
    pub fn follow(
        context: &Context,
        filter: fn(&Kind) -> bool,
        changed: impl Fn(&Self, &Kind, Option<&Meta>, Option<&Meta>) + Send + Sync + 'static,
    ) -> Arc<Self> {
        let informers = Arc::new(Self {
            context: context.clone(),
            filter,
            changed: Box::new(changed),
            kinds: RwLock::default(),
        });
        let mut served = context.registry.catalog().follow();
        informers.sync_kinds();
        let weak = Arc::downgrade(&informers);
        let stop = context.token();
        context.spawn_unfenced(
            "kinds",
            Term::inherit(async move {
                while stop
                    .run_until_cancelled(served.changed())
                    .await
                    .is_some_and(|result| result.is_ok())
                {
                    match weak.upgrade() {
                        Some(informers) => informers.sync_kinds(),
                        None => stop.cancelled().await,
                    }
                }
                Ok::<(), !>(())
            }),
        );
        informers
    }

    /// The current kinds and their caches.
    pub fn kinds(&self) -> PerKind {
        self.kinds.read().clone()
    }

    /// Starts caches for new kinds and stops those of removed kinds. A kind keeps its cache when
    /// its storage version changes.
    fn sync_kinds(self: &Arc<Self>) {
        // Caches are shared: an instance with an older catalog must not stop a cache that another
        // has just started.
        static SYNC_LOCK: Mutex<()> = Mutex::new(());
        let _guard = controller_runtime::bulk::lock(&SYNC_LOCK);
        let caches = &self.context.caches;
        let before = self.kinds();
        let served = self.context.registry.catalog().now();
        let stored = served.iter().filter(|kind| kind.stored() == *kind && (self.filter)(kind));
        let now: PerKind = Arc::new(stored.map(|kind| (kind.clone(), caches.any(kind))).collect());
        *self.kinds.write() = Arc::clone(&now);
        for (kind, cache) in now.iter().filter(|(_, cache)| !holds(&before, cache)) {
            let (informers, kind): (Weak<Self>, Kind) = (Arc::downgrade(self), kind.clone());
            cache.subscribe_meta(Box::new(move |old, new| {
                if let Some(informers) = informers.upgrade() {
                    (informers.changed)(&informers, &kind, old, new);
                }
            }));
        }
        for (kind, cache) in before.iter().filter(|(_, cache)| !holds(&now, cache)) {
            caches.forget(kind, cache);
        }
    }
}

fn holds(kinds: &PerKind, cache: &Arc<dyn AnyCache>) -> bool {
    kinds.values().any(|held| Arc::ptr_eq(held, cache))
}
