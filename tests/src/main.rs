//! `load`: measurements by command. Each prints figures and ratios; none asserts.
//!
//! ```sh
//! cargo build --release --workspace --no-default-features --bins
//! target/release/load all --rounds 3 --seconds 5      # the table of store/docs/performance.md
//! target/release/load api                             # orchestrator/docs/evidence/performance.md
//! target/release/load run put --endpoint http://127.0.0.1:2379 --clients 64 --connections 8
//! ```

#![expect(clippy::print_stdout, reason = "printing is what a measurement is for")]

mod api_load;

use std::net::SocketAddr;
use std::num::NonZeroU64;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::{Parser, Subcommand, ValueEnum};
use tests::load;
use tests::load::Contest;
use tests::load::client::Client;
use tests::load::contest::{Route, Servers};
use tests::load::disturb::Disturbance;
use tests::load::endpoint::{Endpoint, TlsFiles};
use tests::load::job::{Job, Kind, Method, Outage, Setting, Target};
use tests::load::meter::Subject;
use tests::load::table;
use tests::load::work::KvRequest;

/// The client and the limit are part of what is measured.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Puts load on servers that speak the API of etcd or of Kubernetes, and compares them
///
/// Servers that `load` starts itself run on one disk and take turns: while one is measured the
/// others are stopped by signal. CPU is that of the server, in user space and kernel, for each
/// request (or row, or event), memory that of its process; bytes written are those of the whole
/// disk. The client is a light one on one thread, since it shares the machine with the server.
/// A job that writes ends with a checkpoint on each member of ours that `load` has started, and is
/// charged its time, CPU and bytes. Switches are the context switches of the server's threads,
/// flushes those of the whole disk.
#[derive(Parser)]
#[command(name = "load")]
struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Every job on ours, etcd and the limit alternately; prints Markdown
    All(All),
    /// One job, on any endpoint or on servers of its own
    Run(Box<Run>),
    /// A large database: a snapshot to a new member, compaction, defragmentation; an empty member
    Large(Large),
    /// Sustained puts of random values at scattered keys, with compaction, for each size of database
    Scatter(Scatter),
    /// Names of the jobs that `all` runs
    List,
    /// Puts at 1, 64 and 512 clients on empty stores: ours and etcd alternately
    Puts {
        /// Alternations per number of clients
        #[arg(long, default_value_t = 3)]
        rounds: usize,
        /// Seconds of each run
        #[arg(long, default_value_t = 5)]
        seconds: u64,
        /// Different keys
        #[arg(long, default_value_t = 100_000)]
        keys: u64,
    },
    /// The limit: a gRPC echo server with one group fsync, until killed
    Limit {
        /// Where to listen
        #[arg(long, default_value = "127.0.0.1:2379")]
        listen: SocketAddr,
        /// Where its log file goes
        #[arg(long)]
        dir: PathBuf,
        /// Bytes of each value in the rows that it answers
        #[arg(long, default_value_t = 256)]
        value_size: usize,
        /// A running follower; once for each. A put is answered when a quorum has synced it
        #[arg(long = "follower", value_name = "ADDRESS")]
        followers: Vec<SocketAddr>,
        /// Be a follower: only receive, sync and acknowledge a leader's batches
        #[arg(long, conflicts_with_all = ["followers", "value_size"])]
        follow: bool,
    },
    /// The Kubernetes API: ours and kube-apiserver on etcd alternately; prints Markdown
    Api(api_load::Args),
    /// The limit of an API server: constant responses over TLS and HTTP/2, until killed
    ApiLimit(load::api_limit::Flags),
    /// `orchestrator up` to Ready, apply to Running, idle memory and CPU (needs root)
    Cluster {
        /// A Deployment of three replicas and its Service
        #[arg(long, default_value = "orchestrator/examples/hello.yaml")]
        manifest: PathBuf,
    },
}

#[derive(clap::Args)]
struct Comparison {
    /// Runs of each job on each server; medians are printed
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// Seconds of each run
    #[arg(long, default_value_t = 5)]
    seconds: u64,
    /// Keys, filled first where servers are started here
    #[arg(long, default_value_t = 1_000_000)]
    keys: u64,
    /// Bytes of each value
    #[arg(long, default_value_t = 256)]
    value_size: usize,
    /// Who sends the requests; with several, each runs the jobs that it can
    #[arg(long, value_delimiter = ',', default_value = "light")]
    client: Vec<Client>,
    #[command(flatten)]
    servers: Servers,
    /// The `store` of an earlier release, which is compared too
    #[arg(long, value_name = "STORE_BINARY")]
    baseline: Option<PathBuf>,
    /// Start each round on new servers, so that `fill` and `sustained` are repeated too
    #[arg(long)]
    fresh: bool,
    /// A folder on the disk to use; a temporary one by default. With `--endpoint`, one on the disk
    /// whose writes are counted
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
}

#[derive(clap::Args)]
struct Large {
    /// Runs on each server; medians are printed
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// Size of the database: 250 keys of 2 KiB for each, all written twice
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u64).range(1..=3000))]
    megabytes: u64,
    #[command(flatten)]
    servers: Servers,
    /// The `store` of an earlier release, which is compared too
    #[arg(long, value_name = "STORE_BINARY")]
    baseline: Option<PathBuf>,
    /// A folder on the disk to use; a temporary one by default
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
}

#[derive(clap::Args)]
struct Scatter {
    /// Runs on each server; medians are printed
    #[arg(long, default_value_t = 1)]
    rounds: usize,
    /// Length of the load; a compaction begins every 20 s
    #[arg(long, default_value_t = 30)]
    seconds: u64,
    /// Keys of each database
    #[arg(long, value_delimiter = ',', default_value = "200000,2000000,10000000")]
    keys: Vec<NonZeroU64>,
    /// Bytes of each value
    #[arg(long, default_value_t = 256)]
    value_size: usize,
    #[command(flatten)]
    servers: Servers,
    /// The `store` of an earlier release, which is compared too
    #[arg(long, value_name = "STORE_BINARY")]
    baseline: Option<PathBuf>,
    /// A folder on the disk to use; a temporary one by default
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
}

#[derive(clap::Args)]
struct All {
    #[command(flatten)]
    comparison: Comparison,
    /// Only jobs whose name holds this; may be given several times. The key space is always filled
    #[arg(long, value_name = "TEXT")]
    only: Vec<String>,
}

#[derive(Clone, Copy, ValueEnum)]
enum What {
    /// Write the key space, a hundred keys to a transaction
    Fill,
    /// Write four times as many keys beside them: the longest wait under a load that lasts
    Sustained,
    /// Puts at random keys
    Put,
    /// Transactions of one compare and one put
    Txn,
    /// Linearizable reads of one key
    Get,
    /// Reads of one key from the member's own state
    GetSerializable,
    /// Ranges of `--rows` anywhere; with `--hot`, always the same ten
    Range,
    /// `--rows` of all that follow, as lists are read page by page
    Page,
    /// `--rows` as a stream of chunks
    RangeStream,
    /// Deletes of keys that exist, filled before
    Delete,
    /// Four gets to a put
    Mixed,
    /// `--watchers` that all get `--puts` events, which go to `--watch-keys`
    Watch,
    /// From a put to its event, one after the other
    WatchLatency,
    /// New leases
    LeaseGrant,
    /// A lease for each client, refreshed in a loop
    LeaseKeepalive,
    /// Lists in pages, guarded updates and watches at once
    Kubernetes,
    /// Puts around nothing, to see what the server's own work does to them
    Pause,
    /// Puts around a snapshot
    PauseSnapshot,
    /// Puts around a physical compaction of all history
    PauseCompaction,
    /// Puts around a defragmentation
    PauseDefragment,
    /// From kill -9 after rest to the first answer; on servers of its own only
    Boot,
    /// From kill -9 under puts to the first answer; on servers of its own only
    BootLoaded,
    /// Puts while a follower is down and while it catches up; needs `--members`
    FollowerDown,
    /// From kill -9 of the leader to the next put, `--times` times; needs `--members`
    Failover,
    /// From MoveLeader to the new leader's first put, `--times` times; needs `--members`
    Transfer,
}

#[derive(clap::Args)]
struct Run {
    /// The job
    what: What,
    /// Whom to drive, several members with commas; without it, servers are started and compared
    #[arg(long, value_name = "URL")]
    endpoint: Option<String>,
    #[command(flatten)]
    tls: TlsFiles,
    /// The server's process, for its CPU and memory; once for each member
    #[arg(long, requires = "endpoint")]
    pid: Vec<i32>,
    /// Requests in flight; of an open loop, the most
    #[arg(long, default_value_t = 64)]
    clients: usize,
    /// Connections they share
    #[arg(long, default_value_t = 8)]
    connections: usize,
    /// An open loop: requests per second, due whether or not earlier ones are answered
    #[arg(long)]
    rate: Option<u64>,
    /// Which members are asked, of servers that are started here
    #[arg(long, default_value = "leader", conflicts_with = "endpoint")]
    route: Route,
    /// Changes of leader
    #[arg(long, default_value_t = 50)]
    times: u32,
    /// Rows of a range, page or stream
    #[arg(long, default_value_t = 1000)]
    rows: u64,
    /// Ranges among the same ten only
    #[arg(long)]
    hot: bool,
    /// Watchers, each with a call of its own
    #[arg(long, default_value_t = 100)]
    watchers: usize,
    /// Puts that all watchers see
    #[arg(long, default_value_t = 10_000)]
    puts: u64,
    /// Different keys that those puts go to
    #[arg(long, default_value_t = 1)]
    watch_keys: u64,
    #[command(flatten)]
    comparison: Comparison,
}

fn main() -> ExitCode {
    match Args::parse().command {
        Command::All(all) => {
            let wanted = |job: &Job| {
                let named = all.only.iter().any(|text| job.name.contains(text.as_str()));
                all.only.is_empty() || named || job.kind == Kind::Fill
            };
            let jobs = match all.comparison.servers.members {
                1 => load::list::all(),
                _ => load::list::replicated(),
            };
            let jobs: Vec<Job> = jobs.into_iter().filter(wanted).collect();
            compare(&jobs, &all.comparison);
        }
        Command::Run(run) => return one(&run),
        Command::Large(args) => return done(large(args)),
        Command::Scatter(args) => scatter(args),
        Command::List => load::list::all().iter().for_each(|job| println!("{}", job.name)),
        Command::Puts { rounds, seconds, keys } => {
            tests::measure::compare_puts(rounds, Duration::from_secs(seconds), keys);
        }
        Command::Limit { listen, dir, follow: true, .. } => {
            return done(load::limit::follow(listen, &dir));
        }
        Command::Limit { listen, dir, value_size, followers, follow: false } => {
            return done(load::limit::serve(listen, &dir, value_size, &followers));
        }
        Command::Api(args) => {
            return done(load::job::block_on(api_load::compare(args, &machine())));
        }
        Command::ApiLimit(flags) => {
            return done(load::job::block_on(load::api_limit::serve(flags)));
        }
        Command::Cluster { manifest } => tests::measure::cluster(&manifest),
    }
    ExitCode::SUCCESS
}

fn done(outcome: Result<(), impl std::fmt::Display>) -> ExitCode {
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("load: {error}");
            ExitCode::FAILURE
        }
    }
}

impl Comparison {
    /// The clients that run a job. The keys are filled once, whoever reads them.
    fn clients(&self, job: &Job) -> Vec<Client> {
        match job.kind {
            Kind::Fill => vec![Client::Light],
            _ => self.client.iter().copied().filter(|client| client.suits(job)).collect(),
        }
    }

    fn setting(&self) -> Setting {
        Setting {
            keys: self.keys,
            value_size: self.value_size,
            time: Duration::from_secs(self.seconds),
        }
    }
}

fn compare(jobs: &[Job], comparison: &Comparison) {
    let temporary = tempfile::tempdir().expect("a temporary folder can be made");
    let dir = comparison.dir.as_deref().unwrap_or_else(|| temporary.path());
    let Comparison { rounds, seconds, keys, value_size, ref servers, .. } = *comparison;
    let runs = jobs.iter().flat_map(|job| std::iter::repeat(job).zip(comparison.clients(job)));
    let runs: Vec<_> = runs.collect();
    let (baseline, setting) = (comparison.baseline.as_deref(), comparison.setting());
    let contest = Contest { servers, baseline, rounds, setting, dir };
    let mut table = table::Table::default();
    if comparison.fresh {
        for _ in 0..rounds {
            let own = tempfile::tempdir_in(dir).expect("a temporary folder can be made");
            Contest { rounds: 1, dir: own.path(), ..contest }.run(&runs, &mut table);
        }
    } else {
        contest.run(&runs, &mut table);
    }
    println!(
        "{}, client on the same; medians of {rounds} alternating runs of {seconds} s; \
         {keys} keys × {value_size} B filled first.\n",
        machine()
    );
    println!("{}\n{}", table.figures(), table.ratios());
}

fn large(args: Large) -> Result<(), &'static str> {
    let Large { rounds, megabytes, servers, baseline, dir } = args;
    if servers.members != 1 {
        return Err("`large` starts with one member");
    }
    let setting = Setting { keys: megabytes * 250, value_size: 2048, time: Duration::ZERO };
    let (baseline, dir) = (baseline.as_deref(), &dir.unwrap_or_else(std::env::temp_dir));
    let table = load::large::compare(Contest { servers: &servers, baseline, rounds, setting, dir });
    println!("{}; medians of {rounds} alternating runs on {megabytes} MB.\n", machine());
    println!("{}\n{}", table.figures(), table.ratios());
    Ok(())
}

fn scatter(args: Scatter) {
    let Scatter { rounds, seconds, keys, value_size, servers, baseline, dir } = args;
    let (baseline, dir) = (baseline.as_deref(), &dir.unwrap_or_else(std::env::temp_dir));
    let mut table = table::Table::default();
    for keys in keys {
        let setting = Setting { keys: keys.get(), value_size, time: Duration::from_secs(seconds) };
        let contest = Contest { servers: &servers, baseline, rounds, setting, dir };
        load::scatter::compare(contest, &mut table);
    }
    println!("{}; medians of {rounds} alternating runs of {seconds} s.\n", machine());
    println!("{}\n{}", table.figures(), table.ratios());
}

/// The processor and the kernel, as far as the system tells.
fn machine() -> String {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let read = |path: &Path| std::fs::read_to_string(path).unwrap_or_default();
    let cpus = read(Path::new("/proc/cpuinfo"));
    let model = cpus.lines().find_map(|line| line.strip_prefix("model name")).unwrap_or_default();
    let release = read(Path::new("/proc/sys/kernel/osrelease"));
    format!(
        "{cores} cores ({}, Linux {})",
        model.trim_start_matches(['\t', ' ', ':']),
        release.trim()
    )
}

fn one(run: &Run) -> ExitCode {
    let job = Job {
        name: run.what.to_possible_value().expect("none is skipped").get_name().to_owned(),
        kind: kind(run),
        clients: run.clients.max(1),
        connections: run.connections.max(1),
        rate: run.rate,
        route: run.route,
    };
    let clients = run.comparison.clients(&job);
    if clients.is_empty() {
        return done(Err("the Go client runs closed loops of puts and gets only"));
    }
    let Some(url) = &run.endpoint else {
        let mut jobs = Vec::new();
        if job.kind != Kind::Fill {
            jobs.push(load::list::fill());
        }
        jobs.push(job);
        compare(&jobs, &run.comparison);
        return ExitCode::SUCCESS;
    };
    let endpoint = match Endpoint::new(url, &run.tls) {
        Ok(endpoint) => endpoint,
        Err(failure) => return done(Err(failure)),
    };
    let pids = run.pid.iter().copied().map(nix::unistd::Pid::from_raw).collect();
    let subject = Subject { pids, dir: run.comparison.dir.clone() };
    let target = Target { endpoint, subject };
    let (mut text, setting) = (table::HEAD.to_owned(), run.comparison.setting());
    for client in clients {
        let method = Method { client, ..Method::default() };
        let rows = match load::job::block_on(load::job::run_with(&job, &target, setting, &method)) {
            Ok(rows) => rows,
            Err(failure) => return done(Err(failure)),
        };
        for (suffix, figures) in rows {
            text += &table::line(&client.row(&job, suffix), url, Ok(&figures));
            text.push('\n');
        }
    }
    print!("{text}");
    ExitCode::SUCCESS
}

fn kind(run: &Run) -> Kind {
    let rows = run.rows.max(1);
    match run.what {
        What::Fill => Kind::Fill,
        What::Sustained => Kind::Sustained,
        What::Put => Kind::Keys(KvRequest::Put),
        What::Txn => Kind::Keys(KvRequest::Txn),
        What::Get => Kind::Keys(KvRequest::Get { serializable: false }),
        What::GetSerializable => Kind::Keys(KvRequest::Get { serializable: true }),
        What::Range => Kind::Keys(KvRequest::Range { rows, hot: run.hot }),
        What::Page => Kind::Keys(KvRequest::Page { rows }),
        What::RangeStream => Kind::Keys(KvRequest::RangeStream { rows }),
        What::Delete => Kind::Keys(KvRequest::Delete),
        What::Mixed => Kind::Keys(KvRequest::Mixed),
        What::Watch => {
            Kind::Fan { watchers: run.watchers.max(1), puts: run.puts, keys: run.watch_keys.max(1) }
        }
        What::WatchLatency => Kind::WatchLatency,
        What::LeaseGrant => Kind::Grant,
        What::LeaseKeepalive => Kind::KeepAlive,
        What::Kubernetes => Kind::Kubernetes,
        What::Pause => Kind::Disturb(Disturbance::None),
        What::PauseSnapshot => Kind::Disturb(Disturbance::Snapshot),
        What::PauseCompaction => Kind::Disturb(Disturbance::Compaction),
        What::PauseDefragment => Kind::Disturb(Disturbance::Defragment),
        What::Boot => Kind::Outage(Outage::Boot { loaded: false }),
        What::BootLoaded => Kind::Outage(Outage::Boot { loaded: true }),
        What::FollowerDown => Kind::Outage(Outage::Follower),
        What::Failover => Kind::Outage(Outage::Failover { times: run.times }),
        What::Transfer => Kind::Outage(Outage::Transfer { times: run.times }),
    }
}
