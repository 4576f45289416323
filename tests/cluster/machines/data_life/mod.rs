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
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::{Duration, Instant};
use std::{env, thread};

use tests::tools;

use driver::Driver;
use generator::Plan;
use lab::{Lab, Storage};

/// Seeds mostly wait, so several share a core.
const JOBS: usize = 8;
/// Between the starts of two jobs, since a seed needs the most CPU at its beginning.
const STAGGER: Duration = Duration::from_secs(1);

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
    for seed in parse_seeds(&env::var("DATA_LIFE_SEEDS").expect("DATA_LIFE_SEEDS is set")) {
        let Plan { shape, settings, steps } = Plan::draw(seed);
        eprintln!("seed {seed}: {shape:?}, {settings:?}, {steps:?}");
    }
}

/// The results of the seeds that have ended.
#[derive(Default)]
struct Tally {
    counts: BTreeMap<String, usize>,
    /// The first line of each failure, by seed.
    failures: BTreeMap<u64, String>,
}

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

    let seeds = env::var("DATA_LIFE_SEEDS")
        .map_or_else(|_| default_seeds.collect(), |text| parse_seeds(&text));
    let jobs = env::var("DATA_LIFE_JOBS").map_or(JOBS, |text| text.parse().expect("a number"));
    let program = program();
    let queue = Mutex::new(seeds.iter());
    let next_seed = || queue.lock().expect("no panic").next();
    let tally = Mutex::new(Tally::default());
    thread::scope(|scope| {
        for _ in 0..jobs.min(seeds.len()) {
            scope.spawn(|| {
                while let Some(seed) = next_seed() {
                    run_seed(*seed, &program, storage, &tally);
                }
            });
            thread::sleep(STAGGER);
        }
    });

    let Tally { counts, failures } = tally.into_inner().expect("no panic");
    counts.iter().for_each(|(what, count)| eprintln!("{count:>7}  {what}"));
    failures.iter().for_each(|(seed, failure)| eprintln!("seed {seed}: {failure}"));
    assert!(failures.is_empty(), "{} of {} seeds have failed", failures.len(), seeds.len());
    assert!(counts.keys().any(|what| what.starts_with("compared")), "no restore was compared");
}

/// The binary under test.
fn program() -> PathBuf {
    let Some(path) = env::var_os("DATA_LIFE_BINARY") else { return tools::ours("orchestrator") };
    Path::new(&path).canonicalize().expect("DATA_LIFE_BINARY names a file")
}

/// Reads a list such as `7,20..30`.
fn parse_seeds(text: &str) -> Vec<u64> {
    let number = |text: &str| text.parse::<u64>().expect("seeds are written as 7,20..30");
    let ranges = text.split(',').map(|part| match part.split_once("..") {
        Some((start, end)) => number(start)..number(end),
        None => number(part)..number(part) + 1,
    });
    ranges.flatten().collect()
}

fn run_seed(seed: u64, program: &Path, storage: Storage, tally: &Mutex<Tally>) {
    let start = Instant::now();
    let plan = Plan::draw(seed);
    let mut lab = Lab::new(&seed.to_string(), program, storage);
    let outcome = catch_unwind(AssertUnwindSafe(|| {
        lab.start(plan.steps_the_clock());
        Driver::run(&lab, &plan);
    }));

    let mut tally = tally.lock().expect("no panic");
    for (what, count) in lab.take_counts() {
        *tally.counts.entry(what).or_default() += count;
    }
    let Err(panic) = outcome else {
        return eprintln!("seed {seed} has passed in {:.0?}", start.elapsed());
    };

    let message = panic.downcast_ref::<String>().map(String::as_str);
    let message = message.or_else(|| panic.downcast_ref().copied()).unwrap_or("a panic");
    eprintln!("seed {seed} has FAILED: {message}\n{}", lab.keep_evidence());
    tally.failures.insert(seed, message.lines().next().unwrap_or_default().to_owned());
}
