//! `tests/jepsen cluster` on short runs. Longer ones: `tests/jepsen cluster --help`.

use std::collections::BTreeSet;
use std::time::Duration;

use clap::ValueEnum as _;
use tests::jepsen::check::Verdict;
use tests::jepsen::orchestrator::bugs::Bug;
use tests::jepsen::orchestrator::check;
use tests::jepsen::orchestrator::history::History;
use tests::jepsen::orchestrator::run::{self, KINDS, Options};
use tests::jepsen::run::history_in;

/// A light load on three masters and a node, without faults. The seed is fixed, so that the faults
/// are the same each time.
fn options(seed: u64) -> Options {
    Options {
        masters: 3,
        nodes: 1,
        flags: Vec::new(),
        faults: Vec::new(),
        long: false,
        bugs: Vec::new(),
        time: Duration::from_secs(9),
        settle: Duration::from_secs(90),
        change_interval: tests::jepsen::orchestrator::work::CHANGE_INTERVAL,
        rate: 30,
        seed,
        dir: tempfile::tempdir().expect("a temporary folder can be made").keep(),
    }
}

/// Runs, and hands the history to `judge`. Its folder stays if that panics.
fn judge(options: &Options, judge: impl FnOnce(History)) {
    eprintln!("history and logs: {}", options.dir.display());
    run::run_until(options, &false.into()).expect("the run comes to its end");
    judge(History::read(&history_in(&options.dir)).expect("it has left a history"));
    std::fs::remove_dir_all(&options.dir).expect("the folder is ours");
}

#[test]
fn a_cluster_keeps_its_guarantees_while_masters_and_nodes_fail() {
    if !tests::root("jepsen::a_cluster_keeps_its_guarantees_while_masters_and_nodes_fail") {
        return;
    }
    let options = Options { faults: KINDS.into(), time: Duration::from_secs(28), ..options(1) };
    judge(&options, |history| {
        assert_eq!(check::all(&history), Verdict::default());
        assert!(history.faults.len() >= 4, "{:?}", history.faults);
    });
}

#[test]
#[ignore = "suite jepsen"]
fn each_checker_catches_its_seeded_bug() {
    if !tests::root("jepsen::each_checker_catches_its_seeded_bug") {
        return;
    }
    let bugs = Bug::value_variants();
    judge(&Options { masters: 1, nodes: 2, bugs: bugs.into(), ..options(2) }, |mut history| {
        bugs.iter().for_each(|bug| bug.doctor(&mut history));
        let violations = check::all(&history).violations;
        let found = BTreeSet::from_iter(violations.iter().map(|violation| violation.guarantee));
        assert_eq!(found, bugs.iter().map(|bug| bug.guarantee()).collect(), "{violations:#?}");
    });
}
