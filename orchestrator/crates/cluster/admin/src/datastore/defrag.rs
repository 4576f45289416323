//! `orchestrator defrag`: makes room in a store that is at its quota.

use std::io::Write as _;

use anyhow::Context as _;

use base::size;
use store_client::Store;

use crate::datastore::maintenance::Target;

/// Runs the command.
pub fn run(target: &Target) -> anyhow::Result<()> {
    host::runtime()?.block_on(Box::pin(target.with_store(defragment)))
}

/// Removes the store's history, and clears the NOSPACE alarms. If a member is still too full, its
/// next write raises the alarm again.
async fn defragment(store: &Store) -> anyhow::Result<()> {
    let before = store.status().await?;
    let revision = before.header.unwrap_or_default().revision;
    store.purge_history(revision).await.context("cannot remove the store's history")?;
    store.disarm_space_alarms().await.context("cannot clear the store's alarm")?;

    let sizes = [before.db_size, store.status().await?.db_size];
    let [before, after] = sizes.map(|bytes| size::binary(bytes.unsigned_abs()));
    Ok(writeln!(
        std::io::stdout(),
        "This member of the store had {before}, and now has {after}; its alarm for space is \
         cleared. If there are other masters, run the command on each."
    )?)
}
