//! Scripted runs: orders of messages too rare to leave to a seed, taken step by step in simulated time.

mod cluster;
mod transport;
pub(crate) mod reads;
pub(crate) mod learners;
mod snapshots;
mod disks;
mod failover;
mod writes;
mod stalls;
mod large_deletes;

use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::{child_seed, scenario, spawn};

/// A script fixes the order of messages. These seeds vary the threads, the disks and who leads.
pub(crate) const SEEDS: u64 = 3;

/// The processes that a script may start.
const MEMBERS_MAX: usize = 5;

/// Runs a script once for each seed, each in a child, and returns what went wrong in them. In a child
/// it runs the script and returns nothing.
pub(crate) fn findings(script: impl AsyncFnOnce() + Send) -> Option<Vec<String>> {
    let Some(seed) = child_seed() else {
        return Some((0..SEEDS).flat_map(|seed| spawn(seed).findings).collect());
    };
    scenario::on_scheduler(seed, MEMBERS_MAX, script);
    std::fs::write("findings", "").unwrap();
    None
}

#[track_caller]
fn passes(script: impl AsyncFnOnce() + Send) {
    let findings = findings(script).unwrap_or_default();
    assert!(findings.is_empty(), "{}", findings.join("\n"));
}

/// Waits until a condition holds, for many election timeouts at most.
async fn until(what: &str, holds: impl Fn() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(20);
    while !holds() {
        assert!(Instant::now() < deadline, "never: {what}");
        sleep(Duration::from_millis(1)).await;
    }
}
