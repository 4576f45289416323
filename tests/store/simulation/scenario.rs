//! One simulation, in the working directory of a process that does nothing else.

use std::fmt;
use std::fs::File;
use std::sync::Arc;
use std::time::Duration;

use clap::ValueEnum;
use nix::sched::{CpuSet, sched_setaffinity};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::unistd::Pid;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use tests::jepsen::history::History;
use tests::jepsen::plan::Kind;
use tests::jepsen::run::{self, Options};
use tests::jepsen::{check, timeline};
use tracing_subscriber::filter::{Targets, filter_fn};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::prelude::*;
use tracing_subscriber::registry::LookupSpan;

use crate::members::Members;
use crate::scheduler;

/// Processor time after which a simulation is ended: a loop may never call the scheduler.
const CPU_SECONDS_MAX: u64 = 200;

/// What a seed stands for. Each takes a part of the faults and workloads only, and so has more of those.
pub(crate) fn draw(seed: u64) -> Options {
    fn some<T: ValueEnum>(random: &mut StdRng, least: usize) -> Vec<T> {
        let many = random.random_range(least..=T::value_variants().len());
        T::value_variants().sample(random, many).cloned().collect()
    }
    let random = &mut StdRng::seed_from_u64(seed);
    // Late answers matter in a cluster that is well otherwise, and other faults seldom leave it so.
    let only_delays = seed % 7 == 2;
    Options {
        server: "simulation".into(),
        flags: Vec::new(),
        endpoints: Vec::new(),
        members: [3, 1, 3, 5, 2, 3, 4, 3, 5, 3][(seed % 10) as usize],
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

/// Runs it and says what was wrong, a line for each thing.
pub(crate) fn simulate(options: &Options) -> Vec<String> {
    let is_wide = options.seed % 13 == 12;
    let (outcome, schedule) = on_scheduler(options.seed, options.members, async || {
        run::run_on(options, Arc::new(Members::start(options.members, is_wide))).await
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

/// Runs `main` in simulated time, as process 0 beside so many members. Returns the digest of the
/// schedule too.
pub(crate) fn on_scheduler<T: Send>(
    seed: u64,
    members: usize,
    main: impl AsyncFnOnce() -> T + Send,
) -> (T, u64) {
    prepare();
    let main = || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(main())
    };
    // On a new thread: this one has keys for its hash maps from the real system.
    let simulated = || scheduler::run(seed, members + 1, main);
    std::thread::scope(|scope| scope.spawn(simulated).join().unwrap())
}

/// Keeps this thread, and all that it starts, on one core.
pub(crate) fn pin(core: usize) {
    let mut cores = CpuSet::new();
    cores.set(core).unwrap();
    sched_setaffinity(Pid::from_raw(0), &cores).unwrap();
}

fn prepare() {
    // Members see one core on every machine, and threads take turns fastest there.
    pin(nix::sched::sched_getcpu().unwrap());
    // Killed members never close their files.
    let (_, files) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
    setrlimit(Resource::RLIMIT_NOFILE, files, files).unwrap();
    setrlimit(Resource::RLIMIT_CPU, CPU_SECONDS_MAX, CPU_SECONDS_MAX).unwrap();
    // Also a panic that a member would survive fails the run.
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        scheduler::outside(|| report(panic));
        std::process::abort();
    }));
    let wanted = std::env::var("SIMULATION_LOG");
    let wanted = wanted.unwrap_or_else(|_| format!("info,{}", store::raft::LOG_FILTER));
    let wanted: Targets = wanted.parse().expect("SIMULATION_LOG is like info,openraft=debug");
    let wanted =
        filter_fn(move |line| line.is_event() && wanted.would_enable(line.target(), line.level()));
    let lines = tracing_subscriber::fmt::layer().with_ansi(false).event_format(Line);
    let lines = lines.with_writer(File::create("log").unwrap());
    tracing_subscriber::registry().with(lines).with(wanted).init();
}

/// A line of the log that all processes share: true time, process, message.
struct Line;

impl<S, N> FormatEvent<S, N> for Line
where
    S: tracing::Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(
        &self,
        context: &FmtContext<'_, S, N>,
        mut line: Writer<'_>,
        event: &tracing::Event<'_>,
    ) -> fmt::Result {
        if !scheduler::is_simulated() {
            return Ok(());
        }
        let (seconds, process) = (scheduler::elapsed().as_secs_f64(), scheduler::process());
        write!(line, "{seconds:10.6} n{process} {} ", event.metadata().level())?;
        // Some values read the clock to show themselves, and more lines must not make it another run.
        scheduler::outside(|| context.format_fields(line.by_ref(), event))?;
        writeln!(line)
    }
}
