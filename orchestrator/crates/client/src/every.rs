//! All objects, by metadata alone, whatever kinds come and go.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::{Arc, Mutex, PoisonError, RwLock, Weak};

use super::cache::AnyCache;
use super::context::Context;
use super::view::Meta;
use api::Kind;

/// A cache for each kind. Clones are cheap and stay as they are.
pub type PerKind = Arc<BTreeMap<Kind, Arc<dyn AnyCache>>>;

/// Called with the metadata of an object before and after a change. The kind is as it was first
/// served: whoever writes takes its present version and schema from [`Every::kinds`].
type Changed = Box<dyn Fn(&Every, &Kind, Option<&Meta>, Option<&Meta>) + Send + Sync>;

/// See the module's text.
pub struct Every {
    context: Context,
    wanted: fn(&Kind) -> bool,
    changed: Changed,
    kinds: RwLock<PerKind>,
}

impl Every {
    /// Follows the objects of all kinds that are `wanted`, now and later. `changed` must be quick.
    pub fn follow(
        context: &Context,
        wanted: fn(&Kind) -> bool,
        changed: impl Fn(&Self, &Kind, Option<&Meta>, Option<&Meta>) + Send + Sync + 'static,
    ) -> Arc<Self> {
        let (changed, kinds) = (Box::new(changed), RwLock::default());
        let every = Arc::new(Self { context: context.clone(), wanted, changed, kinds });
        let mut served = context.registry.catalog().follow();
        every.serve();
        let (follower, stop) = (Arc::downgrade(&every), context.token());
        context.spawn("kinds", async move {
            while stop.run_until_cancelled(served.changed()).await.is_some_and(|told| told.is_ok())
            {
                match follower.upgrade() {
                    Some(every) => every.serve(),
                    None => stop.cancelled().await,
                }
            }
            Ok::<(), Infallible>(())
        });
        every
    }

    /// The kinds of this moment.
    pub fn kinds(&self) -> PerKind {
        self.kinds.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Takes up kinds that are new and lets go of those that are gone. A kind keeps its cache when its
    /// storage version changes.
    fn serve(self: &Arc<Self>) {
        // Caches are shared: one follower must not stop, by an older catalog, what another has taken up.
        static TURN: Mutex<()> = Mutex::new(());
        let _turn = TURN.lock().unwrap_or_else(PoisonError::into_inner);
        let (caches, before) = (&self.context.caches, self.kinds());
        let served = self.context.registry.catalog().now();
        let stored = served.iter().filter(|kind| kind.stored() == *kind && (self.wanted)(kind));
        let now: PerKind = Arc::new(stored.map(|kind| (kind.clone(), caches.any(kind))).collect());
        *self.kinds.write().unwrap_or_else(PoisonError::into_inner) = Arc::clone(&now);
        for (kind, cache) in now.iter().filter(|(_, cache)| !holds(&before, cache)) {
            let (every, kind): (Weak<Self>, Kind) = (Arc::downgrade(self), kind.clone());
            cache.subscribe_meta(Box::new(move |old, new| {
                if let Some(every) = every.upgrade() {
                    (every.changed)(&every, &kind, old, new);
                }
            }));
        }
        for (kind, cache) in before.iter().filter(|(_, cache)| !holds(&now, cache)) {
            caches.forget(kind, cache);
        }
    }
}

fn holds(kinds: &PerKind, cache: &Arc<dyn AnyCache>) -> bool {
    kinds.values().any(|one| Arc::ptr_eq(one, cache))
}
