//! `jepsen`: starts a cluster, breaks it in every way, and judges what its clients saw.

#![expect(clippy::print_stdout, reason = "the verdict is what the command is for")]

use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use clap::{Args, Parser, Subcommand, ValueEnum as _};
use tests::jepsen::check::{self, Verdict};
use tests::jepsen::history::History;
use tests::jepsen::orchestrator::run::{HALF_FAILURES, KINDS, Report, until_signal};
use tests::jepsen::orchestrator::{self, bugs::Bug, figures, soak, upgrade};
use tests::jepsen::plan::Kind;
use tests::jepsen::run::{self, Options};
use tests::jepsen::timeline;
use tests::jepsen::work::Workload;
use tests::tools;

/// The guarantees were kept.
const VALID: u8 = 0;
/// One was broken.
const BROKEN: u8 = 1;
/// There is no verdict.
const NO_VERDICT: u8 = 2;

/// Checks that a cluster loses and confuses nothing while members crash, freeze and lose each other
///
/// It starts a cluster of its own, in network namespaces that it makes and removes, and lets clients
/// ask while faults happen. Every call is written down; then the history is judged: strict
/// serializability, watches, leases, locks, and whether all members hold the same.
#[derive(Parser)]
#[command(name = "jepsen", after_help = EXAMPLES)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

const EXAMPLES: &str = "\
Examples (as root):
  tests/jepsen run                                        our store, three members, everything, 60 s
  tests/jepsen run --server /usr/bin/etcd                 any server that takes etcd's flags
  tests/jepsen run --workload register,append --fault kill,partition --time 300
  tests/jepsen run --seed 7 -- --snapshot-count=1000      the faults of seed 7; flags for the server
  tests/jepsen cluster --time 300                         three masters and two nodes of the orchestrator
  tests/jepsen cluster --long --time 3600                 also half failures, and evictions
  tests/jepsen cluster --no-faults --bug force-delete     see a checker catch a seeded bug
  tests/jepsen check /tmp/jepsen-7/history.jsonl          the verdict on a history, again

Exit code: 0 all guarantees were kept, 1 one was broken, 2 no verdict: it could not run, was interrupted,
or too little happened.";

#[derive(Subcommand)]
enum Command {
    /// Runs a cluster and judges it
    #[command(after_help = EXAMPLES)]
    Run(Run),
    /// Runs a whole cluster of the orchestrator and judges it: masters and nodes fail under
    /// roll-outs, evictions and writes
    #[command(after_help = EXAMPLES)]
    Cluster(Cluster),
    /// Upgrades three masters, a node and a hub one by one under load: no request may fail, and no
    /// pod restart
    Upgrade {
        /// The `orchestrator` of an earlier release
        old: PathBuf,
        /// Upgrade the hub before its member, not after
        #[arg(long)]
        hub_first: bool,
        /// Seconds to stay in each mix of versions
        #[arg(long, default_value_t = 15)]
        dwell: u64,
    },
    /// Lets pods and Services come and go: memory, descriptors, disk and kernel objects must stay flat
    Soak {
        /// Seconds; the first third is the warm-up
        #[arg(long, default_value_t = 3600)]
        time: u64,
        /// More flags for `orchestrator up`
        #[arg(last = true)]
        flags: Vec<String>,
    },
    /// Judges a history again
    Check {
        /// The history.jsonl of a run
        file: PathBuf,
    },
}

#[derive(Args)]
struct Run {
    /// The server: a program that takes etcd's flags. Ours by default
    #[arg(long, value_name = "PROGRAM")]
    server: Option<PathBuf>,
    /// Start nothing and use a cluster that runs, which must be empty: one http:// client URL for each
    /// member. Of the faults there are then leader, compact, defragment and snapshot
    #[arg(long, value_name = "URLS", value_delimiter = ',', value_parser = endpoint)]
    #[arg(conflicts_with_all = ["server", "members", "learner", "flags", "overlap"])]
    endpoints: Vec<String>,
    /// How many members
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=7))]
    members: u8,
    /// Add a learner to them, which must serve reads and watches. Leaves out replace and resize
    #[arg(long)]
    learner: bool,
    /// What clients do; all of it by default
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    workload: Vec<Workload>,
    /// What happens to the cluster. By default everything but power, stall, slow, full and resize, which
    /// need loop devices, and clock, which needs libfaketime and a server that uses the C library
    #[arg(long, value_name = "NAMES", value_delimiter = ',', conflicts_with = "no_faults")]
    fault: Vec<Kind>,
    /// Let network and clocks fail at the same time as processes and disks, not in turns
    #[arg(long)]
    overlap: bool,
    /// Leave the cluster alone
    #[arg(long)]
    no_faults: bool,
    /// Seconds for which clients ask
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u64).range(5..))]
    time: u64,
    /// Turns a second, of all clients together; most are one or two calls
    #[arg(long, default_value_t = 200)]
    rate: u32,
    /// Answers a second, below which there is no verdict; a fifth of the rate by default
    #[arg(long)]
    least_rate: Option<u64>,
    /// What the faults are drawn from; a new one each time by default
    #[arg(long)]
    seed: Option<u64>,
    /// Where history, logs and data go; a temporary folder that goes with a good verdict by default
    #[arg(long)]
    dir: Option<PathBuf>,
    /// More flags for the server
    #[arg(last = true)]
    flags: Vec<String>,
}

#[derive(Args)]
struct Cluster {
    /// How many masters
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=7))]
    masters: u8,
    /// How many further nodes
    #[arg(long, default_value_t = 2)]
    nodes: u8,
    /// What happens to masters and to nodes; by default kill, restart, pause, partition and power,
    /// which here kills a machine's pods too and loses no writes. The half failures are stall and
    /// full, which need loop devices, mtu, and clock, which needs libfaketime
    #[arg(long, value_name = "NAMES", value_delimiter = ',', value_parser = machine_fault)]
    fault: Vec<Kind>,
    /// Let every other fault last 40 s, so that pods are evicted, and add the half failures to the
    /// default faults
    #[arg(long, conflicts_with = "no_faults")]
    long: bool,
    /// Leave the machines alone
    #[arg(long, conflicts_with = "fault")]
    no_faults: bool,
    /// Seeded bugs, which the verdict must name
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    bug: Vec<Bug>,
    /// Seconds for which clients ask
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u64).range(5..))]
    time: u64,
    /// Seconds in which the cluster must converge after healing
    #[arg(long, default_value_t = 90)]
    settle: u64,
    /// Seconds between two roll-outs or evictions. Starting pods takes most of a run's CPU time.
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u64).range(1..=3600))]
    change_interval: u64,
    /// Writes a second, of all clients together
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u32).range(1..))]
    rate: u32,
    /// What the faults are drawn from; a new one each time by default
    #[arg(long)]
    seed: Option<u64>,
    /// Where history and logs go; a temporary folder that goes with a good verdict by default
    #[arg(long)]
    dir: Option<PathBuf>,
    /// More flags for `orchestrator up`
    #[arg(last = true)]
    flags: Vec<String>,
}

fn main() -> ExitCode {
    let code = match Cli::parse().command {
        Command::Run(args) => run(args),
        Command::Cluster(args) => cluster(args),
        Command::Upgrade { old, hub_first, dwell } => report(|stop| {
            let old = old.canonicalize().map_err(|error| format!("{}: {error}", old.display()))?;
            Ok(upgrade::run(&old, hub_first, Duration::from_secs(dwell), stop))
        }),
        Command::Soak { time, flags } => {
            report(|stop| soak::run(Duration::from_secs(time), &flags, stop))
        }
        Command::Check { file } if is_of_cluster(&file) => check_cluster(&file, &[]),
        Command::Check { file } => check(&file).map(|(code, _)| code),
    };
    code.unwrap_or_else(|error| {
        eprintln!("jepsen: {error}");
        NO_VERDICT
    })
    .into()
}

fn run(args: Run) -> Result<u8, String> {
    if args.endpoints.is_empty() {
        prerequisites()?;
    }
    let is_kept = args.dir.is_some();
    let options = options(args)?;
    let Options { seed, dir, members, server, .. } = &options;
    eprintln!("{members} × {}, seed {seed}, in {}", server.display(), dir.display());
    run::run(&options).map_err(|error| format!("{error} (what there is: {})", dir.display()))?;
    let (code, page) = check(&run::history_in(dir))?;
    if code == VALID && !is_kept {
        // What stays in a temporary folder is the system's to remove.
        let _ = std::fs::remove_dir_all(dir);
        return Ok(code);
    }
    let timeline = dir.join("timeline.html");
    std::fs::write(&timeline, page).map_err(|error| format!("{}: {error}", timeline.display()))?;
    println!("history, logs and data: {}\ntime line: {}", dir.display(), timeline.display());
    Ok(code)
}

fn cluster(args: Cluster) -> Result<u8, String> {
    prerequisites()?;
    let (seed, is_kept) = (seed(args.seed), args.dir.is_some());
    let mut faults = if args.no_faults { Vec::new() } else { KINDS.to_vec() };
    if args.long {
        faults.extend(HALF_FAILURES);
    }
    let options = orchestrator::run::Options {
        masters: args.masters.into(),
        nodes: args.nodes.into(),
        flags: args.flags,
        faults: all_unless_named(args.fault, &faults),
        long: args.long,
        bugs: args.bug,
        time: Duration::from_secs(args.time),
        settle: Duration::from_secs(args.settle),
        change_interval: Duration::from_secs(args.change_interval),
        rate: args.rate,
        seed,
        dir: folder(args.dir, seed)?,
    };
    let dir = options.dir.display();
    eprintln!("{} masters and {} nodes, seed {seed}, in {dir}", args.masters, args.nodes);
    orchestrator::run::run(&options).map_err(|error| format!("{error} (what there is: {dir})"))?;
    let code = check_cluster(&run::history_in(&options.dir), &options.bugs)?;
    if code == VALID && !is_kept {
        let _ = std::fs::remove_dir_all(&options.dir);
    } else {
        println!("history and logs: {dir}");
    }
    Ok(code)
}

/// Prints the report of `run`, and returns the exit code.
fn report(run: impl FnOnce(&AtomicBool) -> Result<Report, String>) -> Result<u8, String> {
    prerequisites()?;
    let Report { figures, problems } = until_signal(run)?;
    problems.iter().for_each(|problem| println!("BROKEN: {problem}"));
    let (code, words) = if problems.is_empty() { (VALID, "valid") } else { (BROKEN, "broken") };
    println!("{}\n{words}", figures.join("\n"));
    Ok(code)
}

fn machine_fault(name: &str) -> Result<Kind, &'static str> {
    let kind = KINDS.into_iter().chain(HALF_FAILURES).find(|kind| kind.name() == name);
    kind.ok_or("not one of kill, restart, pause, partition, power, stall, full, mtu, clock")
}

fn is_of_cluster(history: &Path) -> bool {
    let mut start = [0; 10];
    let read = std::fs::File::open(history).and_then(|mut file| file.read_exact(&mut start));
    read.is_ok() && start == *br#"{"cluster""#
}

fn check_cluster(file: &Path, bugs: &[Bug]) -> Result<u8, String> {
    let mut history = orchestrator::history::History::read(file)?;
    bugs.iter().for_each(|bug| bug.doctor(&mut history));
    println!("{}", figures::report(&history).join("\n"));
    let written = history.appends.iter().filter(|append| append.written.is_some()).count();
    let (events, processes) = (history.events.len(), history.processes.len());
    let faults = history.faults.len();
    let volume =
        format!("{written} writes, {events} events, {processes} processes, {faults} faults");
    Ok(announce(&orchestrator::check::all(&history), &volume))
}

fn seed(given: Option<u64>) -> u64 {
    given.unwrap_or_else(|| rand::random_range(0..1_000_000))
}

/// Makes the folder of a run.
fn folder(given: Option<PathBuf>, seed: u64) -> Result<PathBuf, String> {
    let name = format!("jepsen-{seed}-{}", std::process::id());
    let dir = given.unwrap_or_else(|| std::env::temp_dir().join(name));
    std::fs::create_dir_all(&dir)
        .and_then(|()| dir.canonicalize())
        .map_err(|error| format!("{}: {error}", dir.display()))
}

fn endpoint(url: &str) -> Result<String, &'static str> {
    match url.parse::<http::Uri>() {
        Ok(uri) if uri.scheme_str() == Some("http") => Ok(url.to_owned()),
        _ => Err("not like http://127.0.0.1:2379"),
    }
}

fn prerequisites() -> Result<(), String> {
    if !nix::unistd::geteuid().is_root() {
        return Err("needs root, for the network that it makes".to_owned());
    }
    for (tool, package) in [
        ("ip", "iproute2"),
        ("nft", "nftables"),
        ("nsenter", "util-linux"),
        ("setpriv", "util-linux"),
    ] {
        let found = std::env::var_os("PATH").is_some_and(|path| {
            std::env::split_paths(&path).any(|folder| folder.join(tool).exists())
        });
        if !found {
            return Err(format!("{tool} is missing (apt-get install {package})"));
        }
    }
    Ok(())
}

fn options(args: Run) -> Result<Options, String> {
    let seed = seed(args.seed);
    let is_own = args.endpoints.is_empty();
    let is_possible = |kind: &Kind| is_own || kind.is_chore();
    if let Some(kind) = args.fault.iter().find(|kind| !is_possible(kind)) {
        return Err(format!(
            "--fault {} needs members that are started here, not --endpoints",
            kind.name()
        ));
    }
    let server = if is_own {
        let server = args.server.unwrap_or_else(|| tools::ours("store"));
        server.canonicalize().map_err(|error| format!("{}: {error}", server.display()))?
    } else {
        args.endpoints.join(",").into()
    };
    let dir = folder(args.dir, seed)?;
    let simple = Kind::value_variants().iter().copied().filter(|kind| kind.is_simple());
    let simple: Vec<Kind> = simple.filter(|kind| !args.no_faults && is_possible(kind)).collect();
    Ok(Options {
        server,
        flags: args.flags,
        members: match is_own {
            true => usize::from(args.members) + usize::from(args.learner),
            false => args.endpoints.len(),
        },
        learner: args.learner,
        endpoints: args.endpoints,
        overlap: args.overlap,
        workloads: all_unless_named(args.workload, Workload::value_variants()),
        faults: all_unless_named(args.fault, &simple),
        time: Duration::from_secs(args.time),
        rate: args.rate,
        least_rate: args.least_rate.unwrap_or_else(|| u64::from(args.rate) / 5),
        seed,
        dir,
    })
}

fn all_unless_named<T: Copy>(named: Vec<T>, all: &[T]) -> Vec<T> {
    if named.is_empty() { all.to_vec() } else { named }
}

/// Judges a history and tells the verdict; also makes its page.
fn check(file: &Path) -> Result<(u8, String), String> {
    let history = History::read(file)?;
    let verdict = check::all(&history);
    let calls = history.calls.len();
    let unknown = history.calls.iter().filter(|call| !call.outcome.is_known()).count();
    let (watches, faults) = (history.watches.len(), history.faults.len());
    let volume =
        format!("{calls} calls ({unknown} unanswered), {watches} watches, {faults} faults");
    Ok((announce(&verdict, &volume), timeline::page(&history, &verdict)))
}

/// Prints a verdict with the `volume` of what was judged, and returns the exit code.
fn announce(Verdict { violations, inconclusive }: &Verdict, volume: &str) -> u8 {
    for violation in violations {
        let seconds = Duration::from_nanos(violation.at).as_secs_f64();
        println!("BROKEN at {seconds:.3} s: {}\n  {}", violation.guarantee, violation.what);
    }
    inconclusive.iter().for_each(|reason| println!("no verdict: {reason}"));
    let (code, words) = match (&violations[..], &inconclusive[..]) {
        ([], []) => (VALID, "valid: every guarantee was kept"),
        ([], _) => (NO_VERDICT, "no verdict"),
        _ => (BROKEN, "a guarantee was broken"),
    };
    println!("{volume}\n{words}");
    code
}
