//! The orchestrator's commands, for the messages of the embedded store.

use std::sync::LazyLock;

use store::remedy::Remedies;

/// The store keeps these texts until the process ends.
pub(crate) static REMEDIES: LazyLock<Remedies> = LazyLock::new(|| {
    let rejoin = advice::command!("node rejoin");
    let reset = advice::command!("cluster-reset");
    let restore = advice::command!("snapshot restore FILE");
    let damaged: &str =
        format!("a master repairs itself from a sound one, at the latest when you restart it. If it \
         cannot start while the others serve, run `{rejoin}` here; without a sound master, `{restore}`").leak();

    Remedies {
        replace_data: format!("`{rejoin}` here, before the next start, replaces its data").leak(),
        fetch_data: format!("Run `{rejoin}` here and start it again").leak(),
        keep_data: format!(
            "stop the other masters, run `{reset}` here, and `{}` on each of them",
            advice::on_machine!("MASTER", "node rejoin")
        )
        .leak(),
        unfence: format!(
            "To rejoin them, run `{rejoin}` here, which keeps the volumes. To keep its data \
             instead, stop the other masters, delete store/member/db/history.json in the data \
             directory and run `{reset}`"
        )
        .leak(),
        other_revisions: "the other masters' logs have theirs",
        verify: damaged,
        restore: damaged,
        // It names what has been run, mostly on another master.
        force_new_cluster: "`cluster-reset`",
        election_timeout: "the election timeout; move the data directory to a faster disk",
    }
});
