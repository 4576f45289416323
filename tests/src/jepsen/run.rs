//! One run: start a cluster, let clients ask while faults happen, heal, and demand that it works.
//!
//! After the clients have stopped, every member must take one last write, and every observer must hear
//! of it: then the list of what was persisted is whole. At last all members are asked what they hold.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::client::{Client, Setting};
use super::cluster::{Cluster, ELECTION_MS};
use super::history::{Op, Outcome, Range, Record, Replica, Request, Run, Txn, VERSION, Watch};
use super::members::Members;
use super::nemesis::Nemesis;
use super::plan::{self, Kind};
use super::recorder::Recorder;
use super::resize::Resize;
use super::supervisor::Supervisor;
use super::work::Workload;
use super::{operator, progress};

/// How long a healthy cluster may take for anything that is asked of it.
const PATIENCE: Duration = Duration::from_secs(30);
/// How long clients go on after the last fault was healed.
const RECOVERY: Duration = Duration::from_secs(3);
/// Longer than any lease of a client, its renewal by a new leader, and that leader's election.
const LEASES_END: Duration = Duration::from_secs(15);
/// Numbers of clients that observe begin here; 0 is the operator.
const OBSERVERS: u32 = 1000;
const HOUR: Duration = Duration::from_secs(3600);

/// What to run.
#[derive(Clone, Debug)]
pub struct Options {
    /// The program of the members: it takes etcd's flags.
    pub server: PathBuf,
    /// Flags for it beside those of the run.
    pub flags: Vec<String>,
    /// The client URLs of a cluster that runs already. Then no program is started.
    pub endpoints: Vec<String>,
    /// How many members.
    pub members: usize,
    /// Whether the last of them is a learner, whose clients get only reads and watches. The faults that
    /// change the members are then left out.
    pub learner: bool,
    /// What clients do.
    pub workloads: Vec<Workload>,
    /// What is done to the cluster.
    pub faults: Vec<Kind>,
    /// Whether network and clocks fail at the same time as processes and disks.
    pub overlap: bool,
    /// How long clients ask.
    pub time: Duration,
    /// Calls a second, of all clients together.
    pub rate: u32,
    /// Answers a second, below which the run means nothing.
    pub least_rate: u64,
    /// What the faults are drawn from.
    pub seed: u64,
    /// Where everything goes.
    pub dir: PathBuf,
}

/// The history of a run in its folder.
pub fn history_in(dir: &Path) -> PathBuf {
    dir.join("history.jsonl")
}

/// Runs it all, and leaves the history in the folder.
///
/// # Errors
/// When it could not be run, or was interrupted.
pub fn run(options: &Options) -> Result<(), String> {
    let recorder = recorder(options)?;
    // A thread of its own, since what it enters it cannot leave.
    let play = || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(|error| format!("no runtime: {error}"))?;
        // From here on a signal ends the run in order, so that nothing is left behind.
        let mut signals = runtime.block_on(async { Signals::new() });
        let members = options.endpoints.is_empty().then(|| start(options)).transpose()?;
        let cluster = members.clone().map(|members| members as Arc<dyn Cluster>);
        let outcome = runtime.block_on(async {
            tokio::select! {
                outcome = play(options, cluster, &recorder) => outcome,
                () = signals.recv() => Err("interrupted".to_owned()),
            }
        });
        if let Some(members) = members.as_ref().filter(|_| !options.faults.contains(&Kind::Full)) {
            look_for_panics(members, &recorder);
        }
        recorder.flush();
        // Tasks hold members too, and end with the runtime.
        drop(runtime);
        outcome
    };
    std::thread::scope(|scope| scope.spawn(play).join())
        .unwrap_or_else(|_| Err("the run itself failed".to_owned()))
}

/// The same on members that the caller has started, and on the caller's runtime.
///
/// # Errors
/// When it could not be run.
pub async fn run_on(options: &Options, cluster: Arc<dyn Cluster>) -> Result<(), String> {
    let recorder = recorder(options)?;
    let outcome = play(options, Some(cluster), &recorder).await;
    recorder.flush();
    outcome
}

fn recorder(options: &Options) -> Result<Arc<Recorder>, String> {
    let recorder = Recorder::new(&history_in(&options.dir));
    recorder.map(Arc::new).map_err(|error| format!("{}: {error}", options.dir.display()))
}

/// Starts the members' processes, and takes this thread into their network.
fn start(options: &Options) -> Result<Arc<Members>, String> {
    keep_mounts_private().map_err(|error| format!("no mounts of its own: {error}"))?;
    let members = Members::start(options)?;
    members.network.enter().map_err(|error| format!("cannot enter the network: {error}"))?;
    Ok(Arc::new(members))
}

/// Gives this thread, and those it will start, mounts of their own. Networks and disks of a run are
/// mounts, so that they go with the process, whatever ends it.
fn keep_mounts_private() -> nix::Result<()> {
    use nix::mount::{MsFlags, mount};
    nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNS)?;
    let none = None::<&str>;
    mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none)
}

/// What asks a run to end.
pub(super) struct Signals {
    interrupt: Signal,
    terminate: Signal,
}

impl Signals {
    pub(super) fn new() -> Self {
        let listen = |kind| signal(kind).expect("signals can be listened to");
        let (interrupt, terminate) = (SignalKind::interrupt(), SignalKind::terminate());
        Self { interrupt: listen(interrupt), terminate: listen(terminate) }
    }

    pub(super) async fn recv(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
        }
    }
}

/// Waits for all of them. What a task does not do proves nothing about the cluster.
async fn join(tasks: &mut JoinSet<()>) -> Result<(), String> {
    while let Some(outcome) = tasks.join_next().await {
        outcome.map_err(|error| format!("the run itself failed: {error}"))?;
    }
    Ok(())
}

async fn play(
    options: &Options,
    cluster: Option<Arc<dyn Cluster>>,
    recorder: &Arc<Recorder>,
) -> Result<(), String> {
    let urls = Arc::new(match &cluster {
        Some(cluster) => (1..=cluster.count()).map(|member| cluster.url(member)).collect(),
        None => options.endpoints.clone(),
    });
    let ((stop, stopped), (end, ended)) = (watch::channel(false), watch::channel(false));
    let recorder = Arc::clone(recorder);
    let setting = Setting { urls, recorder, stop: stopped, seed: options.seed };
    setting.recorder.write(&Record::Run(header(options)));
    serve(cluster.as_deref(), &setting).await?;
    let observing = Setting { stop: ended, ..setting.clone() };
    let mut observers = Observers::start(&observing);
    let supervisor = cluster.map(|cluster| Arc::new(Supervisor::new(cluster)));
    let mut supervising: JoinSet<()> =
        supervisor.iter().map(|one| Arc::clone(one).run(observing.clone())).collect();
    let kept = keep(&observing).await;
    let learner = supervisor.as_deref().filter(|_| options.learner);
    let learner = learner.map(|supervisor| Resize { supervisor, setting: &observing, survivor: 1 });
    if let Some(resize) = &learner {
        resize.demote(options.members).await?;
    }

    let mut clients = JoinSet::new();
    start_clients(options, &setting, &mut clients);
    let mut faults = JoinSet::new();
    let start = Instant::now();
    for lane in draw_plan(options) {
        let (supervisor, setting) = (supervisor.clone(), setting.clone());
        let operator = operator_client(&setting);
        faults.spawn(Nemesis { supervisor, setting, start }.run(lane, operator));
    }
    let mut time = std::pin::pin!(progress::show(&setting, options.time));
    tokio::select! {
        () = &mut time => {}
        outcome = join(&mut faults) => {
            outcome?;
            time.await;
        }
    }
    // Nobody is left to listen only if all have ended, which is as good.
    let _ = stop.send(true);
    join(&mut clients).await?;
    setting.recorder.write(&Record::End(setting.recorder.now()));
    join(&mut faults).await?;

    conclude(&observing, &observers, kept, learner).await;
    let _ = end.send(true);
    join(&mut observers.tasks).await?;
    join(&mut supervising).await
}

fn draw_plan(options: &Options) -> [Vec<plan::Step>; 3] {
    let Options { seed, overlap, members, learner, time, .. } = *options;
    let mut faults = options.faults.clone();
    faults.retain(|kind| !learner || !matches!(kind, Kind::Replace | Kind::Resize));
    plan::draw(seed, &faults, overlap, members, time.saturating_sub(RECOVERY))
}

fn header(options: &Options) -> Run {
    Run {
        version: VERSION,
        server: options.server.display().to_string(),
        members: options.members,
        workloads: options.workloads.iter().map(|one| one.name()).collect(),
        faults: options.faults.iter().map(|one| one.name()).collect(),
        seed: options.seed,
        least_rate: options.least_rate,
        election_ms: ELECTION_MS,
    }
}

/// A client of one member, or of all.
pub(super) fn single(number: u32, setting: &Setting, members: Vec<usize>) -> Client {
    Client::new(number, setting.clone(), members, Duration::from_millis(50), Arc::default())
}

pub(super) fn operator_client(setting: &Setting) -> Client {
    single(0, setting, (1..=setting.urls.len()).collect())
}

/// Waits until every member answers, from an empty store.
async fn serve(cluster: Option<&dyn Cluster>, setting: &Setting) -> Result<(), String> {
    for member in 1..=setting.urls.len() {
        let mut client = single(0, setting, vec![member]);
        let deadline = Instant::now() + PATIENCE;
        loop {
            match client.get("\0", "\0").await {
                Outcome::Txn { revision: 1, .. } => break,
                Outcome::Txn { revision, .. } => {
                    return Err(format!("n{member} begins with revision {revision}, not empty"));
                }
                _ => {}
            }
            if let Some((member, Some(why))) = cluster.and_then(|cluster| cluster.ended().pop()) {
                return Err(format!("n{member} does not start: {why}"));
            }
            if Instant::now() > deadline {
                return Err(format!("n{member} does not answer"));
            }
            sleep(Duration::from_millis(100)).await;
        }
    }
    Ok(())
}

/// Clients that each watch everything on one member.
struct Observers {
    reached: Vec<Arc<AtomicI64>>,
    tasks: JoinSet<()>,
}

impl Observers {
    fn start(setting: &Setting) -> Self {
        let (mut tasks, mut reached) = (JoinSet::new(), Vec::new());
        for (number, member) in (OBSERVERS..).zip(1..=setting.urls.len()) {
            let client = single(number, setting, vec![member]);
            let mark = Arc::new(AtomicI64::new(0));
            tasks.spawn(observe(client, Arc::clone(&setting.recorder), Arc::clone(&mark)));
            reached.push(mark);
        }
        Self { reached, tasks }
    }

    /// The first member whose observer has not heard of a revision.
    fn behind(&self, revision: i64) -> Option<usize> {
        let behind = |mark: &Arc<AtomicI64>| mark.load(Ordering::Relaxed) < revision;
        self.reached.iter().position(behind).map(|n| n + 1)
    }
}

async fn observe(mut client: Client, recorder: Arc<Recorder>, mark: Arc<AtomicI64>) {
    let mut start = 1;
    loop {
        let (key, end) = ("\0".to_owned(), "\0".to_owned());
        let watch = Watch { key, end, start, previous: true, ..Watch::default() };
        let hear = |heard: &super::history::WatchResponse| {
            recorder.observe(heard);
            if let Some(event) = heard.events.last() {
                mark.fetch_max(event.pair.modified, Ordering::Relaxed);
            }
            false
        };
        let reached = client.watch(watch, HOUR, hear).await;
        start = start.max(reached + 1);
        if !client.pause(Duration::from_millis(100)).await {
            return;
        }
    }
}

/// Makes what must be the same on all members at the end: a lease that outlives the run, and a user.
async fn keep(setting: &Setting) -> Option<i64> {
    let mut client = operator_client(setting);
    let outcome = client.call(Request::Grant { ttl: 100_000 }).await;
    let Outcome::Lease { id, .. } = outcome else { return None };
    client.put("kept", "for the whole run".to_owned(), id).await;
    if let Err(status) = operator::add_user(&setting.urls[0], "kept").await {
        setting.recorder.failure(format!("no user can be made: {}", status.message()));
    }
    Some(id)
}

/// For each workload a client of each member, three at least, and one that knows all.
fn start_clients(options: &Options, setting: &Setting, clients: &mut JoinSet<()>) {
    let mut known: Vec<Vec<usize>> =
        (0..options.members.max(3)).map(|n| vec![n % options.members + 1]).collect();
    known.push((1..=options.members).collect());
    let all = u32::try_from(known.len() * options.workloads.len()).expect("there are few");
    let pace = Duration::from_secs(1) * all / options.rate.max(1);
    let mut number = 0;
    for workload in &options.workloads {
        let calls = Arc::new(AtomicU64::new(0));
        for members in &known {
            number += 1;
            let (setting, calls) = (setting.clone(), Arc::clone(&calls));
            clients.spawn(workload.run(Client::new(number, setting, members.clone(), pace, calls)));
        }
    }
}

/// Demands a last write of every voter, waits until all has been heard, and asks what they hold.
async fn conclude(
    setting: &Setting,
    observers: &Observers,
    kept: Option<i64>,
    learner: Option<Resize<'_>>,
) {
    let (urls, recorder) = (&setting.urls, &setting.recorder);
    for member in 1..=urls.len() - usize::from(learner.is_some()) {
        let mut client = single(0, setting, vec![member]);
        // Every call must come to its end, or the history lacks it.
        let deadline = Instant::now() + PATIENCE;
        loop {
            let value = client.unique();
            let put = client.put(&format!("last/{member}"), value, 0).await;
            if matches!(put, Outcome::Txn { .. }) {
                break;
            }
            if Instant::now() > deadline {
                recorder.failure(format!("n{member} takes no write after all faults were healed"));
                return;
            }
            sleep(Duration::from_millis(100)).await;
        }
    }
    let only_kept = async {
        while operator::leases(&urls[0])
            .await
            .map_or(true, |leases| leases.len() > kept.iter().len())
        {
            sleep(Duration::from_millis(200)).await;
        }
    };
    // Those that are left are judged by their own time.
    let _ = timeout(LEASES_END, only_kept).await;
    let mut newest = 0;
    for member in 1..=urls.len() {
        let mut client = single(0, setting, vec![member]);
        for serializable in [false, true] {
            let (key, end) = ("\0".to_owned(), "\0".to_owned());
            let all = Op::Range(Range { key, end, serializable, ..Range::default() });
            client.ask(Txn { then: vec![all], ..Txn::default() }).await;
        }
        newest = newest.max(client.revision);
    }
    let heard = async {
        while observers.behind(newest).is_some() {
            sleep(Duration::from_millis(20)).await;
        }
    };
    if timeout(PATIENCE, heard).await.is_err() {
        let member = observers.behind(newest).unwrap_or_default();
        recorder.failure(format!("a watch on n{member} is never told of revision {newest}"));
    }
    // A learner does not say what it holds.
    if let Some(resize) = learner {
        resize.promote(urls.len()).await.unwrap_or_else(|failure| recorder.failure(failure));
    }
    record_replicas(setting, newest).await;
}

async fn record_replicas(setting: &Setting, revision: i64) {
    let recorder = &setting.recorder;
    for (member, url) in (1..).zip(setting.urls.iter()) {
        match replica(member, url, revision).await {
            Ok(mut replica) => {
                replica.at = recorder.now();
                recorder.write(&Record::Replica(replica));
            }
            Err(status) => {
                recorder
                    .failure(format!("n{member} does not say what it holds: {}", status.message()));
            }
        }
    }
}

/// What a member holds. One on a busy machine may have to be asked again.
async fn replica(member: usize, url: &str, revision: i64) -> Result<Replica, tonic::Status> {
    let deadline = Instant::now() + PATIENCE;
    loop {
        match operator::replica(member, url, revision).await {
            Err(_) if Instant::now() < deadline => sleep(Duration::from_millis(200)).await,
            answer => return answer,
        }
    }
}

/// A panic that ended one request only is one too. (Without room on its disk a member may give up.)
fn look_for_panics(members: &Members, recorder: &Recorder) {
    const SIGNS: [&str; 4] =
        ["panicked at", "panic: ", "\"level\":\"panic\"", "\"level\":\"fatal\""];
    for member in 1..=members.count() {
        let log = std::fs::read(members.log(member)).unwrap_or_default();
        let log = String::from_utf8_lossy(&log);
        if let Some(line) = log.lines().find(|line| SIGNS.iter().any(|sign| line.contains(sign))) {
            recorder.failure(format!("the log of n{member} says: {line}"));
        }
    }
}
