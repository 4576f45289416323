//! The process of one simulation.
//!
//! Libraries keep counters for a whole process, so each simulation gets a new one: a test starts its
//! program again, with its own name and a seed.

use std::fs::File;
use std::ops::Range;
use std::process::Command;
use std::sync::Mutex;
use std::{fmt, thread};

use nix::sched::{CpuSet, sched_getaffinity, sched_setaffinity};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::unistd::Pid;
use tempfile::TempDir;
use tracing_subscriber::filter::{Targets, filter_fn};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::prelude::*;
use tracing_subscriber::registry::LookupSpan;

use crate::scheduler;

/// Processor time after which a simulation is ended: a loop may never call the scheduler.
const CPU_SECONDS_MAX: u64 = 200;

/// The variable by which a child is told its seed.
const CHILD: &str = "SIMULATION_CHILD";

/// A simulation that has ended.
pub(crate) struct Simulated {
    pub(crate) dir: TempDir,
    /// What was wrong.
    pub(crate) findings: Vec<String>,
}

/// Runs the calling test in a child, which leaves what was wrong in the file `findings`.
pub(crate) fn spawn(seed: u64) -> Simulated {
    let dir = TempDir::with_prefix(format!("simulation-{seed}-")).unwrap();
    let mut child = Command::new(std::env::current_exe().unwrap());
    child.args([
        "--exact",
        "--include-ignored",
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
pub(crate) fn child_seed() -> Option<u64> {
    Some(std::env::var(CHILD).ok()?.parse().unwrap())
}

/// Those that `SIMULATION_SEEDS` names, if it is set.
pub(crate) fn wanted_seeds(default: Range<u64>) -> Range<u64> {
    let Ok(seeds) = std::env::var("SIMULATION_SEEDS") else { return default };
    let number = |text: &str| text.parse::<u64>().expect("SIMULATION_SEEDS is like 7 or 100..200");
    match seeds.split_once("..") {
        Some((first, end)) => number(first)..number(end),
        None => number(&seeds)..number(&seeds) + 1,
    }
}

/// Runs the calling test for each seed, on all cores. `target` selects this program for cargo.
pub(crate) fn run_seeds(wanted: Range<u64>, target: &str) {
    let (seeds, failed) = (Mutex::new(wanted.clone()), Mutex::new(Vec::new()));
    let work = |core| {
        pin(core);
        for seed in std::iter::from_fn(|| seeds.lock().unwrap().next()) {
            let Simulated { dir, findings } = spawn(seed);
            if let Ok(summary) = std::fs::read_to_string(dir.path().join("summary")) {
                eprintln!("seed {seed}: {summary}");
            }
            if !findings.is_empty() || wanted.clone().count() == 1 {
                let first = findings[..findings.len().min(3)].join("\n  ");
                eprintln!("seed {seed}: log and history in {}\n  {first}", dir.keep().display());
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
        panic!("{failed:?} fail; again: SIMULATION_SEEDS={seed} cargo test {target} seeds");
    }
}

/// Requires that two runs of the calling test with one seed are the same, and unlike a third.
pub(crate) fn assert_repeats(seed: u64, other: u64) {
    let runs = [seed, seed, other].map(spawn);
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
    thread::scope(|scope| scope.spawn(simulated).join().unwrap())
}

/// Keeps this thread, and all that it starts, on one core.
fn pin(core: usize) {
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
