//! The taint eviction controller: deletes pods from nodes with untolerated `NoExecute` taints.
//!
//! A pod without a matching toleration is evicted at once. Otherwise it is evicted after the
//! `tolerationSeconds` of the first match, counted from when the taint was added or the pod was
//! scheduled, whichever is later. Removing the taint before then cancels the eviction.
//!
//! A node may have recovered while the cluster could not hear of it. So a new leader gives each node
//! the grace period to report, before it evicts for `not-ready` or `unreachable`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::node::{NOT_READY, UNREACHABLE};
use crate::enqueue::{enqueue_by, enqueue_if};
use api::Key;
use controller_runtime::condition::Condition;
use controller_runtime::view::{Effect, Index, Node, ObjectRef, Pod, Taint};
use controller_runtime::{Cache, Controller, Error, Next, Severity, WorkQueue};
use master_runtime::election::Term;
use master_runtime::{Api, Context};

/// Evicts pods for `NoExecute` taints.
pub(super) struct TaintEvictionController {
    pods: Cache<Pod>,
    /// The `NoExecute` taints by node. A taint without `timeAdded`, as kubectl writes it, gets the
    /// time when it was first seen.
    taints: Arc<Mutex<BTreeMap<String, Vec<Taint>>>>,
    /// Until then the taints of lost nodes evict nothing.
    patient_until: Instant,
}

impl TaintEvictionController {
    pub(super) fn new(context: &Context, grace: Duration) -> (Self, WorkQueue<Key>) {
        let work = WorkQueue::default();
        let patient_until = Term::current().map_or_else(Instant::now, |term| term.began() + grace);
        let this = Self { pods: context.caches.get(), taints: Arc::default(), patient_until };
        let taints = Arc::clone(&this.taints);
        this.pods
            .subscribe(enqueue_if(&work, move |pod: &Pod| taints.lock().contains_key(&pod.node)));
        let queue = work.clone();
        let pods = this.pods.clone();
        let taints = Arc::clone(&this.taints);
        context.caches.get::<Node>().subscribe(move |change| {
            let mut taints = taints.lock();
            let old = taints.remove(&change.key.name).unwrap_or_default();
            let mut new: Vec<Taint> = change
                .new
                .iter()
                .flat_map(|node| &node.spec.taints)
                .filter(is_no_execute)
                .cloned()
                .collect();
            for taint in &mut new {
                let seen =
                    old.iter().find(|seen| seen.key == taint.key).and_then(|seen| seen.time_added);
                taint.time_added.get_or_insert_with(|| seen.unwrap_or_else(Timestamp::now));
            }
            if old != new {
                enqueue_by(&queue, &pods, Index::Node, &change.key.name);
            }
            if !new.is_empty() {
                taints.insert(change.key.name.clone(), new);
            }
        });
        (this, work)
    }
}

fn is_no_execute(taint: &&Taint) -> bool {
    taint.effect == Effect::NoExecute
}

impl Controller<Api> for TaintEvictionController {
    type Key = Key;
    const NAME: &'static str = "taint-eviction-controller";

    fn keys(&self) -> Vec<Key> {
        let taints = self.taints.lock();
        let pods = taints.keys().flat_map(|node| self.pods.by(Index::Node, node));
        pods.map(|pod| pod.meta.key()).collect()
    }

    async fn reconcile(&self, key: &Key, api: &Api) -> Result<Next, Error> {
        let Some(pod) = self.pods.get(key).filter(|pod| !pod.node.is_empty()) else {
            return Ok(Next::Await);
        };
        // The tolerations of a malformed pod are unknown.
        if pod.meta.is_deleting() || pod.meta.malformed.is_some() {
            return Ok(Next::Await);
        }
        let now = api.now();
        let taints = self.taints.lock().get(&pod.node).cloned();
        let mut taints = taints.unwrap_or_default();
        let patience = self.patient_until.saturating_duration_since(Instant::now());
        let is_put_off = |taint: &mut Taint| {
            !patience.is_zero() && [NOT_READY, UNREACHABLE].contains(&taint.key.as_str())
        };
        let put_off = taints.extract_if(.., is_put_off).count();
        let next = if put_off > 0 { Next::After(patience) } else { Next::Await };
        match tolerated_until(&pod, &taints, now) {
            None => Ok(next),
            Some(until) if until > now => {
                let left = u64::try_from(until.as_second() - now.as_second()).unwrap_or(0);
                Ok(next.sooner(Next::After(Duration::from_secs(left.max(1)))))
            }
            Some(_) => {
                let about = ObjectRef::to(&*pod);
                let message = format!("Marking for deletion Pod {key}");
                api.report(&about, Severity::Normal, "TaintManagerEviction", message);
                let why = Condition {
                    kind: "DisruptionTarget",
                    status: "True",
                    reason: "DeletionByTaintManager",
                    message: "Taint manager: deleting due to NoExecute taint",
                };
                api.disrupt_pod(&pod, why, None).await?;
                Ok(Next::Await)
            }
        }
    }
}

/// Until when a pod tolerates a node's taints; `None` means for ever.
fn tolerated_until(pod: &Pod, taints: &[Taint], now: Timestamp) -> Option<Timestamp> {
    let bound = pod
        .condition("PodScheduled")
        .and_then(|scheduled| scheduled.transition)
        .or(pod.meta.created);
    let until = |taint: &Taint| {
        let since = taint.time_added.max(bound).unwrap_or(now);
        let Some(first) =
            pod.spec.tolerations.iter().find(|toleration| toleration.tolerates(taint))
        else {
            return Some(Timestamp::MIN);
        };
        let seconds = first.toleration_seconds?.max(0);
        Some(
            Timestamp::from_second(since.as_second().saturating_add(seconds))
                .unwrap_or(Timestamp::MAX),
        )
    };
    taints.iter().filter(is_no_execute).filter_map(until).min()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn until(tolerations: serde_json::Value) -> Option<i64> {
        let pod: Pod = serde_json::from_value(json!({
            "metadata": {"name": "p"}, "spec": {"tolerations": tolerations},
        }))
        .expect("a valid pod");
        let taints: Vec<Taint> = serde_json::from_value(json!([
            {"key": "gone", "effect": "NoExecute", "timeAdded": "1970-01-01T00:01:40Z"},
            {"key": "full", "effect": "NoSchedule"},
        ]))
        .expect("valid taints");
        let now = Timestamp::from_second(150).expect("a valid time");
        tolerated_until(&pod, &taints, now).map(Timestamp::as_second)
    }

    #[test]
    fn the_first_matching_toleration_counts_from_when_the_taint_was_set() {
        let exists = |seconds: Option<i64>| {
            json!({"key": "gone", "operator": "Exists", "effect": "NoExecute",
                   "tolerationSeconds": seconds})
        };
        assert_eq!(until(json!([exists(None)])), None);
        assert_eq!(until(json!([exists(Some(300))])), Some(400));
        assert_eq!(until(json!([exists(Some(300)), exists(Some(60)), exists(None)])), Some(400));
        assert_eq!(until(json!([exists(None), exists(Some(60))])), None);
        assert_eq!(until(json!([exists(Some(-5))])), Some(100));
        assert_eq!(until(json!([])), Some(Timestamp::MIN.as_second()));
    }
}
