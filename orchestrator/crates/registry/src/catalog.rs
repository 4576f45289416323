//! The kinds that are served now.
//!
//! Kinds come and go while the cluster runs. Whoever must know them all (discovery, the garbage
//! collector, the end of a namespace) reads them here and is told of every change.

use std::sync::Arc;

use tokio::sync::watch;

use api::{Kind, Kinds};

/// See the module's text. At first it holds the built-in kinds.
#[derive(Debug, Default)]
pub struct Catalog(watch::Sender<Arc<Kinds>>);

impl Catalog {
    /// The kinds of this moment.
    pub fn now(&self) -> Arc<Kinds> {
        self.0.borrow().clone()
    }

    /// The kinds from this moment on.
    pub fn follow(&self) -> watch::Receiver<Arc<Kinds>> {
        self.0.subscribe()
    }

    /// Serves a kind from now on, in the place of one with the same names.
    pub fn insert(&self, kind: Kind) {
        self.0.send_modify(|kinds| Arc::make_mut(kinds).insert(kind));
    }

    /// Serves a kind no more. Its objects stay in the store.
    pub fn remove(&self, kind: &Kind) {
        self.0.send_modify(|kinds| Arc::make_mut(kinds).remove(kind));
    }
}
