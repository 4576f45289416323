//! Whether a new leader may take over the timeline that its data name. Pure.
//!
//! A clone has all the data of its original, so the data alone prove nothing. The leader also needs
//! evidence that the last writer was a member of this very cluster, or has ended.

use super::claim::Claim;
use super::records::Token;

/// What a member knows about the writers of its timeline.
pub(super) struct Evidence {
    /// All tokens in the cluster's replicated state.
    pub(super) tokens: Vec<Token>,
    /// This process is a [`Witness`](super::records::Witness).
    pub(super) is_witness: bool,
    pub(super) is_copied_directory: bool,
    pub(super) lock_id: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Ours,
    /// Either this machine has lost power, or it is an exact clone and the original still writes.
    OursIfSilent,
    /// With the reason, for the log.
    Foreign(&'static str),
}

impl Evidence {
    /// Judges the newest claim of the timeline, if it has one.
    pub(super) fn judge(&self, claim: Option<&Claim>) -> Verdict {
        // One member that has moved to another disk does not make its cluster a clone.
        if self.is_copied_directory && !self.is_witness {
            return Verdict::Foreign("this data directory is a copy");
        }
        let Some(claim) = claim else { return Verdict::Ours };
        if self.tokens.iter().all(|token| token.id != claim.token) {
            return Verdict::Foreign("another copy of this cluster has claimed it");
        }

        let has_ended =
            claim.is_released || self.lock_id.is_some() && self.lock_id == claim.lock_id;
        if has_ended || self.is_witness { Verdict::Ours } else { Verdict::OursIfSilent }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timeline_is_taken_only_from_a_writer_of_this_cluster_that_has_ended() {
        let claim = Claim { token: 7, lock_id: Some(1), ..Claim::default() };
        let released = Claim { is_released: true, ..claim.clone() };
        let unknown = Claim { token: 8, ..released.clone() };
        for (case, claim, is_witness, is_copied_directory, lock_id, expected) in [
            ("change of leader", &claim, true, false, 2, Some(Verdict::Ours)),
            ("a moved member leads", &claim, true, true, 2, Some(Verdict::Ours)),
            ("crash", &claim, false, false, 1, Some(Verdict::Ours)),
            ("reboot", &released, false, false, 2, Some(Verdict::Ours)),
            ("power cut or exact clone", &claim, false, false, 2, Some(Verdict::OursIfSilent)),
            ("copy of a stopped store", &released, false, true, 2, None),
            ("rolled back", &unknown, false, false, 1, None),
        ] {
            let tokens = vec![Token { id: 7, entry: 10 }];
            let evidence =
                Evidence { tokens, is_witness, is_copied_directory, lock_id: Some(lock_id) };
            match evidence.judge(Some(claim)) {
                Verdict::Foreign(_) => assert_eq!(None, expected, "{case}"),
                verdict => assert_eq!(Some(verdict), expected, "{case}"),
            }
        }
    }
}
