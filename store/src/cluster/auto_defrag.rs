//! Automatic defragmentation: a member gives back the space that compaction has freed in its file.
//!
//! The database uses free pages again, so a copy pays only if most of the file stays unused. [`Policy`]
//! decides that from the file's size and the retained bytes; redb counts its free pages only by
//! reading all of them.
//!
//! Members take turns. Each takes its own engine's turn, and then asks the others whether they hold
//! theirs. Two that ask at once both give way. One that does not answer is not waited for.

use std::sync::Arc;
use std::time::Duration;

use base::backoff::doubled;
use base::duration::format_latency;
use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use crate::engine::Usage;
use crate::fault::Fault;
use crate::limits::DEFRAGMENT_SPARED_BYTES;
use crate::rpc::Member;

/// The fewest bytes that are worth a copy. A smaller file says nothing about its density either.
const GAIN_MIN: u64 = 64 << 20;

/// The density that is assumed without a measurement: that of rows of just over half a page.
const DENSITY_MAX: f64 = 2.0;

/// Each attempt doubles the delay before the next, up to this.
const DELAY_MAX: Duration = Duration::from_secs(8 * 3600);

/// After so long without an attempt the delay is the configured one again.
const CALM: Duration = Duration::from_secs(24 * 3600);

/// Decides when to defragment.
struct Policy {
    configured_delay: Duration,
    delay: Duration,
    /// The fewest bytes of the file for each retained byte, since the last copy or the start.
    density: f64,
    /// The file is a copy, and has not been measured yet.
    is_fresh: bool,
    /// Since when at least half of the file is unused.
    wasteful_since: Option<Duration>,
    last_attempt: Duration,
}

impl Policy {
    fn new(delay: Duration) -> Self {
        Self {
            configured_delay: delay,
            delay,
            density: DENSITY_MAX,
            is_fresh: false,
            wasteful_since: None,
            last_attempt: Duration::ZERO,
        }
    }

    /// An estimate of the copy's size.
    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "an estimate")]
    fn needed(&self, usage: Usage) -> u64 {
        (usage.retained.max(1) as f64 * self.density) as u64
    }

    /// Notes a measurement, and returns whether to defragment now.
    fn is_due(&mut self, now: Duration, usage: Usage) -> bool {
        let measured = usage.file as f64 / usage.retained.max(1) as f64;
        self.density = match (std::mem::take(&mut self.is_fresh), usage.file >= GAIN_MIN) {
            (true, true) => measured,
            (true, false) => DENSITY_MAX,
            (false, true) => measured.min(self.density),
            (false, false) => self.density,
        };
        if now >= self.last_attempt + CALM {
            self.delay = self.configured_delay;
        }
        let needed = self.needed(usage);
        if usage.file.saturating_sub(needed) < needed.max(GAIN_MIN) {
            self.wasteful_since = None;
            return false;
        }
        now - *self.wasteful_since.get_or_insert(now) >= self.delay
    }

    /// The free bytes that a copy needs, with a margin for the estimate and for writes meanwhile.
    fn room(&self, usage: Usage) -> u64 {
        let needed = self.needed(usage);
        needed + needed / 4 + needed.min(DEFRAGMENT_SPARED_BYTES)
    }

    /// Notes an attempt. A store whose size swings needs its space again and again, so it soon waits
    /// longer than a swing takes.
    fn attempted(&mut self, now: Duration, has_succeeded: bool) {
        let first = self.configured_delay;
        self.delay = doubled(self.delay, first, DELAY_MAX.max(first));
        (self.last_attempt, self.wasteful_since) = (now, None);
        self.is_fresh = has_succeeded;
    }
}

/// Defragments whenever half of the file has been unused for `delay`. Runs until dropped.
pub(crate) async fn run(member: Arc<Member>, delay: Duration) {
    let interval = (delay / 10).clamp(Duration::from_millis(100), Duration::from_secs(10));
    let mut policy = Policy::new(delay);
    let start = Instant::now();
    loop {
        sleep(interval).await;
        let usage = member.reader.usage();
        let Some(usage) = usage.filter(|usage| policy.is_due(start.elapsed(), *usage)) else {
            continue;
        };
        let needed = policy.room(usage);
        let free = usage.free;
        if free < needed {
            tracing::warn!(needed, free, "too few free bytes on the disk to defragment");
            continue;
        }
        let Some(turn) = member.reader.try_defragment_turn() else { continue };
        if is_another_defragmenting(&member).await {
            drop(turn);
            sleep(interval.mul_f64(member.random.fraction())).await;
            continue;
        }
        let began = Instant::now();
        tracing::info!(bytes = usage.file, "starting automatic defragment");
        let result = member.reader.defragment_in_turn(turn).await;
        policy.attempted(start.elapsed(), result.is_ok());
        let took = format_latency(began.elapsed());
        match result {
            Ok(()) => tracing::info!(took, "finished automatic defragment"),
            // The member stops, or has installed a snapshot, which is a new database.
            Err(Fault::Stopped) => {}
            Err(fault) => {
                tracing::warn!(%fault, "automatic defragment has failed; it is tried later")
            }
        }
    }
}

async fn is_another_defragmenting(member: &Member) -> bool {
    let others = member.others();
    let responses = join_all(others.iter().map(|other| member.peers.probe(other))).await;
    responses.iter().flatten().any(|response| response.is_defragmenting)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    fn mebibytes(file: u64, retained: u64) -> Usage {
        Usage { file: file << 20, retained: retained << 20, free: u64::MAX }
    }

    /// The minutes of two days at which a file is copied. Its density is `percent`.
    fn copies(percent: u64, mut file: u64, retained_at: impl Fn(u32) -> u64) -> Vec<u32> {
        let (mut policy, mut copies) = (Policy::new(10 * MINUTE), Vec::new());
        for minute in 0..2 * 24 * 60 {
            let retained = retained_at(minute);
            let fresh = retained * percent / 100;
            file = file.max(fresh);
            if policy.is_due(minute * MINUTE, mebibytes(file, retained)) {
                file = fresh;
                policy.attempted(minute * MINUTE, true);
                copies.push(minute);
            }
        }
        copies
    }

    #[test]
    fn a_file_is_copied_once_half_of_it_has_been_unused_for_the_delay() {
        for percent in [40, 100, 200] {
            let shrinks =
                |from, to| copies(percent, 0, |minute| if minute < 5 { from } else { to });
            assert_eq!(shrinks(1_000, 450), [15]);
            assert_eq!(shrinks(1_000, 0), [15]);
            assert_eq!(shrinks(1_000, 550), [0; 0]);
            assert_eq!(shrinks(30, 0), [0; 0], "too little to gain");
        }
    }

    #[test]
    fn a_start_finds_a_file_that_is_mostly_unused() {
        assert_eq!(copies(100, 4_000, |_| 1_000), [10]);
        assert_eq!(copies(200, 0, |_| 1_000), [0; 0]);
    }

    #[test]
    fn a_wrong_estimate_costs_one_copy() {
        assert_eq!(copies(500, 0, |_| 1_000), [10]);
    }

    #[test]
    fn a_store_whose_size_swings_keeps_its_space() {
        let swings =
            |period| copies(100, 0, |minute| if minute % period == 0 { 1_000 } else { 100 });
        assert_eq!(swings(5), [0; 0]);
        assert!(swings(60).len() <= 6, "{:?}", swings(60));
    }

    #[test]
    fn a_copy_needs_more_room_than_its_size() {
        let policy = Policy::new(MINUTE);
        assert_eq!(policy.room(mebibytes(9_000, 1_000)), (2_500 << 20) + DEFRAGMENT_SPARED_BYTES);
    }
}
