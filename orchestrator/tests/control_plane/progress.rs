//! The check that work goes on: a DaemonSet is rolled out again and again, which takes the store,
//! the controllers, the scheduler and every node.

use std::time::Duration;

use http::Method;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout};

use crate::cluster::{Cluster, POLL, insist};
use crate::plan::NODES;
use crate::workloads;
use tests::jepsen::orchestrator::api::Client;

pub(crate) const GOES_ON: &str = "work goes on during a half failure of a minority";
/// Some faults take effect only when buffers are full.
const WATCHED_FOR: Duration = Duration::from_secs(20);
/// Ten seconds for the roles to move, and five for the roll-out and its clients' retries.
const ROLL_OUT_MAX: Duration = Duration::from_secs(15);
const PAUSE: Duration = Duration::from_secs(3);

/// Asks at a `healthy` master while `fault` lasts.
pub(crate) async fn check(cluster: &Cluster, healthy: usize, fault: &str) {
    let (mut client, end) = (cluster.client_of(healthy), Instant::now() + WATCHED_FOR);
    for turn in (0..).take_while(|_| Instant::now() < end) {
        let start = Instant::now();
        if timeout(ROLL_OUT_MAX, roll_out(&mut client, turn)).await.is_err() {
            return cluster.broken(GOES_ON, &format!("no roll-out in {ROLL_OUT_MAX:?}: {fault}"));
        }
        tracing::info!(took = ?start.elapsed(), "rolled out");
        sleep(PAUSE).await;
    }
}

async fn roll_out(client: &mut Client, turn: u32) {
    let mut set = workloads::workload("DaemonSet");
    set["spec"]["updateStrategy"] = json!({"rollingUpdate": {"maxUnavailable": NODES}});
    set["spec"]["template"]["metadata"]["annotations"] = json!({"turn": turn.to_string()});
    let sets = workloads::collection("kube-system", &set);
    let path = format!("{sets}/extra");
    match turn {
        0 => insist(client, Method::POST, &sets, &set).await,
        _ => insist(client, Method::PATCH, &path, &set).await,
    };
    while !client.get(&path).await.is_some_and(|set| is_rolled_out(&set)) {
        sleep(POLL).await;
    }
}

pub(crate) fn is_rolled_out(set: &Value) -> bool {
    let status = &set["status"];
    status["observedGeneration"] == set["metadata"]["generation"]
        && status["updatedNumberScheduled"] == NODES
        && status["numberAvailable"] == NODES
}
