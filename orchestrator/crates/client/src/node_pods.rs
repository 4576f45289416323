//! List and watch of the pods bound to one node, through the pods-by-node index.
//!
//! When the watch is lost, the pods are listed again. Each change carries the whole state of one
//! pod: the latest object, or its deletion.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use api::{Key, Object};
use etcd::{EventKind, Range, Store, StoreError, WatchFrom, prefix_end};
use registry::{codec, key};

/// Pods per page of a list.
const PAGE: i64 = 500;
/// Bounds of the back-off after consecutive failures.
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// A change to the pods that this node should run.
#[derive(Debug)]
pub enum Change {
    /// The pod as it is now.
    Now(Arc<Object>),
    /// No pod of that name is bound here any more.
    Gone(Key),
    /// A list is complete: every existing pod has been delivered.
    Synced,
}

/// Follows the index until `stop`, retrying after failures.
#[tasks::boxed]
pub async fn follow(
    store: Store,
    node: String,
    changes: mpsc::Sender<Change>,
    stop: CancellationToken,
) {
    let mut reflector =
        NodeReflector { store, prefix: key::pods_by_node(&node), delivered: BTreeMap::new() };
    let mut pause = PAUSE_MIN;
    let run = async {
        loop {
            match reflector.list_and_watch(&changes, &mut pause).await {
                // The receiver is gone.
                Ok(()) => return,
                Err(error) => {
                    logging::warn!(%error, "the watch of this node's pods is lost, listing again");
                    tokio::time::sleep(pause).await;
                    pause = (pause * 2).min(PAUSE_MAX);
                }
            }
        }
    };
    stop.run_until_cancelled(run).await;
}

struct NodeReflector {
    store: Store,
    prefix: String,
    /// The revision delivered for each pod, so that a relist delivers only changes.
    delivered: BTreeMap<Key, i64>,
}

impl NodeReflector {
    async fn list_and_watch(
        &mut self,
        changes: &mpsc::Sender<Change>,
        pause: &mut Duration,
    ) -> Result<(), StoreError> {
        let revision = self.list(changes).await?;
        if changes.send(Change::Synced).await.is_err() {
            return Ok(());
        }
        let from = WatchFrom {
            range_end: prefix_end(self.prefix.as_bytes()),
            key: self.prefix.clone().into(),
            start_revision: revision + 1,
            prev_kv: false,
            progress: false,
        };
        let mut watch = self.store.watch(from).await?;
        while let Some(batch) = watch.recv().await {
            for event in batch?.events {
                *pause = PAUSE_MIN;
                let Some((_, pod)) = key::parse_pod_by_node(&event.entry.key) else { continue };
                let change = match event.kind {
                    EventKind::Put => match codec::decode(&event.entry) {
                        Ok(object) => {
                            self.delivered.insert(pod, event.entry.mod_revision);
                            Change::Now(Arc::new(object))
                        }
                        Err(error) => {
                            logging::error!(%error, "an unreadable pod is left as it was");
                            continue;
                        }
                    },
                    EventKind::Delete => {
                        self.delivered.remove(&pod);
                        Change::Gone(pod)
                    }
                };
                if changes.send(change).await.is_err() {
                    return Ok(());
                }
            }
        }
        Err(StoreError::Unavailable("the watch ended".to_owned()))
    }

    /// Delivers the differences between a new list and `delivered`; returns the list's revision.
    async fn list(&mut self, changes: &mpsc::Sender<Change>) -> Result<i64, StoreError> {
        let mut range = Range { limit: PAGE, ..Range::prefix(self.prefix.clone()) };
        let mut listed = BTreeMap::new();
        loop {
            let page = self.store.page(&mut range).await?;
            if range.revision == 0 {
                range.revision = page.revision;
            }
            let last = page.entries.last().map(|entry| entry.key.clone());
            for entry in page.entries {
                let Some((_, pod)) = key::parse_pod_by_node(&entry.key) else { continue };
                listed.insert(pod.clone(), entry.mod_revision);
                if self.delivered.get(&pod) == Some(&entry.mod_revision) {
                    continue;
                }
                match codec::decode(&entry) {
                    Ok(object) => {
                        let _ = changes.send(Change::Now(Arc::new(object))).await;
                    }
                    Err(error) => logging::error!(%error, "an unreadable pod is left as it was"),
                }
            }
            match last {
                Some(last) if page.more => {
                    // The smallest key behind the last one.
                    range.key = [&last[..], &[0]].concat().into();
                }
                _ => break,
            }
        }
        for gone in self.delivered.keys().filter(|pod| !listed.contains_key(*pod)) {
            let _ = changes.send(Change::Gone(gone.clone())).await;
        }
        self.delivered = listed;
        Ok(range.revision)
    }
}
