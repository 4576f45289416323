//! The kinds that are served now.
//!
//! Kinds are added and removed while the cluster runs. Discovery, the garbage collector and the
//! namespace controller need all of them: they read them here and are notified of every change.

use std::sync::Arc;

use tokio::sync::watch;

use api::{Kind, Kinds};

/// The set of served kinds, which can be watched. At first it holds the built-in kinds.
#[derive(Debug, Default)]
pub struct Catalog(watch::Sender<Arc<Kinds>>);

impl Catalog {
    /// The current kinds.
    pub fn now(&self) -> Arc<Kinds> {
        self.0.borrow().clone()
    }

    /// A receiver of the current kinds and of every later change.
    pub fn follow(&self) -> watch::Receiver<Arc<Kinds>> {
        self.0.subscribe()
    }

    /// Serves a kind from now on, in the place of one with the same names.
    pub fn insert(&self, kind: Kind) {
        self.0.send_modify(|kinds| Arc::make_mut(kinds).insert(kind));
    }

    /// Stops serving a kind. Its objects stay in the store.
    pub fn remove(&self, kind: &Kind) {
        self.0.send_modify(|kinds| Arc::make_mut(kinds).remove(kind));
    }
}
