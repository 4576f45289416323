//! Which components run. Each candidate has a key in its election; a component that runs without
//! an election, as in a program that embeds it, registers here.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use super::{Registry, key};
use store_client::{Range, StoreError};

/// The components of this process, by name.
pub(super) type Local = Mutex<BTreeMap<String, Weak<()>>>;

impl Registry {
    /// Counts a component of this process as running until the result is dropped.
    pub fn register(&self, component: &str) -> Arc<()> {
        let running = Arc::new(());
        let mut local = self.shared.components.lock();
        local.insert(component.to_owned(), Arc::downgrade(&running));
        running
    }

    /// Whether a component runs in this process, or holds a lease in its election.
    #[tasks::boxed]
    pub async fn is_running(&self, component: &str) -> Result<bool, StoreError> {
        let candidates = self.store().range(&Range::prefix(key::election(component))).await?;
        let local = self.shared.components.lock();
        Ok(candidates.count > 0
            || local.get(component).is_some_and(|handle| handle.strong_count() > 0))
    }
}
