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

mod scenario;
mod child;
mod members;
mod network;
mod disk;
mod scheduler;
mod syscalls;
#[cfg(feature = "seeded-bugs")]
mod bugs;
mod scripted;

use tests::jepsen::run::Options;

use child::{child_seed, spawn};

/// In a child: simulates the scenario of its seed, and returns true.
fn is_child(scenario: impl FnOnce(u64) -> Options) -> bool {
    let Some(seed) = child_seed() else { return false };
    let findings = scenario::simulate(&scenario(seed));
    std::fs::write("findings", findings.join("\n")).unwrap();
    true
}

#[test]
fn seeds_keep_every_guarantee() {
    if is_child(scenario::draw) {
        return;
    }
    child::run_seeds(child::wanted_seeds(0..20), "-p tests --test simulation");
}

/// Every switch of threads, every call with its times, and every log line, under all faults.
#[test]
fn a_seed_repeats_its_trace() {
    let faults = clap::ValueEnum::value_variants().to_vec();
    if is_child(|seed| Options { members: 3, faults, overlap: true, ..scenario::draw(seed) }) {
        return;
    }
    child::assert_repeats(1, 2);
}
