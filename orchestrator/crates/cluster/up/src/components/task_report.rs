//! Publishes this machine's [failing tasks](tasks::health) for `status`. A machine without any only
//! withdraws the report of its last run.
//!
//! While the store or the masters are out of reach, most tasks fail, and `status` names that cause
//! itself. So a streak is published well before `status` would show it, and is forgotten if that
//! write fails too. The cluster is then well as soon as the outage ends.

use std::time::Duration;

use serde_json::json;
use tokio::time::timeout;

use super::Stage;
use admin::status::failing_tasks::{ANNOTATION, Report};
use api::kinds::LEASE;
use api::lifecycle::Subresource;
use api::user::Actor;
use api::{Key, Object};
use controller_runtime::Backend;
use registry::key;
use store_client::{Store, Txn};
use tasks::health;

const INTERVAL: Duration = Duration::from_secs(10);
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);
/// Shorter streaks, as during a change of leader, cause no write.
const STREAK_SECONDS_MIN: u64 = 20;

/// Where a machine's report goes.
#[derive(Clone)]
pub(crate) enum Destination {
    /// A key of the store, since a master may have no Node.
    Store(Store),
    /// The Lease of a node, which has no access to the store.
    Lease(Backend),
}

pub(crate) fn start(stage: &Stage, machine: &str, destination: Destination) {
    let machine = machine.to_owned();
    stage.supervise("task report", move |stop| {
        let publishing = Box::pin(keep_publishing(machine.clone(), destination.clone()));
        async move {
            stop.run_until_cancelled(publishing).await;
            Ok::<(), !>(())
        }
    });
}

async fn keep_publishing(machine: String, destination: Destination) {
    let mut is_withdrawn = false;
    loop {
        let report = current_report();
        if report.is_some() || !is_withdrawn {
            let write = Box::pin(destination.write(&machine, report.as_deref()));
            let is_written = matches!(timeout(WRITE_TIMEOUT, write).await, Ok(Ok(())));
            is_withdrawn = is_written && report.is_none();
            if !is_written {
                health::excuse_recent();
            }
        }
        let _ = timeout(INTERVAL, health::urgent_change()).await;
    }
}

/// The report as JSON; `None` if no task keeps failing.
fn current_report() -> Option<String> {
    let mut tasks = health::failing();
    tasks.retain(|task| task.is_persistent() || task.seconds >= STREAK_SECONDS_MIN);
    if tasks.is_empty() {
        return None;
    }

    let report = Report { written_at: jiff::Timestamp::now().as_second(), tasks };
    Some(json!(report).to_string())
}

impl Destination {
    /// Replaces or withdraws the report of `machine`.
    async fn write(&self, machine: &str, report: Option<&str>) -> anyhow::Result<()> {
        match self {
            Self::Store(store) => {
                let key = format!("{}{machine}", key::FAILING_TASKS);
                let txn = match report {
                    Some(report) => Txn::new().put(key, report.to_owned()),
                    None => Txn::new().delete(key),
                };
                store.txn(txn).await?;
            }
            Self::Lease(backend) => {
                let key = Key::namespaced(api::NODE_LEASE_NAMESPACE, machine);
                let edit = |lease: &mut Object| {
                    match report {
                        Some(report) => lease.set_annotation(ANNOTATION, report),
                        None => drop(lease.remove(&format!(
                            "/metadata/annotations/{}",
                            ANNOTATION.replace('/', "~1")
                        ))),
                    }
                    Ok(())
                };
                // The API knows the user by its certificate.
                backend.modify(&Actor::default(), &LEASE, &key, Subresource::Main, edit).await?;
            }
        }
        Ok(())
    }
}
