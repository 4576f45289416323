//! The kinds that are served now.
//!
//! Kinds are added and removed while the cluster runs. Discovery, the garbage collector and the
//! namespace controller need all of them: they read them here and are notified of every change.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Mutex, watch};

use api::{Kind, Kinds};

/// A webhook may delay the status of a definition, but not discovery.
const ESTABLISH_WAIT: Duration = Duration::from_secs(1);

/// The set of served kinds, which can be watched. At first it holds the built-in kinds.
#[derive(Debug, Default)]
pub struct Catalog {
    kinds: watch::Sender<Arc<Kinds>>,
    /// Held from before a definition's kinds are added until it is `Established`.
    pub(super) establishing: Mutex<()>,
}

impl Catalog {
    /// The current kinds.
    pub fn now(&self) -> Arc<Kinds> {
        self.kinds.borrow().clone()
    }

    /// A receiver of the current kinds and of every later change.
    pub fn follow(&self) -> watch::Receiver<Arc<Kinds>> {
        self.kinds.subscribe()
    }

    /// Waits briefly until the definitions of the current kinds are `Established`. A client that
    /// has discovered a kind can then update its definition without a conflict with that write.
    pub async fn established(&self) {
        drop(tokio::time::timeout(ESTABLISH_WAIT, self.establishing.lock()).await);
    }

    /// Serves a kind from now on, in the place of one with the same names.
    pub fn insert(&self, kind: Kind) {
        self.kinds.send_modify(|kinds| Arc::make_mut(kinds).insert(kind));
    }

    /// Stops serving a kind. Its objects stay in the store.
    pub fn remove(&self, kind: &Kind) {
        self.kinds.send_modify(|kinds| Arc::make_mut(kinds).remove(kind));
    }
}
