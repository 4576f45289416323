//! Chooses the connections to close when the budget is used up. Pure.
//!
//! Each connection is in two groups: that of its client's address, and that of the connections with
//! full buffers or without. Its rank is what it and the less stalled members of both groups hold.
//! So the address and the kind of connection that fill the budget lose their longest stalled first.
//! A request that waits for a slow backend does not compete with unread downloads, and a download
//! that is read comes last among them. Only the order of stalls counts, not the speed of a flood.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};
use std::time::Duration;

/// A connection does not stall while it moves as many bytes as it holds in this time.
const TURNOVER: Duration = Duration::from_secs(10);
/// The most that a connection which wakes up has to make up for.
const STALL_MAX: Duration = Duration::from_secs(30);
/// The progress that the head of a request or response counts as. It ends the stall of a connection
/// with one request, and not that of one with a hundred stalled streams.
pub(super) const HEAD_PROGRESS_BYTES: usize = 2 << 20;

pub(super) struct Candidate {
    pub(super) id: usize,
    pub(super) client: IpAddr,
    /// Its amount of the resource that has run out.
    pub(super) held: usize,
    pub(super) has_full_buffers: bool,
    pub(super) stall: Duration,
}

/// The part of `waited` that progress has not made up for. A trickle makes up for next to nothing.
pub(super) fn stall(waited: Duration, moved_bytes: usize, held_bytes: usize) -> Duration {
    let earned = TURNOVER.mul_f64(moved_bytes as f64 / held_bytes.max(1) as f64);
    waited.min(STALL_MAX).saturating_sub(earned)
}

/// The IDs of the worst candidates that together hold `excess`.
pub(super) fn victims(mut candidates: Vec<Candidate>, mut excess: usize) -> Vec<usize> {
    candidates.sort_unstable_by_key(|candidate| candidate.stall);

    let mut by_client = BTreeMap::<Ipv6Addr, usize>::new();
    let mut by_kind = [0; 2];
    let mut ranks = Vec::with_capacity(candidates.len());
    for (nth, candidate) in candidates.iter().enumerate() {
        let of_client = by_client.entry(network(candidate.client)).or_default();
        let of_kind = &mut by_kind[usize::from(candidate.has_full_buffers)];
        *of_client += candidate.held;
        *of_kind += candidate.held;
        ranks.push((*of_client + *of_kind, nth));
    }
    ranks.sort_unstable();

    let mut victims = Vec::new();
    while excess > 0
        && let Some((_, nth)) = ranks.pop()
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
        Candidate { id, client, held, has_full_buffers: false, stall: Duration::from_secs(stall_s) }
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
    fn unread_downloads_go_before_a_longer_wait_and_before_a_download_that_is_read() {
        let download = |id, stall_s| Candidate {
            has_full_buffers: true,
            ..candidate(id, "192.0.2.1", 400, stall_s)
        };
        let ordinary = [candidate(0, "192.0.2.1", 140, 30), download(1, 0)];
        let all = (2..300).map(|id| download(id, 1)).chain(ordinary);
        assert!(victims(all.collect(), 40_000).iter().all(|id| *id >= 2));
    }

    #[test]
    fn a_trickle_counts_as_a_stall() {
        let waited = Duration::from_secs(4);
        assert_eq!([10, 50_000].map(|moved| stall(waited, moved, 100_000).as_secs()), [3, 0]);
    }
}
