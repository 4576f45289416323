//! When a node's silence proves that it is unreachable. *Pure.*
//!
//! The control plane may be the one that is deaf: its caches lag, or it was frozen and the renewals
//! wait in its sockets. So the last part of the grace period lies between two *checks*, each of
//! which brings the caches up to the store's newest revision:
//!
//! ```text
//! heartbeat ────── 35 s ──────▶ first check ── 15 s ──▶ second check: unreachable
//! ```
//!
//! The 15 s, time for one more renewal, count from the end of the first check, however late that
//! is. A second check that is late shows that the process is starved, and starts them again.

use std::time::{Duration, Instant};

/// A check that ends later than this after its time was held up.
const LATENESS_MAX: Duration = Duration::from_secs(5);
/// After so many checks a node is given up even by a starved process.
const CHECKS_MAX: u8 = 8;

/// The time since a node's last heartbeat.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Silence {
    /// When the next check is due.
    pub(super) due: Instant,
    checks: u8,
}

/// The time between two checks.
fn window(grace: Duration) -> Duration {
    grace * 3 / 10
}

impl Silence {
    pub(super) fn since(heartbeat: Instant, grace: Duration) -> Self {
        Self { due: heartbeat + grace.saturating_sub(window(grace)), checks: 0 }
    }

    /// Records a check that was due and found no heartbeat. Returns whether the node is unreachable.
    pub(super) fn confirm(&mut self, now: Instant, grace: Duration) -> bool {
        let is_timely = now <= self.due + LATENESS_MAX;
        if self.checks >= CHECKS_MAX || (self.checks > 0 && is_timely) {
            return true;
        }
        *self = Self { due: now + window(grace), checks: self.checks + 1 };
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The second at which a silent node is given up, if its checks are so many seconds late.
    fn given_up_at(delays: &[u64]) -> u64 {
        let (start, grace) = (Instant::now(), Duration::from_secs(50));
        let (mut silence, mut delays) = (Silence::since(start, grace), delays.iter());
        loop {
            let now = silence.due + Duration::from_secs(*delays.next().unwrap_or(&0));
            if silence.confirm(now, grace) {
                return (now - start).as_secs();
            }
        }
    }

    #[test]
    fn a_starved_process_gives_a_node_time_for_another_renewal() {
        assert_eq!(given_up_at(&[]), 50);
        assert_eq!(given_up_at(&[100]), 35 + 100 + 15);
        assert_eq!(given_up_at(&[0, 20]), 50 + 20 + 15);
        assert_eq!(given_up_at(&[10; 100]), 35 + 10 + 8 * 25, "but not for ever");
    }
}
