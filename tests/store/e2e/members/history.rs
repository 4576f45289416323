//! A member with a foreign history stops, and the majority goes on.

use super::*;

const FOREIGN: &str = "`store repair --from-peers` replaces its data with theirs";
const FENCED: &str = "it went on alone";

impl Members {
    fn restore(&self, nth: usize, backup: &str) {
        let line = format!("snapshot restore {backup} {}", self.identity(nth));
        run(&mut self.command(tools::required("etcdutl-3.7"), &line));
    }

    fn record(&self, nth: usize) -> PathBuf {
        self.dir.path().join(format!("m{nth}/member/db/history.json"))
    }

    /// Waits until each of three members has stored the incarnations of the others.
    fn wait_acquainted(&self) {
        for nth in 0..3 {
            eventually("it knows its peers", || {
                let record = std::fs::read(self.record(nth)).ok()?;
                let record: Value = serde_json::from_slice(&record).expect("JSON");
                (record["peers"].as_object()?.len() == 2).then_some(())
            });
        }
    }

    fn join(&mut self, nth: usize, at: usize) {
        self.ctl(at, &format!("member add m{nth} --peer-urls={}", self.peers[nth]));
        self.start(nth, "--initial-cluster-state=existing").wait_for(READY, 0);
    }
}

/// Method: the two backups have the same revision.
#[test]
fn a_member_that_was_restored_differently_stops() {
    let Some(mut cluster) = Members::new() else { return };
    cluster.listed = 1;
    for value in ["odd", "right"] {
        cluster.start(0, "").wait_for(READY, 0);
        cluster.ctl(0, &format!("put key {value}"));
        cluster.ctl(0, &format!("snapshot save {value}.db"));
        cluster.stop(0);
        cluster.lose_disk(0);
    }
    cluster.listed = 3;
    for (nth, backup) in ["odd.db", "right.db", "right.db"].into_iter().enumerate() {
        cluster.restore(nth, backup);
    }
    cluster.start(0, "");
    // One against one: both wait.
    cluster.start(1, "").wait_for("other members have another history", 0);
    cluster.start(2, "");
    cluster.fails(0, FOREIGN);

    cluster.lose_disk(0);
    cluster.restore(0, "right.db --bump-revision=10 --mark-compacted");
    cluster.is_refused(0, "", FOREIGN);
    cluster.lose_disk(0);
    cluster.restore(0, "right.db");
    cluster.start(0, "").wait_for(READY, 0);
    assert_eq!(cluster.get(0, "key"), "right");
}

/// Method: without their records the members' data are those of an older release, which have no
/// history id.
#[test]
fn a_member_that_was_restored_into_an_upgraded_cluster_stops() {
    let Some(mut cluster) = Members::new() else { return };
    cluster.start_three("");
    cluster.ctl(0, "snapshot save backup.db");
    cluster.ctl(0, "put key later");
    for nth in 0..3 {
        cluster.running[nth] = None;
        std::fs::remove_file(cluster.record(nth)).expect("it has one");
    }
    cluster.start_three("");
    cluster.wait_acquainted();
    // The next leader knows nothing of the member's log.
    cluster.running = Default::default();
    cluster.lose_disk(0);
    cluster.offline(&format!("snapshot restore backup.db {}", cluster.identity(0)));
    for nth in 0..3 {
        cluster.start(nth, "");
    }
    cluster.fails(0, FOREIGN);
    cluster.offline("repair --from-peers --data-dir m0");
    cluster.start(0, "").wait_for(READY, 0);
    assert_eq!(cluster.get(0, "key"), "later");
}

#[test]
fn the_only_member_with_data_is_told_how_to_keep_them() {
    let Some(mut cluster) = Members::new() else { return };
    cluster.start_three("");
    cluster.ctl(0, "put key precious");
    cluster.wait_acquainted();
    cluster.stop(0);
    let lose_others = |cluster: &mut Members| {
        cluster.running = Default::default();
        (1..3).for_each(|nth| cluster.lose_disk(nth));
    };
    lose_others(&mut cluster);
    cluster.start(1, "");
    cluster.start(2, "");
    cluster.wait_ready();
    cluster.is_refused(0, "", "at revision 2 and the majority at 1, so this may be the only copy");

    lose_others(&mut cluster);
    cluster.start(0, "--force-new-cluster").wait_for(READY, 0);
    cluster.listed = 2;
    cluster.join(1, 0);
    assert_eq!(cluster.get(1, "key"), "precious");
}

#[test]
fn a_sole_founder_that_lost_its_disk_stops_for_good() {
    let Some(mut cluster) = Members::new() else { return };
    cluster.listed = 1;
    cluster.start(0, "").wait_for(READY, 0);
    for nth in 1..3 {
        cluster.listed += 1;
        cluster.join(nth, 0);
    }
    cluster.ctl(0, "put key cluster");
    cluster.wait_acquainted();
    let id = cluster.id(0);
    cluster.stop(0);
    cluster.lose_disk(0);

    let alone = format!("--initial-cluster=m0={}", cluster.peers[0]);
    let cut_off = format!("{alone} --listen-peer-urls={}", cluster.peers[3]);
    cluster.start(0, &cut_off).wait_for(READY, 0);
    cluster.ctl(0, "put key stray");
    cluster.stop(0);
    cluster.is_refused(0, &alone, FENCED);
    cluster.is_refused(0, &cut_off, FENCED);

    cluster.lose_disk(0);
    cluster.ctl(1, &format!("member remove {id}"));
    cluster.join(0, 1);
    assert_eq!(cluster.get(0, "key"), "cluster");
}

#[test]
fn a_forced_cluster_replaces_only_one_that_is_lost() {
    let Some(mut cluster) = Members::new() else { return };
    cluster.start_three("");
    cluster.running[0] = None;
    cluster.is_refused(0, "--force-new-cluster", FENCED);
    cluster.ctl(1, "put key majority");

    cluster.running = Default::default();
    cluster.is_refused(0, "--force-new-cluster", FENCED);
    std::fs::remove_file(cluster.record(0)).expect("it has one");
    let exits = |cluster: &mut Members, nth: usize| {
        let mut lost = cluster.running[nth].take().expect("it was started");
        assert!(lost.wait().success() && lost.output().contains("permanently removed"));
    };
    cluster.start(0, "--force-new-cluster").wait_for(READY, 0);
    cluster.start(1, "");
    cluster.start(2, "");
    (1..3).for_each(|nth| exits(&mut cluster, nth));

    // Once the flag is gone, not even a quorum of the lost members stops the survivor.
    cluster.stop(0);
    cluster.start(1, "");
    cluster.start(2, "");
    cluster.wait_ready();
    cluster.start(0, "").wait_for(READY, 0);
    (1..3).for_each(|nth| exits(&mut cluster, nth));
    assert_eq!(cluster.get(0, "key"), "");
}
