//! One run: start the machines and the workloads, let clients and faults loose, heal, and wait for
//! the cluster to converge.

use std::fs::File;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use nix::sched::{CloneFlags, setns};
use tokio::time::{Instant, sleep};

use super::api::{self, Client, LISTS, PODS};
use super::bugs::Bug;
use super::check::convergence;
use super::hardware::Target;
use super::history::{Final, Record, Recorder, Setup};
use super::nemesis::{self, Nemesis};
pub use super::nemesis::{HALF_FAILURES, KINDS};
use super::watch::Watcher;
use super::{processes, work};
use crate::jepsen::plan::Kind;
use crate::jepsen::run::{Signals, history_in};
use crate::load::endpoint::{Endpoint, TlsFiles};
use crate::machines::{Machine, Machines};

/// Clients that append, for each master.
const WRITERS: usize = 2;
const POLL: Duration = Duration::from_millis(250);
/// How long a cluster that stays broken on purpose is waited for.
const BROKEN_SETTLE: Duration = Duration::from_secs(1);

/// What to run.
#[derive(Clone, Debug)]
pub struct Options {
    /// How many masters.
    pub masters: usize,
    /// How many further nodes.
    pub nodes: usize,
    /// Further flags of `up`.
    pub flags: Vec<String>,
    /// Some of [`KINDS`] and [`HALF_FAILURES`].
    pub faults: Vec<Kind>,
    /// Every other fault lasts until pods are evicted.
    pub long: bool,
    /// What is done wrong on purpose.
    pub bugs: Vec<Bug>,
    /// For how long clients ask.
    pub time: Duration,
    /// How long the cluster may take to converge.
    pub settle: Duration,
    /// Appends a second, of all clients together.
    pub rate: u32,
    /// The time between two changes of the workloads.
    pub change_interval: Duration,
    /// What the faults are drawn from.
    pub seed: u64,
    /// Where the history and the machines' logs go.
    pub dir: PathBuf,
}

/// The outcome of a run that keeps no history.
#[derive(Debug, Default)]
pub struct Report {
    /// What was measured, as lines to print.
    pub figures: Vec<String>,
    /// What must not be.
    pub problems: Vec<String>,
}

/// Runs, and leaves the history in [`history_in`] its folder. A signal ends it in order.
///
/// # Errors
/// When the run itself fails.
pub fn run(options: &Options) -> Result<(), String> {
    until_signal(|stop| run_until(options, stop))
}

/// Runs `main` with a flag that a signal sets.
///
/// # Errors
/// When `main` fails, or was interrupted.
pub fn until_signal<T>(main: impl FnOnce(&AtomicBool) -> Result<T, String>) -> Result<T, String> {
    let stop = AtomicBool::new(false);
    let interrupted = || async {
        Signals::new().recv().await;
        stop.store(true, Ordering::Relaxed);
    };
    let outcome = beside(interrupted, || main(&stop));
    if stop.into_inner() { Err("interrupted".to_owned()) } else { outcome }
}

/// [`run`] that ends early once `stop` is set, and leaves signals alone.
///
/// # Errors
/// When the run itself fails.
pub fn run_until(options: &Options, stop: &AtomicBool) -> Result<(), String> {
    // The nemesis finds the leader with it, perhaps only after minutes.
    crate::tools::required("etcdctl-3.7");
    let log = Recorder::new(&history_in(&options.dir)).map_err(|error| error.to_string())?;
    let mut flags = Vec::from_iter(options.flags.iter().map(String::as_str));
    flags.extend(options.long.then_some(nemesis::SHORT_GRACE));
    if options.faults.contains(&Kind::Full) {
        // By default a node refuses pods for five more minutes.
        flags.push("--eviction-pressure-transition-period=5s");
    }
    let name = format!("jepsen-{}", options.seed);
    let mut cluster = Machines::up(&name, options.masters, options.nodes, &flags);
    // A restart goes into the history instead, while the disks with the logs are still mounted.
    cluster.forbids_restarts = false;
    let targets = cluster.all().map(|machine| Target::new(&cluster, machine, &options.faults));
    let targets = targets.collect::<Result<Vec<_>, _>>()?;
    cluster.all().for_each(Machine::wait_ready);
    let setup = Setup {
        seed: options.seed,
        machines: cluster.all().map(|machine| machine.name().to_owned()).collect(),
        replicas: work::REPLICAS.map(|(app, count)| (app.to_owned(), count)).into(),
        min_available: work::MIN_AVAILABLE,
    };
    log.write(&Record::Cluster(setup.clone()));
    let pki = cluster.masters[0].data_dir().join("pki");
    let urls = Vec::from_iter(cluster.masters.iter().map(Machine::url)).join(",");
    let files = TlsFiles { cacert: Some(pki.join("ca.crt")), ..TlsFiles::default() };
    let token = std::fs::read_to_string(pki.join("admin-token")).map_err(|it| it.to_string())?;
    let run = Run {
        options,
        masters: Endpoint::new(&urls, &files).map_err(|error| error.to_string())?,
        token: token.trim().to_owned(),
        marker: cluster.dir().display().to_string(),
        cluster: &cluster,
        targets: &targets,
        setup,
        stop,
        log: &log,
    };
    let is_over = AtomicBool::new(false);
    let outcome = std::thread::scope(|threads| {
        threads.spawn(|| processes::observe(&run.marker, &is_over, &log));
        let outcome = threads.spawn(|| run.on_host()).join();
        is_over.store(true, Ordering::Relaxed);
        outcome.unwrap_or_else(|_| Err("the run has panicked".to_owned()))
    });
    for machine in cluster.all() {
        let text = machine.output() + &machine.log();
        // The verdict does not depend on these copies.
        let _ = std::fs::write(options.dir.join(format!("{}.log", machine.name())), text);
    }
    outcome
}

struct Run<'a> {
    options: &'a Options,
    cluster: &'a Machines,
    /// Masters, then nodes.
    targets: &'a [Target<'a>],
    setup: Setup,
    masters: Endpoint,
    token: String,
    /// Tells this run's containers from others.
    marker: String,
    stop: &'a AtomicBool,
    log: &'a Recorder,
}

impl Run<'_> {
    /// Moves this thread into the machines' host, and runs the phases there, beside the watchers.
    fn on_host(&self) -> Result<(), String> {
        let host = File::open(self.cluster.world.path()).map_err(|error| error.to_string())?;
        setns(host, CloneFlags::CLONE_NEWNET).map_err(|error| error.to_string())?;
        let list = block_on(self.client(0, true).get(PODS)).ok_or("the API does not answer")?;
        beside(|| self.watch(api::revision(&list)), || self.phases())
    }

    fn phases(&self) -> Result<(), String> {
        let Options { settle, bugs, .. } = self.options;
        let client = self.cluster.via(&self.cluster.masters[0]);
        client.apply(&work::manifest(&self.marker));
        client.kubectl(&format!("create deployment {} --image=none --replicas=0", work::PROBE));
        let problems = convergence::problems(&self.setup, &block_on(self.converge(*settle)));
        if !problems.is_empty() {
            return Err(format!("the workloads do not start: {}", problems.join("; ")));
        }
        beside(|| self.load(), || self.faults());
        let mut end = block_on(self.converge(*settle));
        for bug in bugs {
            bug.inflict(self.cluster, &self.marker);
            let limit = if *bug == Bug::StayFrozen { BROKEN_SETTLE } else { *settle };
            end = block_on(self.converge(limit));
        }
        if self.stop.load(Ordering::Relaxed) {
            return Err("interrupted".to_owned());
        }
        self.nemeses().iter().for_each(Nemesis::start_those_that_have_ended);
        if let Some(restart) = crate::restarts::first(&self.cluster.data_dir()) {
            self.log.failure(restart);
        }
        self.log.write(&Record::Final(end));
        Ok(())
    }

    fn client(&self, master: usize, roaming: bool) -> Client {
        Client::new(&self.masters, &self.token, master, roaming)
    }

    /// For each collection, a watcher at each master and one that goes from master to master.
    async fn watch(&self, revision: u64) {
        let count = self.options.masters;
        let places =
            [LISTS, PODS].into_iter().flat_map(|path| (0..=count).map(move |at| (path, at)));
        let watchers = places.enumerate().map(|(id, (path, at))| {
            let skips = id == 0 && self.options.bugs.contains(&Bug::SkipEvents);
            let client = self.client(at, at == count);
            Watcher { id, client, path, revision, skips, log: self.log }.run()
        });
        join_all(watchers).await;
    }

    fn nemeses(&self) -> [Nemesis<'_>; 2] {
        let (masters, stop, log) = (&self.cluster.masters[..], self.stop, self.log);
        let lanes: [_; 2] = self.targets.split_at(masters.len()).into();
        lanes.map(|targets| Nemesis { targets, masters, stop, log })
    }

    /// Half of the writers stay with their master, and half go on at the next after a failure.
    async fn load(&self) {
        let Options { masters, rate, change_interval, .. } = *self.options;
        let (next, writers) = (AtomicU64::new(0), masters * WRITERS);
        let pause = Duration::from_secs(writers as u64) / rate;
        let append = |nth| work::append(self.client(nth, nth >= masters), &next, pause, self.log);
        let evict = |nth| work::evict(self.client(nth, false), nth, change_interval);
        let observed = AtomicU64::new(0);
        let probe = |nth| work::probe_controllers(self.client(nth, false), &observed, self.log);
        tokio::join!(
            join_all((0..masters).map(probe)),
            join_all((0..writers).map(append)),
            join_all((0..masters.max(2)).map(evict)),
            work::roll_out(self.client(0, true), change_interval),
        );
    }

    /// Returns when the time is up and every fault is healed.
    fn faults(&self) {
        let Options { time, seed, faults, long, .. } = self.options;
        std::thread::scope(|threads| {
            for (lane, nemesis) in (0..).zip(self.nemeses()) {
                let seed = seed.wrapping_mul(2) + lane;
                let mut steps = nemesis::draw(seed, faults, nemesis.targets.len(), *time);
                if *long {
                    nemesis::lengthen(&mut steps, *time);
                }
                threads.spawn(move || nemesis.run(&steps, *time));
            }
        });
    }

    /// Reads the cluster until it has converged or `limit` is up, and returns the last reading.
    async fn converge(&self, limit: Duration) -> Final {
        let end = Instant::now() + limit;
        let mut clients =
            Vec::from_iter((0..self.options.masters).map(|at| self.client(at, false)));
        loop {
            sleep(POLL).await;
            let views = join_all(clients.iter_mut().map(work::view)).await;
            let reading = Final {
                at: self.log.now(),
                masters: self.setup.machines.iter().cloned().zip(views).collect(),
                running: processes::scan(&self.marker).into_iter().map(|it| it.uid).collect(),
            };
            let is_up = Instant::now() > end || self.stop.load(Ordering::Relaxed);
            if is_up || convergence::problems(&self.setup, &reading).is_empty() {
                return reading;
            }
        }
    }
}

fn block_on<T>(work: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.expect("a runtime can be made").block_on(Box::pin(work))
}

/// Runs the future that `endless` makes on a thread of its own, for as long as `main` takes.
fn beside<T, F: Future>(endless: impl FnOnce() -> F + Send, main: impl FnOnce() -> T) -> T {
    std::thread::scope(|threads| {
        // Dropped also if `main` panics.
        let (_running, ended) = tokio::sync::oneshot::channel::<()>();
        threads.spawn(move || {
            block_on(async {
                tokio::select! {
                    _ = endless() => {}
                    _ = ended => {}
                }
            });
        });
        main()
    })
}
