//! `tests/jepsen` on short runs: our store keeps its promises while everything around it fails.
//!
//! Longer runs, other faults and other servers: `tests/jepsen --help`.

use std::path::Path;
use std::process::Command;

use tests::server::{Program, Server};
use tests::tools;
use tests::world::text;

/// Runs the command, which finds fault or does not. The load is light, and the least rate low: other
/// tests run beside it. The seed is fixed, so that the faults are the same each time.
#[track_caller]
fn judge(args: &[&str]) {
    let mut jepsen = Command::new(tools::ours("jepsen"));
    let output =
        jepsen.args(["run", "--rate=80", "--least-rate=3", "--seed=1"]).args(args).output();
    let output = output.expect("the binary starts");
    assert!(output.status.success(), "jepsen run {}:\n{}", args.join(" "), text(&output));
}

#[test]
fn one_member_keeps_its_promises() {
    if tests::root("jepsen::one_member_keeps_its_promises") {
        judge(&["--members=1", "--time=10"]);
    }
}

#[test]
fn three_members_survive_each_fault() {
    if tests::root("jepsen::three_members_survive_each_fault") {
        judge(&["--members=3", "--time=35"]);
    }
}

#[test]
#[ignore = "suite jepsen"]
fn five_members_survive_overlapping_faults() {
    if tests::root("jepsen::five_members_survive_overlapping_faults") {
        judge(&["--members=5", "--time=30", "--overlap"]);
    }
}

#[test]
#[ignore = "suite jepsen"]
fn three_members_survive_their_faults_with_a_learner() {
    if tests::root("jepsen::three_members_survive_their_faults_with_a_learner") {
        judge(&["--members=3", "--learner", "--time=25", "--overlap"]);
    }
}

#[test]
#[ignore = "suite jepsen"]
fn three_members_survive_their_disks_and_clocks() {
    const NAME: &str = "jepsen::three_members_survive_their_disks_and_clocks";
    if !Path::new("/dev/loop-control").exists() {
        tests::skip(NAME, "needs loop devices");
    } else if tests::root(NAME) {
        judge(&[
            "--members=3",
            "--time=25",
            "--overlap",
            "--fault=power,stall,slow,full,clock,compact",
        ]);
    }
}

#[test]
#[ignore = "suite jepsen"]
fn three_members_survive_their_shrinking_and_growing() {
    const NAME: &str = "jepsen::three_members_survive_their_shrinking_and_growing";
    if !Path::new("/dev/loop-control").exists() {
        tests::skip(NAME, "needs loop devices");
    } else if tests::root(NAME) {
        judge(&["--members=3", "--time=25", "--fault=resize,compact"]);
    }
}

#[test]
#[ignore = "suite jepsen"]
fn a_cluster_that_runs_already_is_judged() {
    let dir = tempfile::tempdir().expect("a temporary folder can be made");
    let server = Server::start(Program::Ours, &dir.path().join("data"), &[]);
    judge(&["--endpoints", &server.url(), "--time=5", "--workload=register,watch"]);
}
