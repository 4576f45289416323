//! Members that all start with the same flags, and follow `--desired-members-file`.

use super::*;

const FLAG: &str = "--desired-members-file=desired";
const WAITS: &str = "waits for its cluster";

fn desire(members: &Members, count: usize) {
    write_list(members, count, "end");
}

fn write_list(members: &Members, count: usize, last_line: &str) {
    let lines: Vec<_> = (0..count).map(|nth| format!("m{nth}={}", members.peers[nth])).collect();
    let text = format!("{}\n{last_line}", lines.join("\n"));
    std::fs::write(members.dir.path().join("desired"), text).expect("it is written");
}

fn three() -> Option<Members> {
    let mut members = Members::new()?;
    members.listed = 0;
    desire(&members, 3);
    members.start_three(FLAG);
    members.ctl(0, "put k v");
    Some(members)
}

fn count(members: &Members) -> usize {
    members.ctl(0, "member list").lines().count()
}

#[test]
fn a_founder_that_lost_its_disk_waits_for_the_others_and_gets_a_new_id() {
    let Some(mut members) = three() else { return };
    let old_id = members.id(0);
    for nth in 0..3 {
        members.stop(nth);
    }
    members.lose_disk(0);

    members.start(0, FLAG).wait_for(WAITS, 0);
    members.start(1, FLAG);
    // Bitnami's start script waits for this line.
    members.start(2, FLAG).wait_for("established TCP streaming connection with remote peer", 0);
    members.wait_ready();

    assert_eq!(members.get(0, "k"), "v");
    assert_ne!(members.id(0), old_id);
    assert_eq!(count(&members), 3);
}

#[test]
fn an_empty_member_never_goes_on_alone() {
    let Some(mut members) = Members::new() else { return };
    members.listed = 0;
    for (last_line, reason) in [("", "its last line must be"), ("end", "at least 3 members")] {
        write_list(&members, 1, last_line);
        members.start(0, FLAG).wait_for(reason, 0);
        members.running[0].take().expect("it runs").kill();
    }

    members.is_refused(0, &format!("{FLAG} --force-new-cluster"), "give the flag to a member");
}

#[test]
fn a_joiner_that_is_removed_before_its_first_entry_joins_again() {
    let Some(mut members) = three() else { return };
    desire(&members, 4);
    let unreachable = format!("{FLAG} --listen-peer-urls=http://127.0.0.1:0");
    members.start(3, &unreachable).wait_for("serving client traffic", 0);
    eventually("its addition", || (count(&members) == 4).then_some(()));

    desire(&members, 3);
    eventually("its removal", || (count(&members) == 3).then_some(()));

    desire(&members, 4);
    assert!(members.running[3].take().expect("it runs").wait().success());
    members.start(3, FLAG).wait_for(READY, 0);
    assert_eq!(members.get(3, "k"), "v");
}

#[test]
fn an_empty_majority_founds_no_second_cluster() {
    let Some(mut members) = three() else { return };
    assert_eq!(members.get(2, "k"), "v");
    for nth in [2, 1, 0] {
        members.stop(nth);
    }
    for nth in [1, 0] {
        members.lose_disk(nth);
        members.start(nth, FLAG).wait_for(WAITS, 0);
    }

    members.start(2, &format!("{FLAG} --force-new-cluster"));
    members.wait_ready();
    assert_eq!(members.get(0, "k"), "v");
}

#[test]
fn a_member_joins_leaves_and_returns_with_its_old_disk() {
    let Some(mut members) = three() else { return };
    desire(&members, 4);
    members.start(3, FLAG).wait_for(READY, 0);
    let old_id = members.id(3);

    desire(&members, 3);
    members.stop(3);
    eventually("its removal", || (count(&members) == 3).then_some(()));

    desire(&members, 4);
    assert!(members.start(3, FLAG).wait().success(), "it learns of its removal");
    members.start(3, FLAG).wait_for(READY, 0);
    assert_eq!(members.get(3, "k"), "v");
    assert_ne!(members.id(3), old_id);
}
