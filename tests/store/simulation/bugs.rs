//! Goal: the simulation finds what it is there to find. Method: members get a seeded bug, and the faults
//! and workloads that it matters for; within a few seeds the guarantee that it breaks must be named.

use std::time::Duration;

use store::seeded_bugs::Bug;
use tests::jepsen::plan::Kind;
use tests::jepsen::run::Options;
use tests::jepsen::work::Workload;

use crate::scripted::learners::read_beside_a_deposed_leader;
use crate::scripted::reads::read_after_late_answers;
use crate::scripted::{SEEDS, findings};
use crate::{is_child, scenario, spawn};

/// As a rule the first or second seed finds a bug; any change of the store makes them other runs.
const SEEDS_MAX: u64 = 40;

fn is_found(bug: Bug, faults: &[Kind], workload: Workload, finding: &str) {
    let scenario = |seed| {
        bug.seed();
        let (faults, workloads, time) = (
            faults.to_vec(),
            vec![workload],
            Duration::from_secs(if faults.is_empty() { 8 } else { 20 }),
        );
        let learner = bug == Bug::LearnerReadsWithoutIndex;
        let members = if bug == Bug::AcknowledgeBeforeFsync { 1 } else { 3 } + usize::from(learner);
        Options { members, learner, faults, workloads, time, ..scenario::draw(seed) }
    };
    if is_child(scenario) {
        return;
    }
    let found = (0..SEEDS_MAX).find_map(|seed| {
        let line = spawn(seed).findings.into_iter().find(|line| line.contains(finding))?;
        Some(format!("{bug:?}, seed {seed}: {line}"))
    });
    eprintln!("{}", found.unwrap_or_else(|| panic!("no seed reports {finding:?} for {bug:?}")));
}

#[test]
#[ignore = "suite seeded-bugs"]
fn acknowledge_before_fsync() {
    let finding = "later requests see what earlier answers told";
    is_found(Bug::AcknowledgeBeforeFsync, &[Kind::Power, Kind::Stall], Workload::Set, finding);
}

#[test]
#[ignore = "suite seeded-bugs"]
fn read_without_quorum() {
    let finding = "later requests see what earlier answers told";
    is_found(Bug::ReadWithoutQuorum, &[Kind::Partition], Workload::Register, finding);
}

#[test]
#[ignore = "suite seeded-bugs"]
fn confirm_by_late_answer() {
    let finding = "later requests see what earlier answers told";
    is_found(Bug::ConfirmByLateAnswer, &[Kind::Delay], Workload::Register, finding);
}

#[test]
#[ignore = "suite seeded-bugs"]
fn sole_voter_reads_at_once() {
    let finding = "later requests see what earlier answers told";
    is_found(Bug::SoleVoterReadsAtOnce, &[Kind::Resize], Workload::Register, finding);
}

#[test]
#[ignore = "suite seeded-bugs"]
fn learner_reads_without_index() {
    let finding = "later requests see what earlier answers told";
    is_found(Bug::LearnerReadsWithoutIndex, &[Kind::Partition], Workload::Register, finding);
}

#[test]
#[ignore = "suite seeded-bugs"]
fn learner_counts_for_quorum() {
    let seeded = async || {
        Bug::LearnerCountsForQuorum.seed();
        read_beside_a_deposed_leader().await;
    };
    if let Some(findings) = findings(seeded) {
        let found = findings.iter().filter(|finding| finding.contains("without a quorum"));
        assert_eq!(found.count() as u64, SEEDS, "{findings:#?}");
    }
}

#[test]
#[ignore = "suite seeded-bugs"]
fn promote_without_data() {
    is_found(Bug::PromoteWithoutData, &[Kind::Resize], Workload::Set, "has cost the quorum");
}

#[test]
#[ignore = "suite seeded-bugs"]
fn skip_entry_after_restart() {
    is_found(
        Bug::SkipEntryAfterRestart,
        &[Kind::Kill],
        Workload::Set,
        "answers are the state at their revision",
    );
}

#[test]
#[ignore = "suite seeded-bugs"]
fn lose_tail_of_watch_batch() {
    is_found(Bug::LoseTailOfWatchBatch, &[], Workload::Watch, "a watch is told everything");
}

#[test]
#[ignore = "suite seeded-bugs"]
fn split_revision() {
    is_found(Bug::SplitRevision, &[], Workload::Txn, "events come once, whole and in order");
}

#[test]
#[ignore = "suite seeded-bugs"]
fn expire_lease_early() {
    is_found(Bug::ExpireLeaseEarly, &[], Workload::Lease, "keys live as long as their lease");
}

#[test]
#[ignore = "suite seeded-bugs"]
fn apply_twice() {
    is_found(
        Bug::ApplyTwice,
        &[Kind::Loss],
        Workload::Set,
        "only what was asked for is written, and once",
    );
}

#[test]
#[ignore = "suite seeded-bugs"]
fn forget_pre_vote() {
    is_found(Bug::ForgetPreVote, &[Kind::Partition], Workload::Register, "raises its term");
}

#[test]
#[ignore = "suite seeded-bugs"]
fn the_five_steps_find_the_seeded_bug() {
    let seeded = async || {
        Bug::ConfirmByLateAnswer.seed();
        read_after_late_answers().await;
    };
    if let Some(findings) = findings(seeded) {
        let stale = findings.iter().filter(|finding| finding.contains("a stale read"));
        assert_eq!(stale.count() as u64, SEEDS, "{findings:#?}");
    }
}
