//! The orchestrator's commands, for the messages of the embedded store.

use store::remedy::Remedies;

const DAMAGED: &str = "if other masters serve, run `orchestrator node rejoin` here; if not, \
    `orchestrator snapshot restore FILE`";

pub(crate) const REMEDIES: Remedies = Remedies {
    replace_data: "`orchestrator node rejoin` here, before the next start, replaces its data",
    fetch_data: "Run `orchestrator node rejoin` here and start it again",
    keep_data: "stop the other masters, run `orchestrator cluster-reset` here, and `orchestrator \
        node rejoin` on each of them",
    unfence: "To rejoin them, run `orchestrator node rejoin` here, which keeps the volumes. \
        To keep its data instead, stop the other masters, delete store/member/db/history.json in \
        the data directory and run `orchestrator cluster-reset`",
    other_revisions: "the other masters' logs have theirs",
    verify: DAMAGED,
    restore: DAMAGED,
    force_new_cluster: "`orchestrator cluster-reset`",
    election_timeout: "the election timeout; move the data directory to a faster disk",
};
