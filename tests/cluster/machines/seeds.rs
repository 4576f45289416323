//! Runs the seeds of a test on real clusters, several at a time, and keeps a journal of each.
//!
//! A test has a prefix for its variables. `PREFIX_SEEDS` is a list such as `7,20..30`, and
//! `PREFIX_JOBS` says how many seeds run side by side.

use std::collections::BTreeMap;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::Mutex;
use std::time::{Duration, Instant};
use std::{env, fs, thread};

/// For any command or condition, on a machine that many seeds keep busy.
pub(crate) const PATIENCE: Duration = Duration::from_secs(120);
/// Between the starts of two jobs, since a seed needs the most CPU at its beginning.
const STAGGER: Duration = Duration::from_secs(1);
/// How many lines of the journal a failure prints, besides the steps.
const JOURNAL_TAIL: usize = 50;

/// The seeds that `PREFIX_SEEDS` names, or else the default.
pub(crate) fn chosen(prefix: &str, default: Range<u64>) -> Vec<u64> {
    let Ok(text) = env::var(format!("{prefix}_SEEDS")) else { return default.collect() };

    let number = |text: &str| text.parse::<u64>().expect("seeds are written as 7,20..30");
    let ranges = text.split(',').map(|part| match part.split_once("..") {
        Some((start, end)) => number(start)..number(end),
        None => number(part)..number(part) + 1,
    });
    ranges.flatten().collect()
}

/// Runs the chosen seeds. One fails by an error or a panic, whose first line names the cause.
pub(crate) fn run(
    prefix: &str,
    default_seeds: Range<u64>,
    default_jobs: usize,
    run_seed: impl Fn(u64) -> Result<(), String> + Sync,
) -> Outcome {
    let seeds = chosen(prefix, default_seeds);
    let jobs = env::var(format!("{prefix}_JOBS"))
        .map_or(default_jobs, |text| text.parse().expect("a number of jobs"));

    let queue = Mutex::new(seeds.iter().copied());
    let next_seed = || queue.lock().expect("no panic").next();
    let failures = Mutex::new(BTreeMap::new());
    let job = || {
        while let Some(seed) = next_seed() {
            let start = Instant::now();
            match catch(|| run_seed(seed)).flatten() {
                Ok(()) => eprintln!("seed {seed} has passed in {:.0?}", start.elapsed()),
                Err(failure) => {
                    eprintln!("seed {seed} has FAILED: {failure}");
                    let cause = failure.lines().next().unwrap_or_default().to_owned();
                    failures.lock().expect("no panic").insert(seed, cause);
                }
            }
        }
    };
    thread::scope(|scope| {
        for _ in 0..jobs.min(seeds.len()) {
            scope.spawn(job);
            thread::sleep(STAGGER);
        }
    });
    Outcome { seed_count: seeds.len(), failures: failures.into_inner().expect("no panic") }
}

#[must_use]
pub(crate) struct Outcome {
    seed_count: usize,
    /// The first line of each failure, by seed.
    failures: BTreeMap<u64, String>,
}

impl Outcome {
    pub(crate) fn assert_success(self) {
        let Self { seed_count, failures } = self;
        failures.iter().for_each(|(seed, failure)| eprintln!("seed {seed}: {failure}"));
        assert!(failures.is_empty(), "{} of {seed_count} seeds have failed", failures.len());
    }
}

/// Turns a panic into its message, so that the caller can keep the evidence.
pub(crate) fn catch<T>(work: impl FnOnce() -> T) -> Result<T, String> {
    catch_unwind(AssertUnwindSafe(work)).map_err(|panic| {
        let message = panic.downcast_ref::<String>().map(String::as_str);
        message.or_else(|| panic.downcast_ref().copied()).unwrap_or("a panic").to_owned()
    })
}

/// Waits for a condition, with pauses that grow, since a look may start a process.
pub(crate) fn patiently<T>(mut condition: impl FnMut() -> Option<T>) -> Option<T> {
    let start = Instant::now();
    loop {
        let is_last = start.elapsed() > PATIENCE;
        let value = condition();
        if value.is_some() || is_last {
            return value;
        }
        let pause = start.elapsed() / 2;
        thread::sleep(pause.clamp(Duration::from_millis(150), Duration::from_secs(4)));
    }
}

/// What a seed has done and seen, with the times. An entry that begins with `== ` is a step.
#[derive(Default)]
pub(crate) struct Journal(Mutex<String>);

impl Journal {
    pub(crate) fn note(&self, text: &str) {
        let time = jiff::Timestamp::now().strftime("%T%.3f");
        let text = text.trim_end().replace('\n', "\n    ");
        self.0.lock().expect("no panic").push_str(&format!("{time} {text}\n"));
    }

    /// Writes the file `journal`. Returns the steps and the last entries.
    pub(crate) fn save_in(&self, folder: &Path) -> String {
        let journal = self.0.lock().expect("no panic");
        fs::write(folder.join("journal"), &*journal).expect("the folder is ours");

        let mut lines: Vec<&str> = journal.lines().collect();
        let tail = lines.split_off(lines.len().saturating_sub(JOURNAL_TAIL));
        lines.retain(|line| line.contains(" == "));
        lines.extend(tail);
        lines.join("\n")
    }
}
