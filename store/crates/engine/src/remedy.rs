//! The commands and flags that a member's messages name. A program that embeds the store has
//! others than the `store` binary, and installs its own.

use std::sync::OnceLock;

static INSTALLED: OnceLock<&Remedies> = OnceLock::new();

/// Parts of sentences.
#[derive(Debug)]
pub struct Remedies {
    /// For a member whose data differ from those of the others.
    pub replace_data: &'static str,
    /// For a member that has lost all its data.
    pub fetch_data: &'static str,
    /// Makes this member's data the cluster's.
    pub keep_data: &'static str,
    /// For a member that went on alone: the way back, and the way to stay alone.
    pub unfence: &'static str,
    /// Where the other members' revisions are found.
    pub other_revisions: &'static str,
    /// For a database that fails an assertion.
    pub verify: &'static str,
    /// For a damaged database.
    pub restore: &'static str,
    /// What makes a member go on alone.
    pub force_new_cluster: &'static str,
    pub election_timeout: &'static str,
}

const OF_BINARY: Remedies = Remedies {
    replace_data: "`store repair --from-peers` replaces its data",
    fetch_data: "Run `store repair --from-peers --data-dir DIR` and start it again",
    keep_data: "stop the others and move their data away, start this member once with \
        --force-new-cluster, and add them again",
    unfence: "To rejoin them, move its data away, then `etcdctl member remove` and `member add` it \
        there. To keep its data instead, stop the others, delete member/db/history.json and start \
        it once with --force-new-cluster",
    other_revisions: "`etcdctl endpoint status -w json` shows the others' revisions",
    verify: "run `store verify` for details",
    restore: "a member repairs itself from a sound peer, at the latest when you restart it. If it \
        cannot start while the others serve, run `store repair --from-peers`; without a sound peer, \
        restore a backup with `store snapshot restore`",
    force_new_cluster: "--force-new-cluster",
    election_timeout: "--election-timeout",
};

/// Sets the remedies for the whole process. The first call counts.
pub fn install(remedies: &'static Remedies) {
    INSTALLED.get_or_init(|| remedies);
}

pub fn remedies() -> &'static Remedies {
    INSTALLED.get().copied().unwrap_or(&OF_BINARY)
}
