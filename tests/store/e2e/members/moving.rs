//! From three members of etcd to three of ours, and back.

use super::*;

/// Goal: nothing that etcd has acknowledged is lost, although its members stop at different entries; ids
/// stay and terms go on; and no member of one kind gets among those of the other.
#[test]
fn a_cluster_moves_in_and_out() {
    const MIXED: &str = "etcd and this store cannot be in one cluster";
    let Some(mut cluster) = Members::new() else { return };
    let (ours, etcd) = (tools::ours("store"), tools::required("etcd-3.7"));
    cluster.program.clone_from(&etcd);
    cluster.start_three("");
    cluster.ctl(0, "put k1 all");
    let members = cluster.ctl(0, "member list");
    cluster.stop(0);
    cluster.program = ours;
    cluster.start(0, "").wait_for(MIXED, 0);
    cluster.listed = 4;
    cluster.is_refused(3, "--initial-cluster-state=existing", MIXED);
    cluster.listed = 3;
    cluster.ctl(2, "put k2 two");
    // A member that lacks a change of roles needs a snapshot.
    cluster.ctl(2, "role add reader");
    let before = cluster.header(2);
    (1..3).for_each(|nth| cluster.stop(nth));

    cluster.start(2, "").wait_for("it does not answer", 0);
    for kept in ["m0/member/snap/db", "m2/member/snap/db"] {
        assert!(cluster.dir.path().join(kept).is_file(), "etcd could go on");
    }
    cluster.start(1, "");
    cluster.wait_ready();
    assert_eq!(cluster.get(0, "--prefix k"), "all\ntwo");
    assert_eq!(cluster.ctl(0, "role list"), "reader");
    assert_eq!(cluster.ctl(0, "member list"), members);
    let after = cluster.header(2);
    assert_eq!(after["cluster_id"], before["cluster_id"]);
    assert!(after["raft_term"].as_u64() > before["raft_term"].as_u64());
    cluster.ctl(1, "put k3 ours");
    cluster.ctl(1, "snapshot save back.db");

    cluster.program = etcd;
    for nth in 0..3 {
        cluster.stop(nth);
        cluster.offline(&format!("export {nth}.db --etcd-version=3.6 --data-dir=m{nth}"));
        assert!(cluster.offline(&format!("snapshot status {nth}.db")).contains("3.6.0"));
        cluster.lose_disk(nth);
        let line = format!("snapshot restore back.db {}", cluster.identity(nth));
        run(&mut cluster.command(tools::required("etcdutl-3.7"), &line));
        cluster.start(nth, "");
        if nth == 0 {
            cluster.running[1].as_mut().expect("ours").wait_for(MIXED, 0);
        }
    }
    cluster.wait_ready();
    assert_eq!(cluster.get(2, "--prefix k"), "all\ntwo\nours");
}
