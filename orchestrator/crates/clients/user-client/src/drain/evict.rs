//! Evicts the pods of a node, and waits until they are gone.
//!
//! Each round asks for the evictions that are due and lists the node's pods once, so that a drain
//! needs one connection however many pods there are.

use std::time::Duration;

use http::Method;
use object_model::Object;
use serde_json::json;
use tokio::time::Instant;

use crate::drain::Drain;
use crate::{Error, escape};

const ROUND: Duration = Duration::from_millis(500);
/// The pause before an eviction is repeated that a disruption budget has refused.
pub const RETRY_PAUSE: Duration = Duration::from_secs(5);

/// The server's answer to one eviction.
pub enum Eviction {
    /// The pod terminates, or is gone.
    Accepted,
    /// Worth another attempt, as after the refusal by a disruption budget.
    Deferred(Error),
    Failed(Error),
}

/// What has just happened to a pod.
#[derive(Clone, Copy)]
pub enum Progress<'a> {
    Evicting,
    /// The eviction is repeated after [`RETRY_PAUSE`].
    Deferred(&'a Error),
    /// It has been terminating for too long, and the drain no longer waits for it.
    Overdue,
    Gone,
}

/// A pod that is still on the node.
pub struct Remaining {
    pub pod: Object,
    /// The answer to its last eviction.
    pub eviction: Eviction,
    asked_at: Instant,
}

type Report<'a> = dyn Fn(&Object, Progress<'_>) + 'a;

impl Drain<'_> {
    /// Evicts pods and waits for them. Returns those whose eviction has failed or outlasts `timeout`.
    #[tasks::boxed(?Send)]
    pub async fn evict_all(
        &self,
        pods: Vec<Object>,
        timeout: Option<Duration>,
        report: &Report<'_>,
    ) -> Result<Vec<Remaining>, Error> {
        let start = Instant::now();
        let mut remaining = Vec::new();
        for pod in pods {
            remaining.push(self.attempt(pod, report).await);
        }

        loop {
            if self.is_dry_run {
                remaining.retain(|entry| !matches!(entry.eviction, Eviction::Accepted));
            }
            let present = self.pods().await?;
            remaining.retain(|entry| self.is_awaited(&entry.pod, &present, report));

            let is_over =
                remaining.iter().all(|entry| matches!(entry.eviction, Eviction::Failed(_)));
            if is_over || timeout.is_some_and(|timeout| start.elapsed() >= timeout) {
                return Ok(remaining);
            }

            tokio::time::sleep(ROUND).await;
            for entry in &mut remaining {
                let is_deferred = matches!(entry.eviction, Eviction::Deferred(_));
                if is_deferred && entry.asked_at.elapsed() >= RETRY_PAUSE {
                    *entry = self.attempt(entry.pod.clone(), report).await;
                }
            }
        }
    }

    async fn attempt(&self, pod: Object, report: &Report<'_>) -> Remaining {
        report(&pod, Progress::Evicting);
        let eviction = self.evict(&pod).await;
        if let Eviction::Deferred(error) = &eviction {
            report(&pod, Progress::Deferred(error));
        }
        Remaining { pod, eviction, asked_at: Instant::now() }
    }

    /// Whether the drain still waits for a pod. If not, it reports why.
    fn is_awaited(&self, pod: &Object, present: &[Object], report: &Report<'_>) -> bool {
        let end = match present.iter().find(|live| live.uid() == pod.uid()) {
            Some(live) if self.filter.is_overdue(live, jiff::Timestamp::now()) => Progress::Overdue,
            Some(_) => return true,
            None => Progress::Gone,
        };
        report(pod, end);
        false
    }

    /// Asks once for the eviction of a pod.
    #[tasks::boxed]
    pub async fn evict(&self, pod: &Object) -> Eviction {
        let namespace = escape(pod.namespace().unwrap_or_default());
        let path = format!("/api/v1/namespaces/{namespace}/pods/{}", escape(pod.name()));
        // The UID spares a successor of the same name, which may run on another node.
        let options = json!({
            "preconditions": {"uid": pod.uid()},
            "gracePeriodSeconds": self.grace_period_seconds,
            "dryRun": self.is_dry_run.then_some(["All"]),
        });

        let answer = if self.disable_eviction {
            self.client.json(Method::DELETE, &path, Some(&options)).await
        } else {
            let eviction = json!({
                "apiVersion": "policy/v1",
                "kind": "Eviction",
                "metadata": {"name": pod.name(), "namespace": pod.namespace()},
                "deleteOptions": options,
            });
            self.client.json(Method::POST, &(path + "/eviction"), Some(&eviction)).await
        };

        match answer {
            Ok(_) => Eviction::Accepted,
            // The pod has gone, or goes with its namespace.
            Err(error) if error.code() == Some(404) || error.has_cause("NamespaceTerminating") => {
                Eviction::Accepted
            }
            Err(error) if matches!(error.code(), Some(409 | 429)) => Eviction::Deferred(error),
            Err(error) => Eviction::Failed(error),
        }
    }
}
