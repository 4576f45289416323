//! Decides from the members' fingerprints which of them are corrupt. Pure.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use store_server::rpc::Fingerprint;

/// The member that an alarm names when no majority tells who is wrong, as in etcd.
pub(super) const UNKNOWN: u64 = 0;

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Verdict {
    pub(super) corrupt: Vec<u64>,
    /// A majority agrees with the checking member.
    pub(super) confirmed: bool,
    /// Members that could not be compared. They have not passed.
    pub(super) unchecked: Vec<u64>,
}

/// The key by which agreeing members are grouped.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Group {
    Hash(u32),
    /// The member's revisions are inconsistent with those of the checking member.
    Diverged,
}

/// `others` are all other members, each with its fingerprint for the revision of `own` if it gave one.
pub(super) fn find_corrupt(
    me: u64,
    own: Fingerprint,
    others: &[(u64, Option<Fingerprint>)],
) -> Verdict {
    let mut verdict = Verdict::default();
    let mut groups = BTreeMap::<Group, Vec<u64>>::new();
    for &(id, theirs) in [(me, Some(own))].iter().chain(others) {
        match theirs.map(|theirs| (theirs.unreadable, group(own, theirs))) {
            Some((true, _)) if others.is_empty() => verdict.corrupt.push(id),
            Some((false, Some(group))) => groups.entry(group).or_default().push(id),
            // A damaged member serves nothing wrong, and repairs itself. An alarm would stop all.
            Some((true, _) | (false, None)) | None => verdict.unchecked.push(id),
        }
    }
    let (majority, rest): (Vec<_>, Vec<_>) =
        groups.into_values().partition(|group| 2 * group.len() > others.len() + 1);
    if let Some(majority) = majority.first() {
        verdict.confirmed = majority.contains(&me);
        verdict.corrupt.extend(rest.concat());
    } else if rest.len() > 1 {
        verdict.corrupt.push(UNKNOWN);
    }
    verdict
}

fn group(own: Fingerprint, theirs: Fingerprint) -> Option<Group> {
    // Revisions grow with the log, and only with it.
    let log = theirs.applied.cmp(&own.applied);
    let revisions = [theirs.revision.cmp(&own.revision), theirs.compacted.cmp(&own.compacted)];
    if revisions.iter().any(|order| ![Ordering::Equal, log].contains(order)) {
        return Some(Group::Diverged);
    }

    // Hashes are comparable only if they cover the same revisions.
    if theirs.compacted != own.compacted {
        return None;
    }
    theirs.hash.map(Group::Hash)
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: Fingerprint =
        Fingerprint { applied: 20, revision: 10, compacted: 5, hash: Some(7), unreadable: false };

    #[test]
    fn the_majority_is_right_and_silence_is_no_agreement() {
        let same = Some(OWN);
        let hash = |hash| Some(Fingerprint { hash: Some(hash), ..OWN });
        let ahead = Some(Fingerprint { applied: 30, revision: 15, ..OWN });
        let behind = Some(Fingerprint { applied: 19, revision: 9, hash: None, ..OWN });
        let compacted = Some(Fingerprint { applied: 21, compacted: 8, hash: Some(9), ..OWN });
        let skipped = Some(Fingerprint { revision: 9, hash: None, ..OWN });
        let twice = Some(Fingerprint { revision: 11, ..OWN });
        let broken = Fingerprint { hash: None, unreadable: true, ..OWN };
        for (second, third, corrupt, confirmed, unchecked) in [
            (same, ahead, vec![], true, vec![]),
            (same, hash(8), vec![3], true, vec![]),
            (hash(8), hash(8), vec![1], false, vec![]),
            (hash(8), hash(9), vec![UNKNOWN], false, vec![]),
            (hash(8), None, vec![UNKNOWN], false, vec![3]),
            (behind, compacted, vec![], false, vec![2, 3]),
            (same, skipped, vec![3], true, vec![]),
            (twice, twice, vec![1], false, vec![]),
            (Some(broken), same, vec![], true, vec![2]),
        ] {
            let verdict = find_corrupt(1, OWN, &[(2, second), (3, third)]);
            assert_eq!(verdict, Verdict { corrupt, confirmed, unchecked }, "{second:?} {third:?}");
        }
        assert_eq!(find_corrupt(1, broken, &[]).corrupt, [1]);
    }
}
