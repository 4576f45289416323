//! How long a node waits for another pod after one has failed: 1 s at first, twice as long after each
//! further one. A kubelet that refuses a pod refuses the next as well.

use std::collections::BTreeMap;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};

use client::view::Meta;

const FIRST: SignedDuration = SignedDuration::from_secs(1);
const LONGEST: SignedDuration = SignedDuration::from_mins(15);

/// The last failure on each node, by the uid and generation of the set and the name of the node, and
/// the wait after it. What has been well for long is forgotten.
#[derive(Debug, Default)]
pub(super) struct Failures(BTreeMap<(String, i64, String), (Timestamp, SignedDuration)>);

impl Failures {
    /// How much longer to wait before a failed pod makes room.
    pub(super) fn left(&self, set: &Meta, node: &str, now: Timestamp) -> Option<Duration> {
        let (last, wait) = self.0.get(&(set.uid.clone(), set.generation, node.to_owned()))?;
        let left = *wait - now.duration_since(*last);
        Duration::try_from(left).ok().filter(|left| !left.is_zero())
    }

    /// A failed pod makes room now.
    pub(super) fn count(&mut self, set: &Meta, node: &str, now: Timestamp) {
        self.0.retain(|_, (last, _)| now.duration_since(*last) < LONGEST * 2);
        let entry = self.0.entry((set.uid.clone(), set.generation, node.to_owned()));
        let next = |(_, wait): &mut (Timestamp, SignedDuration)| (now, (*wait * 2).min(LONGEST));
        entry.and_modify(|one| *one = next(one)).or_insert((now, FIRST));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waits_double_and_are_forgotten() {
        let at = |second| Timestamp::from_second(second).expect("a valid time");
        let (mut failures, set) = (Failures::default(), Meta::default());
        assert_eq!(failures.left(&set, "n", at(0)), None);
        failures.count(&set, "n", at(0));
        assert_eq!(failures.left(&set, "n", at(0)), Some(Duration::from_secs(1)));
        failures.count(&set, "n", at(1));
        assert_eq!(failures.left(&set, "n", at(2)), Some(Duration::from_secs(1)));
        assert_eq!(failures.left(&set, "m", at(2)), None);
        let edited = Meta { generation: 2, ..Meta::default() };
        assert_eq!(failures.left(&edited, "n", at(2)), None);
        failures.count(&set, "n", at(4000));
        assert_eq!(failures.left(&set, "n", at(4000)), Some(Duration::from_secs(1)));
    }
}
