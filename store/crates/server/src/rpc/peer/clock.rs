//! Warns when another member's wall clock differs from this one's. Consensus and leases use no wall
//! clock, but the times in backups and logs do, and so does the expiry of JWTs.

use std::sync::Arc;
use std::time::Duration;

use base::duration::format_latency;
use jiff::Timestamp;
use store_engine::logging;
use store_raft::PeerAddress;
use tokio::time::{sleep, timeout};

use crate::rpc::Member;

const INTERVAL: Duration = Duration::from_secs(60);
/// As in etcd.
const DRIFT_MAX: Duration = Duration::from_secs(1);

/// Runs until dropped.
pub async fn compare_clocks(member: Arc<Member>) {
    loop {
        sleep(INTERVAL).await;
        for other in member.others() {
            if let Some(drift) = member.measure_drift(&other).await
                && drift > DRIFT_MAX
            {
                logging::warn!(
                    "remote-peer-id" = format!("{:x}", other.id),
                    "clock-drift" = format_latency(drift),
                    "prober found high clock drift"
                );
            }
        }
    }
}

impl Member {
    /// How far another member's clock is from this one's, at least. Other probes report a member
    /// that does not answer.
    pub async fn measure_drift(&self, other: &PeerAddress) -> Option<Duration> {
        let (url, dialer) = self.peers.current_route(other).ok()?;
        let asked = Timestamp::now();
        let page = timeout(self.deadline, dialer.get_probing_page(&url)).await.ok()??;
        least_drift(page.body(), asked, Timestamp::now())
    }
}

/// How far the clock on a page lies outside the time of the call. A slow call is no drift.
fn least_drift(page: &[u8], asked: Timestamp, answered: Timestamp) -> Option<Duration> {
    let page: serde_json::Value = serde_json::from_slice(page).ok()?;
    let theirs: Timestamp = page["Now"].as_str()?.parse().ok()?;
    let drift = asked.duration_since(theirs).max(theirs.duration_since(answered));
    Some(Duration::try_from(drift).unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_clock_outside_the_call_has_drifted() {
        let page = b"{\"Now\":\"1970-01-01T00:00:20.000000000Z\"}\n";
        let at = |second| Timestamp::from_second(second).unwrap();
        for (asked, answered, drift) in [(15, 25, 0), (4, 5, 15), (23, 29, 3)] {
            let found = least_drift(page, at(asked), at(answered));
            assert_eq!(found, Some(Duration::from_secs(drift)));
        }
        assert_eq!(least_drift(b"404 page not found", at(0), at(1)), None);
    }
}
