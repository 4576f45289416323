//! A model-based test of the life of data: real clusters do what a seed draws, and a model that
//! shares no code with them judges what users see.
//!
//! | a failure begins with | the broken rule |
//! |---|---|
//! | `restore:` | a restore gives the expected bytes, or refuses for a cause that the model knows |
//! | `retention:` | nothing that was reported as saved disappears before its retention ends |
//! | `status:` | while `status` says "well", losing all machines loses no more than it has stated |
//! | `progress:` | any other command succeeds, and a cluster without a fault becomes well |
//!
//! A seed fixes the steps, but not their timing against the cluster's background work. The variables
//! `DATA_LIFE_*` are described in `tests/docs/recovery.md`.

mod backups;
mod bucket;
mod damage;
mod disasters;
mod driver;
mod files;
mod generator;
mod lab;
mod ledger;
mod model;
mod moments;
mod output;
mod upgrade;
mod volumes;

use std::collections::BTreeMap;
use std::env;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use tests::tools;

use crate::seeds;
use driver::Driver;
use generator::Plan;
use lab::{Lab, Storage};

const VARIABLES: &str = "DATA_LIFE";
/// Seeds mostly wait, so several share a core.
const JOBS: usize = 8;

#[test]
fn a_few_seeds() {
    run_seeds("data_life::a_few_seeds", 0..3, Storage::Folder);
}

#[test]
#[ignore = "suite data-life"]
fn many_seeds_with_a_folder() {
    run_seeds("data_life::many_seeds_with_a_folder", 3..50, Storage::Folder);
}

#[test]
#[ignore = "suite data-life"]
fn many_seeds_with_s3() {
    run_seeds("data_life::many_seeds_with_s3", 50..70, Storage::S3);
}

#[test]
#[ignore = "prints the steps of DATA_LIFE_SEEDS, to choose among them"]
fn print_plans() {
    for seed in seeds::chosen(VARIABLES, 0..70) {
        let Plan { shape, settings, steps } = Plan::draw(seed);
        eprintln!("seed {seed}: {shape:?}, {settings:?}, {steps:?}");
    }
}

/// How often each thing has happened, over all seeds.
type Counts = Mutex<BTreeMap<String, usize>>;

fn run_seeds(test: &str, default_seeds: Range<u64>, storage: Storage) {
    if !tests::root(test) {
        return;
    }
    if tools::libfaketime().is_none() {
        return tests::skip(test, "needs libfaketime");
    }
    if !tests::installed(test, &["busybox"]) {
        return;
    }
    if storage == Storage::S3 && tools::theirs("weed").is_none() {
        return tests::skip(test, "needs SeaweedFS");
    }

    let program = program();
    let counts = Counts::default();
    let outcome = seeds::run(VARIABLES, default_seeds, JOBS, |seed| {
        run_seed(seed, &program, storage, &counts)
    });

    let counts = counts.into_inner().expect("no panic");
    counts.iter().for_each(|(what, count)| eprintln!("{count:>7}  {what}"));
    outcome.assert_success();
    assert!(counts.keys().any(|what| what.starts_with("compared")), "no restore was compared");
}

/// The binary under test.
fn program() -> PathBuf {
    let Some(path) = env::var_os("DATA_LIFE_BINARY") else { return tools::ours("orchestrator") };
    Path::new(&path).canonicalize().expect("DATA_LIFE_BINARY names a file")
}

fn run_seed(seed: u64, program: &Path, storage: Storage, counts: &Counts) -> Result<(), String> {
    let plan = Plan::draw(seed);
    let mut lab = Lab::new(&seed.to_string(), program, storage);
    let outcome = seeds::catch(|| {
        lab.start(plan.steps_the_clock());
        Driver::run(&lab, &plan);
    });

    for (what, count) in lab.take_counts() {
        *counts.lock().expect("no panic").entry(what).or_default() += count;
    }
    outcome.map_err(|failure| format!("{failure}\n{}", lab.keep_evidence()))
}
