//! List and watch of the pods bound to one node.
//!
//! Each change carries the whole state of one pod: the latest object, or its deletion.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use crate::Context;
use crate::backend::{Backend, Record, Scope};
use api::kinds::POD;
use api::{Key, Object};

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

/// A change, for a receiver that must know where it comes from.
#[derive(Debug)]
pub struct Delivery {
    pub change: Change,
    /// It is part of the [checkpoint](crate::checkpoint)'s list, which may lack the newest pods and
    /// have deleted ones. The real list follows, as the differences from that.
    pub is_saved: bool,
}

impl From<Delivery> for Change {
    fn from(delivery: Delivery) -> Self {
        delivery.change
    }
}

/// Follows the node's pods until `stop`, retrying after failures.
pub async fn follow<T: From<Delivery> + Send>(
    context: &Context,
    node: String,
    changes: mpsc::Sender<T>,
    stop: CancellationToken,
) {
    stop.run_until_cancelled(Box::pin(send_changes(context.backend(), node, changes))).await;
}

/// Follows the node's pods until the receiver is gone.
#[tasks::boxed]
pub async fn deliver(backend: &Backend, node: String, changes: mpsc::Sender<Change>) {
    send_changes(backend, node, changes).await;
}

async fn send_changes<T: From<Delivery>>(
    backend: &Backend,
    node: String,
    changes: mpsc::Sender<T>,
) {
    let mut reflector = backend.reflector(&POD, Scope::Node(node));
    let mut delivered = Delivered::default();
    loop {
        // The reflector logs a failure, and pauses before its next attempt.
        let Ok(update) = reflector.next(|record| record).await else { continue };
        for change in delivered.changes(update.items, update.is_list) {
            let delivery = Delivery { change, is_saved: update.is_saved };
            if changes.send(delivery.into()).await.is_err() {
                return;
            }
        }
    }
}

/// The revision delivered for each pod, so that a relist delivers only differences.
#[derive(Default)]
struct Delivered(BTreeMap<Key, i64>);

impl Delivered {
    fn changes(&mut self, records: Vec<Record>, is_list: bool) -> Vec<Change> {
        let mut changes: Vec<_> = records.iter().filter_map(|record| self.change(record)).collect();

        // A pod that a relist lacks was deleted while no watch ran.
        if is_list {
            let listed: BTreeSet<_> = records.into_iter().map(|record| record.key).collect();
            let gone = self.0.extract_if(.., |pod, _| !listed.contains(pod));
            changes.extend(gone.map(|(pod, _)| Change::Gone(pod)));
            changes.push(Change::Synced);
        }
        changes
    }

    /// The change that `record` means; `None` if it was delivered before or cannot be read.
    fn change(&mut self, record: &Record) -> Option<Change> {
        if record.value.is_none() {
            self.0.remove(&record.key);
            return Some(Change::Gone(record.key.clone()));
        }

        let delivered_revision = self.0.insert(record.key.clone(), record.revision);
        if delivered_revision == Some(record.revision) {
            return None;
        }

        match record.object()? {
            Ok(pod) => Some(Change::Now(Arc::new(pod))),
            Err(error) => {
                logging::error!(%error, "an unreadable pod is left as it was");
                None
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(delivered: &mut Delivered, pods: &[(&str, i64)]) -> Vec<String> {
        let records = pods.iter().map(|&(name, revision)| {
            let key = Key::namespaced("a", name);
            let value = Some(Object::new(&POD, &key).as_value().to_string().into());
            Record::of_json(key, revision, value)
        });
        let describe = |change| match change {
            Change::Now(pod) => format!("+{}", pod.name()),
            Change::Gone(key) => format!("-{}", key.name),
            Change::Synced => "synced".to_owned(),
        };
        delivered.changes(records.collect(), true).into_iter().map(describe).collect()
    }

    #[test]
    fn a_relist_delivers_only_what_was_missed() {
        let mut delivered = Delivered::default();
        list(&mut delivered, &[("changed", 1), ("gone", 2), ("same", 3)]);
        let missed = list(&mut delivered, &[("changed", 4), ("new", 5), ("same", 3)]);
        assert_eq!(missed, ["+changed", "+new", "-gone", "synced"]);
    }
}
