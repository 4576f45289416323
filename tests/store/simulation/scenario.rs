//! One simulation, in the working directory of a process that does nothing else.

use std::sync::Arc;
use std::time::Duration;

use clap::ValueEnum;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use tests::jepsen::history::History;
use tests::jepsen::plan::Kind;
use tests::jepsen::run::{self, Options};
use tests::jepsen::{check, timeline};

pub(crate) use crate::child::on_scheduler;
use crate::members::Members;

/// What a seed stands for. Each takes a part of the faults and workloads only, and so has more of those.
pub(crate) fn draw(seed: u64) -> Options {
    fn some<T: ValueEnum>(random: &mut StdRng, least: usize) -> Vec<T> {
        let many = random.random_range(least..=T::value_variants().len());
        T::value_variants().sample(random, many).cloned().collect()
    }
    let random = &mut StdRng::seed_from_u64(seed);
    // Late answers matter in a cluster that is well otherwise, and other faults seldom leave it so.
    let only_delays = seed % 7 == 2;
    let learner = seed % 4 == 3;
    Options {
        server: "simulation".into(),
        flags: Vec::new(),
        endpoints: Vec::new(),
        members: [3, 1, 3, 5, 2, 3, 4, 3, 5, 3][(seed % 10) as usize] + usize::from(learner),
        learner,
        workloads: some(random, 3),
        faults: if only_delays { vec![Kind::Delay] } else { some(random, 4) },
        overlap: random.random_bool(0.7),
        time: Duration::from_secs(25),
        rate: 20,
        // A cluster may be down for most of so short a time; it must work afterwards.
        least_rate: 0,
        seed,
        dir: ".".into(),
    }
}

/// The member whose bits are flipped, if there is one. It must never be left alone.
fn rotting_member(options: &Options) -> Option<usize> {
    let has_peers = options.members > 2 && !options.faults.contains(&Kind::Resize);
    let nth = usize::try_from(options.seed / 2).unwrap() % options.members;
    (has_peers && options.seed % 2 == 1).then_some(nth + 1)
}

/// Runs it and says what was wrong, a line for each thing.
pub(crate) fn simulate(options: &Options) -> Vec<String> {
    let is_wide = options.seed % 13 == 12;
    let (outcome, schedule) = on_scheduler(options.seed, options.members, async || {
        let members = Members::start(options.members, is_wide);
        if options.seed % 3 == 1 {
            members.slow_reads(Duration::from_millis(2));
        }
        let members = Arc::new(members);
        let rot = async {
            if let Some(member) = rotting_member(options) {
                members.rot(member, options.time * 2 / 3).await;
            }
        };
        tokio::join!(run::run_on(options, members.clone()), rot).0
    });
    std::fs::write("schedule", format!("{schedule:016x}\n")).unwrap();
    let history = History::read(&run::history_in(&options.dir)).unwrap();
    let verdict = check::all(&history);
    std::fs::write("timeline.html", timeline::page(&history, &verdict)).unwrap();
    let violations = verdict.violations.iter().map(|one| {
        format!("{:.3?}: {}: {}", Duration::from_nanos(one.at), one.guarantee, one.what)
    });
    outcome.err().into_iter().chain(violations).chain(verdict.inconclusive).collect()
}
