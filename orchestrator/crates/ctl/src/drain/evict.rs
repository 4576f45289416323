//! Evicts the pods of a node, and waits until they are gone.
//!
//! Each round asks for the evictions that are due and lists the node's pods once, so that a drain
//! needs one connection however many pods there are.

use std::time::Duration;

use anyhow::Result;
use api::Object;
use http::Method;
use serde_json::json;
use tokio::time::Instant;
use user_client::Error;

use super::Args;
use crate::change::{Writer, print_result};
use crate::exec::choose;
use crate::flags::DryRun;
use crate::print;

const ROUND: Duration = Duration::from_millis(500);
/// After a disruption budget has refused.
const RETRY_PAUSE: Duration = Duration::from_secs(5);

/// A pod that is still on the node.
struct Pending {
    pod: Object,
    /// When to ask for its eviction; `None` once that has been accepted.
    due: Option<Instant>,
}

/// Returns why pods are left.
pub(super) async fn all(
    args: &Args,
    writer: &Writer,
    node: &str,
    pods: Vec<Object>,
) -> Result<Vec<String>> {
    let start = Instant::now();
    let mut pending = Vec::from_iter(pods.into_iter().map(|pod| Pending { pod, due: Some(start) }));
    let mut errors = Vec::new();
    loop {
        let mut left = Vec::new();
        for mut one in pending {
            match one.evict_if_due(args, writer).await {
                // After a dry run the pod stays.
                Ok(()) if one.due.is_none() && writer.dry_run == DryRun::Server => {}
                Ok(()) => left.push(one),
                Err(error) => errors.push(format!("{}: {}", failure(&one.pod), error.message())),
            }
        }
        pending = still_there(args, writer, node, left).await?;
        if pending.is_empty() {
            return Ok(errors);
        }
        if let Some(limit) = args.timeout.filter(|it| !it.is_zero() && start.elapsed() >= *it) {
            let limit = base::duration::format(limit);
            for Pending { pod, .. } in pending {
                errors.push(format!("{}: global timeout reached: {limit}", failure(&pod)));
            }
            return Ok(errors);
        }
        tokio::time::sleep(ROUND).await;
    }
}

/// Reports the pods that have gone, and returns the others.
async fn still_there(
    args: &Args,
    writer: &Writer,
    node: &str,
    pending: Vec<Pending>,
) -> Result<Vec<Pending>> {
    let present = args.pods_on(&writer.client, node).await?;
    let mut left = Vec::new();
    for one in pending {
        match present.iter().find(|pod| pod.uid() == one.pod.uid()) {
            Some(pod) if args.filter.is_overdue(pod, jiff::Timestamp::now()) => {
                print_result(&format!("pod {:?} is overdue to terminate, skipping\n", pod.name()))?;
            }
            Some(_) => left.push(one),
            None => {
                let verb = if args.disable_eviction { "deleted" } else { "evicted" };
                writer.printer.print(one.pod.as_value(), verb)?;
            }
        }
    }
    Ok(left)
}

impl Pending {
    async fn evict_if_due(&mut self, args: &Args, writer: &Writer) -> Result<(), Error> {
        if self.due.is_none_or(|due| Instant::now() < due) {
            return Ok(());
        }
        let (pod, client) = (&self.pod, &writer.client);
        let path = choose::pods().path(pod.namespace(), Some(pod.name()));
        // The UID spares a successor of the same name, which may run on another node.
        let options = json!({
            "preconditions": {"uid": pod.uid()},
            "gracePeriodSeconds": args.grace_period.filter(|seconds| *seconds >= 0),
            "dryRun": (writer.dry_run == DryRun::Server).then_some([writer.dry_run.parameter()]),
        });
        let answer = if args.disable_eviction {
            client.json(Method::DELETE, &path, Some(&options)).await
        } else {
            let _ =
                print_result(&format!("evicting pod {}{}\n", pod.key(), writer.dry_run.suffix()));
            let eviction = json!({
                "apiVersion": "policy/v1",
                "kind": "Eviction",
                "metadata": {"name": pod.name(), "namespace": pod.namespace()},
                "deleteOptions": options,
            });
            client.json(Method::POST, &(path + "/eviction"), Some(&eviction)).await
        };
        self.due = match answer {
            Ok(_) => None,
            // The pod has gone, or goes with its namespace.
            Err(error) if error.code() == Some(404) || error.has_cause("NamespaceTerminating") => {
                None
            }
            Err(error) if matches!(error.code(), Some(409 | 429)) => {
                let pause = base::duration::format(RETRY_PAUSE);
                let message = error.message();
                print::note(&format!("{} (will retry after {pause}): {message}", failure(pod)));
                Some(Instant::now() + RETRY_PAUSE)
            }
            Err(error) => return Err(error),
        };
        Ok(())
    }
}

fn failure(pod: &Object) -> String {
    let namespace = pod.namespace().unwrap_or_default();
    format!("error when evicting pods/{:?} -n {namespace:?}", pod.name())
}
