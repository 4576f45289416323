//! Chooses the connections to close when the budget is used up. Pure.
//!
//! A connection's score is what it holds, times the square of the time for which it has stalled.
//! The client with the highest sum of scores loses its worst connection, and so on. So one address
//! gains nothing by opening many connections, and among many addresses, or behind a shared one,
//! the stalled connections go before the new and the busy ones.

use std::net::{IpAddr, Ipv6Addr};
use std::time::Duration;

use super::costs;

/// A connection does not stall while it moves as many bytes as it holds in this time.
const TURNOVER: Duration = Duration::from_secs(10);
/// A longer stall counts no more, or a quiet WebSocket would outrank a flood from one address.
const STALL_MAX: Duration = Duration::from_secs(5);
/// Added to each stall, so that busy connections rank by what they hold.
const STALL_MIN: Duration = Duration::from_millis(250);

/// Time counts so many times for a connection with full buffers. Few of those fill the budget, so in
/// a flood all of them are younger than an ordinary request that waits for a slow backend.
const BACKLOG_FACTOR: u32 = 16;

pub(super) struct Candidate {
    pub(super) id: usize,
    pub(super) client: IpAddr,
    /// Its amount of the resource that has run out.
    pub(super) held: usize,
    pub(super) stall: Duration,
}

/// The stall after `elapsed` more time. Progress makes up for time, and a trickle for next to none.
pub(super) fn stall(
    before: Duration,
    elapsed: Duration,
    moved_bytes: usize,
    held_bytes: usize,
) -> Duration {
    let factor = if held_bytes > costs::UNREAD.bytes { BACKLOG_FACTOR } else { 1 };
    let earned = TURNOVER.mul_f64(moved_bytes as f64 / held_bytes.max(1) as f64);
    (before + elapsed * factor).saturating_sub(earned * factor).min(STALL_MAX)
}

/// The IDs of the worst candidates that together hold `excess`.
pub(super) fn victims(candidates: Vec<Candidate>, mut excess: usize) -> Vec<usize> {
    let mut scores = Vec::from_iter(candidates.iter().enumerate().map(|(nth, candidate)| {
        let score = candidate.held as u128 * (candidate.stall + STALL_MIN).as_millis().pow(2);
        (network(candidate.client).to_bits(), score, nth)
    }));

    // A connection's rank is its score plus the lower scores of the same client.
    scores.sort_unstable();
    let mut ranks = Vec::with_capacity(scores.len());
    for of_client in scores.chunk_by(|left, right| left.0 == right.0) {
        let mut rank = 0;
        for &(_, score, nth) in of_client {
            rank += score;
            ranks.push((rank, score, nth));
        }
    }
    ranks.sort_unstable();

    let mut victims = Vec::new();
    while excess > 0
        && let Some((_, _, nth)) = ranks.pop()
    {
        excess = excess.saturating_sub(candidates[nth].held);
        victims.push(candidates[nth].id);
    }
    victims
}

/// A client of IPv6 has a whole /64 to choose its addresses from.
fn network(client: IpAddr) -> Ipv6Addr {
    match client {
        IpAddr::V4(address) => address.to_ipv6_mapped(),
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn candidate(id: usize, client: &str, held: usize, stall_s: u64) -> Candidate {
        let client = client.parse().expect("an address");
        Candidate { id, client, held, stall: Duration::from_secs(stall_s) }
    }

    #[test]
    fn a_flood_is_shed_before_an_ordinary_client() {
        for (flood_address, flood_stall_s, ordinary) in [
            ("192.0.2.1", 0, candidate(0, "192.0.2.2", 10, 5)),
            ("2001:db8::N", 0, candidate(0, "192.0.2.2", 10, 5)),
            ("192.0.2.1", 2, candidate(0, "192.0.2.1", 300, 0)),
            ("2001:db8:N::1", 2, candidate(0, "192.0.2.2", 300, 0)),
        ] {
            let flood = (1..=1000).map(|id| {
                candidate(id, &flood_address.replace('N', &id.to_string()), 10, flood_stall_s)
            });
            let shed = victims(flood.chain([ordinary]).collect(), 1000);
            assert!(shed.len() == 100 && !shed.contains(&0), "{flood_address}");
        }
    }

    #[test]
    fn a_young_unread_download_goes_before_a_long_wait_and_a_busy_download_after_it() {
        let states = [(300, 0, 380_000), (60_000, 0, 140_000), (300, 20_000, 380_000)];
        let all = states.into_iter().enumerate().map(|(id, (elapsed_ms, moved, held))| Candidate {
            stall: stall(Duration::ZERO, Duration::from_millis(elapsed_ms), moved, held),
            ..candidate(id, "192.0.2.1", held, 0)
        });
        assert_eq!(victims(all.collect(), usize::MAX), [0, 1, 2]);
    }

    #[test]
    fn a_trickle_counts_as_a_stall() {
        let waited = Duration::from_secs(4);
        assert_eq!(
            [10, 50_000].map(|moved| stall(Duration::ZERO, waited, moved, 100_000).as_secs()),
            [3, 0]
        );
    }
}
