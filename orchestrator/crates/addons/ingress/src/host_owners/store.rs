//! Keeps the records in the store, one key for each host. Every proxy watches them, and an elected
//! one writes them. They are not objects of the API, so no team, quota or webhook can touch them.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use master_runtime::Context;
use store_client::{Entry, EventKind, Range, Store, StoreError, Txn, WatchFrom, prefix_end};

use crate::host_owners::Owners;
use crate::host_owners::plan::{Plan, Source, Stored, Write};

const PREFIX: &str = "/orchestrator/host-owners/";
const ELECTION: &str = "host-owners";
/// Proxies that run alone see no Gateways, so they write only in a cluster without masters.
const STANDALONE_ELECTION: &str = "host-owners-standalone";
const PAGE: i64 = 1000;
/// Well below the 128 operations that etcd allows in a transaction.
const WRITES_MAX: usize = 50;
/// Limits the writes to 250 kB a second, since one edit can change thousands of records.
const PAUSE_PER_BYTE: Duration = Duration::from_micros(4);
const RETRY: Duration = Duration::from_secs(1);

/// Follows the stored records, and writes them while elected, until the context stops.
#[tasks::boxed]
pub(crate) async fn run(context: &Context, owners: &Owners) {
    let following = async {
        loop {
            if let Err(error) = follow(context.registry.store(), owners).await {
                tasks::retrying!("cannot follow the owners of host names", error, RETRY);
            }
            sleep(RETRY).await;
        }
    };
    let releasing = async {
        loop {
            owners.wait_for(&Plan::is_releasing).await;
            sleep(Duration::from_secs(1)).await;
            owners.tick();
        }
    };
    let is_master = owners.0.plan.read().sees_gateways;
    let election = if is_master { ELECTION } else { STANDALONE_ELECTION };
    let writing = context.lead(election, |term| async move {
        term.run_until_cancelled(Box::pin(write_changes(context, owners, is_master))).await;
        Ok::<(), !>(())
    });
    tokio::select! {
        _ = Box::pin(writing) => {}
        () = Box::pin(following) => {}
        () = releasing => {}
    }
}

/// Lists and then watches, until the watch ends.
async fn follow(store: &Store, owners: &Owners) -> Result<(), StoreError> {
    let mut range = Range { limit: PAGE, ..Range::prefix(PREFIX) };
    let mut all = BTreeMap::new();
    loop {
        let page = store.page(&mut range).await?;
        if range.revision == 0 {
            range.revision = page.revision;
        }
        all.extend(page.entries.iter().map(decode));
        match page.entries.last() {
            Some(last) if page.more => range.key = [&last.key[..], &[0]].concat().into(),
            _ => break,
        }
    }
    owners.0.plan.write().replace_stored(all);
    owners.mark_listed(Source::Store);
    owners.settle();

    let from = WatchFrom {
        key: PREFIX.into(),
        range_end: prefix_end(PREFIX.as_bytes()),
        start_revision: range.revision + 1,
        ..WatchFrom::default()
    };
    let mut watch = store.watch(from).await?;
    while let Some(batch) = watch.recv().await {
        for event in batch?.events {
            let (key, stored) = decode(&event.entry);
            let exists = matches!(event.kind, EventKind::Put);
            owners.0.plan.write().set_stored(key, exists.then_some(stored));
        }
        owners.settle();
    }
    Ok(())
}

fn decode(entry: &Entry) -> (String, Stored) {
    let key = String::from_utf8_lossy(&entry.key[PREFIX.len()..]).into_owned();
    (key, Stored::decode(entry.mod_revision, &entry.value))
}

async fn write_changes(context: &Context, owners: &Owners, is_master: bool) {
    loop {
        owners.wait_for(&|plan| plan.keys_to_write().next().is_some()).await;
        if !is_master && context.registry.is_running(ELECTION).await.unwrap_or(true) {
            sleep(RETRY).await;
            continue;
        }

        let writes = Vec::from_iter(owners.0.plan.read().writes().take(WRITES_MAX));
        if writes.is_empty() {
            continue;
        }
        if let Err(error) = context.registry.store().txn(transaction(&writes)).await {
            tasks::retrying!("cannot record the owners of host names", error, RETRY);
        }

        // The watch brings this write, or the one that it has lost to.
        let is_seen = |plan: &Plan| {
            writes.iter().any(|write| plan.stored_revision(&write.key) != write.expected_revision)
        };
        let _ = timeout(RETRY, owners.wait_for(&is_seen)).await;

        let sizes = writes.iter().map(|it| it.key.len() + it.value.as_ref().map_or(0, Vec::len));
        sleep(PAUSE_PER_BYTE * u32::try_from(sizes.sum::<usize>()).unwrap_or(u32::MAX)).await;
    }
}

fn transaction(writes: &[Write]) -> Txn {
    writes.iter().fold(Txn::new(), |txn, write| {
        let key = format!("{PREFIX}{}", write.key);
        let txn = match write.expected_revision {
            Some(revision) => txn.when_modified_at(key.clone(), revision),
            None => txn.when_absent(key.clone()),
        };
        match &write.value {
            Some(value) => txn.put(key, value.clone()),
            None => txn.delete(key),
        }
    })
}
