//! Writes each ClusterProfile's status from the member's Lease.
//!
//! Silence is measured on the hub's own clock, from the last change of the Lease that this process
//! has seen. So the clocks need not agree, and a hub that starts gives all members a grace period.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use jiff::Timestamp;
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::{REPORT_ANNOTATION, lease_key};
use crate::Api;
use crate::hub::Hub;
use crate::member::{HEALTHY, Member};
use crate::names::{CLUSTER_PROFILE, GROUP, LEASE, member_of_namespace};
use crate::reconcile::Reconciled;
use api::Object;
use controller_runtime::WorkQueue;
use controller_runtime::condition::{Condition, set_condition};

const REPORT_BYTES_MAX: usize = 1024;
const RENEWED: Condition<'static> = Condition {
    kind: HEALTHY,
    status: "True",
    reason: "LeaseRenewed",
    message: "The member renews its Lease.",
};
const SILENT: Condition<'static> = Condition {
    kind: HEALTHY,
    status: "Unknown",
    reason: "LeaseExpired",
    message: "The member has stopped renewing its Lease.",
};

pub(crate) async fn run(hub: &Hub, grace_period: Duration) {
    let api = &hub.api;
    let leases = api.project(LEASE.list_path(None), |lease| Some(renew_time(&lease)));
    let queue = WorkQueue::default();
    let changes = queue.clone();
    leases.on_change(move |key, _, _| {
        if let Some(name) = key.namespace.as_deref().and_then(member_of_namespace) {
            changes.add(name.to_owned());
        }
    });
    let monitor = Monitor { api, grace_period, heartbeats: Mutex::default() };
    tokio::join!(
        leases.run(),
        hub.runner.run("health", 4, &queue, |name| Box::pin(monitor.reconcile(name)))
    );
}

fn renew_time(lease: &Object) -> Option<String> {
    lease.text("/spec/renewTime").map(str::to_owned)
}

struct Monitor<'a> {
    api: &'a Api,
    grace_period: Duration,
    heartbeats: Mutex<BTreeMap<String, Heartbeat>>,
}

impl Monitor<'_> {
    /// Reads from the server, so that a lagging cache makes no member unhealthy.
    async fn reconcile(&self, name: String) -> Reconciled {
        let path = CLUSTER_PROFILE.path(&Member::key(&name));
        let Some(before) = self.api.get(&path).await?.filter(|profile| !profile.is_deleting())
        else {
            self.heartbeats.lock().remove(&name);
            return Ok(None);
        };
        let Some(lease) = self.api.get(&LEASE.path(&lease_key(&name))).await? else {
            return Ok(None);
        };
        let was_healthy = before.condition(HEALTHY).map(|health| health["status"] == "True");
        let renewed = renew_time(&lease);
        let now = Instant::now();
        if was_healthy.is_none() && renewed.is_none() {
            return Ok(None);
        }
        let left = self
            .heartbeats
            .lock()
            .entry(name.clone())
            .or_insert_with(|| Heartbeat::first(renewed.clone(), was_healthy, now))
            .observe(renewed, now, self.grace_period);
        let mut profile = before.clone();
        let condition = if left.is_some() { RENEWED } else { SILENT };
        if set_condition(&mut profile, condition, Timestamp::now()) {
            logging::info!(member = name, "{}", condition.message);
        }
        copy_report(&lease, &mut profile);
        if profile != before {
            self.api.update(&format!("{path}/status"), profile.as_value()).await?;
        }
        Ok(left)
    }
}

/// The last renewal of one member.
struct Heartbeat {
    renew_time: Option<String>,
    /// `None` for a member that was silent before this process began.
    seen: Option<Instant>,
}

impl Heartbeat {
    fn first(renew_time: Option<String>, was_healthy: Option<bool>, now: Instant) -> Self {
        Self { renew_time, seen: (was_healthy != Some(false)).then_some(now) }
    }

    /// How much longer the member counts as healthy.
    fn observe(
        &mut self,
        renewed: Option<String>,
        now: Instant,
        grace: Duration,
    ) -> Option<Duration> {
        if renewed.is_some() && renewed != self.renew_time {
            *self = Self { renew_time: renewed, seen: Some(now) };
        }
        grace.checked_sub(now - self.seen?)
    }
}

fn copy_report(lease: &Object, profile: &mut Object) {
    let text = lease.annotation(REPORT_ANNOTATION).filter(|text| text.len() <= REPORT_BYTES_MAX);
    let Some(Ok(mut report)) = text.map(serde_json::from_str::<BTreeMap<String, String>>) else {
        return;
    };
    profile.set("/status/version/kubernetes", report.remove("version").unwrap_or_default());
    let property = |(name, value)| json!({"name": format!("{name}.{GROUP}"), "value": value});
    profile.set("/status/properties", Value::from_iter(report.into_iter().map(property)));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restart_of_the_hub_changes_no_members_health() {
        let (start, grace) = (Instant::now(), Duration::from_secs(40));
        let time = |text: &str| Some(text.to_owned());
        let mut healthy = Heartbeat::first(time("1999"), Some(true), start);
        assert_eq!(healthy.observe(time("1999"), start + grace / 2, grace), Some(grace / 2));
        assert_eq!(healthy.observe(time("1999"), start + grace * 2, grace), None);

        let mut silent = Heartbeat::first(time("2999"), Some(false), start);
        assert_eq!(silent.observe(time("2999"), start, grace), None);
        assert_eq!(silent.observe(None, start, grace), None);
        assert_eq!(silent.observe(time("1999"), start, grace), Some(grace));
    }
}
