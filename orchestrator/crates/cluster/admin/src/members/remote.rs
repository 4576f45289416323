//! A master whose store runs elsewhere has no member. Its place in the cluster is the binding of its
//! name, which `orchestrator node remove` ends.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use host::notify;
use host::progress::Progress;
use join::{Membership, Role};
use registry::key;
use store_client::{Range, Store, StoreError};

use crate::datastore::backend::changed;
use crate::datastore::member_file::{MemberFile, MemberState};
use crate::members::LocalMember;
use crate::members::startup::PATIENCE;

const RETRY: Duration = Duration::from_secs(1);

impl LocalMember {
    /// Waits until the store has a quorum. Fails if this master was removed while it was down.
    pub(crate) async fn settle_remote(&self, store: &Store) -> anyhow::Result<()> {
        const WAITING: &str = "waiting for the store: it answers no reads, as without a quorum";
        let mut is_printed = false;
        while let Err(_) | Ok(Err(StoreError::Unavailable(_))) =
            timeout(PATIENCE, store.get(key::FORMAT)).await
        {
            logging::warn!("{WAITING}");
            if !is_printed {
                is_printed = true;
                Progress::new().warn(WAITING);
                notify::ready(WAITING);
            }
            sleep(RETRY).await;
        }

        if MemberFile::read(&self.data_dir)?.state != MemberState::Joined {
            return Ok(());
        }

        // A master with a new name is still bound under the old one, with its pod range.
        let pod_cidr = Membership::read(&self.data_dir)?.map(|own| own.pod_cidr);
        let mut masters = join::bindings(store).await?;
        masters.retain(|_, bound| bound.role == Role::Master);
        let is_bound = masters.contains_key(&self.name)
            || masters.values().any(|bound| Some(bound.pod_cidr) == pod_cidr);
        if is_bound || masters.is_empty() { Ok(()) } else { Err(self.removed()) }
    }

    /// Runs until this master is removed.
    pub(crate) async fn monitor_remote(&self, store: &Store) -> anyhow::Error {
        let masters = Range::prefix(key::master_binding(""));
        let own = key::master_binding(&self.name);
        loop {
            let Ok(bound) = store.range(&masters).await else {
                sleep(RETRY).await;
                continue;
            };

            // Only a master that has others can be removed.
            if bound.entries.iter().any(|entry| entry.key != own) {
                if let Err(error) = MemberState::Joined.record(&self.data_dir) {
                    logging::warn!("{error:#}");
                }
                if bound.entries.iter().all(|entry| entry.key != own) {
                    return self.removed();
                }
            }
            changed(store, &masters, bound.revision).await;
        }
    }
}
