//! Deterministic simulation: a whole cluster and its clients in one process, as a function of a seed.
//!
//! The members are the product as it is, with its threads, runtimes and gRPC. Clients, nemesis and
//! checkers are those of `tests/jepsen`. What is replaced lies below both:
//!
//! ```text
//!  seed ─▶ scenario ─▶ jepsen's clients and nemesis ─▶ history ─▶ jepsen's checkers
//!                             │ network
//!                          members ─ disk
//!  ─────────────────────── syscalls ─────────────────────────────────────────────
//!  seed ─▶ scheduler: one thread at a time, simulated clocks, all random numbers
//! ```
//!
//! Libraries keep counters for a whole process, so each simulation gets a new one: a test starts this
//! program again, with its own name and a seed.

mod scenario;
mod members;
mod network;
mod disk;
mod scheduler;
mod syscalls;
#[cfg(feature = "seeded-bugs")]
mod bugs;
mod scripted;

use std::ops::Range;
use std::process::Command;
use std::sync::Mutex;
use std::thread;

use nix::sched::{CpuSet, sched_getaffinity};
use nix::unistd::Pid;
use tempfile::TempDir;
use tests::jepsen::run::Options;

/// The variable by which a child is told its seed.
const CHILD: &str = "SIMULATION_CHILD";

/// A simulation that has ended.
struct Simulated {
    dir: TempDir,
    /// What was wrong.
    findings: Vec<String>,
}

/// Runs the calling test in a child, where [`is_child`] takes over.
fn spawn(seed: u64) -> Simulated {
    let dir = TempDir::with_prefix(format!("simulation-{seed}-")).unwrap();
    let mut child = Command::new(std::env::current_exe().unwrap());
    child.args([
        "--exact",
        "--nocapture",
        thread::current().name().expect("a test names its thread"),
    ]);
    let output = child.env(CHILD, seed.to_string()).current_dir(&dir).output().unwrap();
    let findings = match std::fs::read_to_string(dir.path().join("findings")) {
        Ok(findings) => findings.lines().map(str::to_owned).collect(),
        Err(_) => vec![format!("{}\n{}", output.status, String::from_utf8_lossy(&output.stderr))],
    };
    Simulated { dir, findings }
}

/// In a child: its seed.
fn child_seed() -> Option<u64> {
    Some(std::env::var(CHILD).ok()?.parse().unwrap())
}

/// In a child: simulates the scenario of its seed, and returns true.
fn is_child(scenario: impl FnOnce(u64) -> Options) -> bool {
    let Some(seed) = child_seed() else { return false };
    let findings = scenario::simulate(&scenario(seed));
    std::fs::write("findings", findings.join("\n")).unwrap();
    true
}

fn wanted_seeds() -> Range<u64> {
    let Ok(seeds) = std::env::var("SIMULATION_SEEDS") else { return 0..20 };
    let number = |text: &str| text.parse::<u64>().expect("SIMULATION_SEEDS is like 7 or 100..200");
    match seeds.split_once("..") {
        Some((first, end)) => number(first)..number(end),
        None => number(&seeds)..number(&seeds) + 1,
    }
}

#[test]
fn seeds_keep_every_guarantee() {
    if is_child(scenario::draw) {
        return;
    }
    let (seeds, failed) = (Mutex::new(wanted_seeds()), Mutex::new(Vec::new()));
    let work = |core| {
        scenario::pin(core);
        for seed in std::iter::from_fn(|| seeds.lock().unwrap().next()) {
            let Simulated { dir, findings } = spawn(seed);
            if !findings.is_empty() || wanted_seeds().count() == 1 {
                let first = findings[..findings.len().min(3)].join("\n  ");
                eprintln!(
                    "seed {seed}: log, history and time line in {}\n  {first}",
                    dir.keep().display()
                );
            }
            failed.lock().unwrap().extend(findings.first().map(|_| seed));
        }
    };
    let cores = sched_getaffinity(Pid::from_raw(0)).unwrap();
    thread::scope(|scope| {
        for core in (0..CpuSet::count()).filter(|core| cores.is_set(*core) == Ok(true)) {
            let name = thread::current().name().unwrap().to_owned();
            thread::Builder::new().name(name).spawn_scoped(scope, move || work(core)).unwrap();
        }
    });
    let failed = failed.into_inner().unwrap();
    if let Some(seed) = failed.first() {
        panic!(
            "{failed:?} fail; again: SIMULATION_SEEDS={seed} cargo test -p tests --test simulation seeds"
        );
    }
}

/// Every switch of threads, every call with its times, and every log line, under all faults.
#[test]
fn a_seed_repeats_its_trace() {
    let faults = clap::ValueEnum::value_variants().to_vec();
    if is_child(|seed| Options { members: 3, faults, overlap: true, ..scenario::draw(seed) }) {
        return;
    }
    let runs = [1, 1, 2].map(spawn);
    for file in ["log", "history.jsonl", "schedule"] {
        let [first, again, other] = runs.each_ref().map(|run| {
            assert_eq!(run.findings, [""; 0]);
            std::fs::read_to_string(run.dir.path().join(file)).unwrap()
        });
        let difference = first.lines().zip(again.lines()).find(|(first, again)| first != again);
        assert!(first == again, "{file} differs: {difference:#?}");
        assert!(first != other, "{file} does not depend on the seed");
    }
}
