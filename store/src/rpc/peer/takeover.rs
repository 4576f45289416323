//! The first election of a cluster that was taken over from etcd.
//!
//! Each member has the state that its etcd had applied, but not etcd's log. A write that etcd
//! acknowledged last may be in the database of one member only, so Raft's rule, the newest of a
//! majority, is not enough here: the first leader must be the newest of all. A member that is
//! still behind it (see [`super::tail`]) then gets its snapshot.
//!
//! Directories that `etcdutl snapshot restore` has made hold no such write, so a majority is enough.

use futures_util::future::join_all;
use tonic::Status;

use crate::image::NewCluster;
use crate::raft::RequestVote;
use crate::rpc::Member;
use crate::rpc::status::{self, PeerRefusal};

impl Member {
    /// The index of the last entry taken over from etcd, while this member has no newer entry.
    pub(super) fn as_taken_over(&self) -> Option<u64> {
        let now = self.raft.status();
        self.taken_over.filter(|entry| now.last.max(now.applied) <= *entry)
    }

    /// Refuses a candidate that may lack what another member has taken over.
    pub(super) async fn check_candidate(&self, request: &RequestVote) -> Result<(), Status> {
        if self.as_taken_over().is_none() {
            return Ok(());
        }
        // A restore ends in the first term, in which etcd has no leader. Raft gives such a candidate
        // only the votes of restored members, and without those etcd has committed nothing.
        let others = self.others();
        let is_restored = request.last.is_some_and(|last| {
            last.term == NewCluster::RESTORED.term && last.index <= others.len() as u64 + 1
        });
        if is_restored {
            return Ok(());
        }

        let requested = others.iter().map(async |other| match self.peers.probe(other).await {
            // It was restored from another backup, so its data do not count.
            Err(error) if error.refusal == Some(PeerRefusal::History) => None,
            probed => Some((other.id, probed.ok().map(|probe| probe.taken_over))),
        });
        let members: Vec<_> = join_all(requested).await.into_iter().flatten().collect();
        let last = request.last.map_or(0, |last| last.index);
        match blocking_member(request.vote.node, last, &members) {
            Some(member) => Err(status::takeover_waits(member)),
            None => Ok(()),
        }
    }
}

/// A member that may be ahead of the candidate. For each member, `members` holds its
/// [`Member::as_taken_over`], or `None` if it did not respond.
fn blocking_member(
    candidate: u64,
    last: u64,
    members: &[(u64, Option<Option<u64>>)],
) -> Option<u64> {
    // The candidate has entries from an earlier leader, which passed this check.
    if members.contains(&(candidate, Some(None))) {
        return None;
    }
    let found = members.iter().find(|(_, entry)| entry.flatten().is_none_or(|entry| entry > last));
    found.map(|(member, _)| *member)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_leader_is_the_newest_of_all() {
        let with = |candidate, third| blocking_member(2, 10, &[(2, Some(candidate)), (3, third)]);
        assert_eq!(with(Some(10), Some(Some(10))), None);
        assert_eq!(with(Some(10), Some(Some(11))), Some(3));
        assert_eq!(with(Some(10), None), Some(3), "it may have more");
        assert_eq!(with(Some(10), Some(None)), Some(3), "it has led already");
        assert_eq!(with(None, None), None, "from then on a majority is enough");
    }
}
