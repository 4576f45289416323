//! Deterministic simulation of the control plane, in the store's simulator.
//!
//! ```text
//!  seed ─▶ plan ─▶ run ─▶ nemesis          workloads: jepsen's clients ─▶ history ─▶ its checkers
//!                                                │ HTTPS                     ▲
//!   master: API server, scheduler, controllers ◀─┴── node: `simulate` ─▶ runtime
//!                 │ registry
//!                tap: crashes, stale caches, lost events
//!                 │
//!           store member ─ disks                  further checkers: spec, progress, volumes
//! ```

mod plan;
mod run;
mod cluster;
mod master;
mod tap;
mod node;
mod runtime;
mod workloads;
mod nemesis;
mod spec;
mod progress;
mod volumes;
mod seeded;

#[path = "../../../tests/store/simulation/child.rs"]
mod child;
#[path = "../../../tests/store/simulation/disk.rs"]
mod disk;
#[expect(dead_code, reason = "some of it is for the store alone")]
#[path = "../../../tests/store/simulation/members.rs"]
mod members;
#[path = "../../../tests/store/simulation/network.rs"]
mod network;
#[path = "../../../tests/store/simulation/scheduler.rs"]
mod scheduler;
#[path = "../../../tests/store/simulation/syscalls.rs"]
mod syscalls;

use plan::Plan;

const TARGET: &str = "-p orchestrator --test control_plane";

/// In a child: simulates the plan of its seed, and returns true.
fn is_child(plan: impl FnOnce(u64) -> Plan) -> bool {
    let Some(seed) = child::child_seed() else { return false };
    std::fs::write("findings", run::simulate(&plan(seed)).join("\n")).unwrap();
    true
}

#[test]
fn seeds_keep_every_guarantee_of_a_cluster() {
    if !is_child(Plan::draw) {
        child::run_seeds(child::wanted_seeds(0..10), TARGET);
    }
}

#[test]
#[ignore = "suite control-plane"]
fn a_longer_range_keeps_every_guarantee_of_a_cluster() {
    if !is_child(Plan::draw) {
        child::run_seeds(10..130, TARGET);
    }
}

/// Every switch of threads, every call with its times, and every log line.
#[test]
fn a_seed_of_a_cluster_repeats_its_trace() {
    if !is_child(Plan::draw) {
        child::wanted_seeds(0..1).for_each(|seed| child::assert_repeats(seed, seed + 1));
    }
}
