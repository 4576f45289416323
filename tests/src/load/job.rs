//! The jobs: what is measured, and how each is run against one server.

use std::time::Duration;

use nix::unistd::Pid;

use super::client::{Client, KeyLoad};
use super::contest::{Route, Who, rest};
use super::disturb::{Disturbance, disturb};
use super::drive::{Shape, Tally, drive};
use super::endpoint::Endpoint;
use super::failure::Failure;
use super::fan::{Fan, fan_out, watch_latency};
use super::keepalive::keep_alive;
use super::kube;
use super::meter::{self, Reading, Subject, Used};
use super::table::Figures;
use super::work::{ADDED, DOOMED, FILLED, Fill, Grants, KvRequest};

/// One job.
#[derive(Clone, Debug)]
pub struct Job {
    /// Its name in the table.
    pub name: String,
    /// What it does.
    pub kind: Kind,
    /// Requests in flight.
    pub clients: usize,
    /// Connections.
    pub connections: usize,
    /// An open loop at so many requests per second.
    pub rate: Option<u64>,
    /// Which members are asked.
    pub route: Route,
}

/// What a job does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Writes the whole key space.
    Fill,
    /// Writes four times as much beside it: longer than what a server keeps in memory hides.
    Sustained,
    /// Requests on keys.
    Keys(KvRequest),
    /// Watchers times puts, on so many keys.
    Fan { watchers: usize, puts: u64, keys: u64 },
    /// From a put to its event.
    WatchLatency,
    /// New leases.
    Grant,
    /// Leases kept alive.
    KeepAlive,
    /// Lists, guarded updates and watches together.
    Kubernetes,
    /// Writes while something large goes on.
    Disturb(Disturbance),
    /// A member ends, or stops leading.
    Outage(Outage),
}

/// The jobs that need servers which this program has started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outage {
    /// From kill -9 to the first linearizable answer; after rest, or in the midst of puts.
    Boot { loaded: bool },
    /// Puts while a follower is down, then while it catches up.
    Follower,
    /// From kill -9 of the leader to the next acknowledged put, so many times.
    Failover { times: u32 },
    /// From MoveLeader to the first put of the new leader, so many times.
    Transfer { times: u32 },
}

/// What all jobs share.
#[derive(Clone, Copy, Debug)]
pub struct Setting {
    /// Keys there are.
    pub keys: u64,
    /// Bytes of each value.
    pub value_size: usize,
    /// How long a run takes.
    pub time: Duration,
}

/// A server as a job sees it.
#[derive(Clone)]
pub struct Target {
    /// Where.
    pub endpoint: Endpoint,
    /// Its process and disk, where they are known.
    pub subject: Subject,
}

/// How a job is measured.
#[derive(Clone, Default)]
pub struct Method {
    /// Who sends the requests.
    pub client: Client,
    /// Whether a job that writes is charged all that the server does until it is quiet again.
    pub waits_until_quiet: bool,
}

impl Job {
    fn writes(&self) -> bool {
        use KvRequest::{Delete, Mixed, Put, Txn};
        match self.kind {
            Kind::Keys(request) => matches!(request, Put | Txn | Delete | Mixed),
            kind => kind != Kind::KeepAlive,
        }
    }

    /// Whether the limit can do it too. Its followers serve no client and confirm no read.
    pub fn suits(&self, who: Who, members: u8) -> bool {
        let simple = matches!(
            self.kind,
            Kind::Keys(
                KvRequest::Put
                    | KvRequest::Get { .. }
                    | KvRequest::Range { .. }
                    | KvRequest::Page { .. }
                    | KvRequest::Mixed
            )
        );
        let replicated = self.route == Route::Leader
            && matches!(
                self.kind,
                Kind::Keys(KvRequest::Put | KvRequest::Get { serializable: true })
            );
        who != Who::Limit || if members == 1 { simple } else { replicated }
    }

    pub(super) fn shape(&self, setting: Setting) -> Shape {
        Shape {
            clients: self.clients,
            connections: self.connections,
            time: setting.time,
            count: u64::MAX,
            rate: self.rate,
        }
    }
}

/// Runs a job that leaves the server running. Some give several rows; each has a suffix to the
/// job's name.
///
/// # Errors
/// When the server refuses, or has no such call.
pub async fn run(
    job: &Job,
    target: &Target,
    setting: Setting,
) -> Result<Vec<(&'static str, Figures)>, Failure> {
    run_with(job, target, setting, &Method::default()).await
}

/// [`run`], by another method than the default.
///
/// # Errors
/// Also when the job does not suit the client.
pub async fn run_with(
    job: &Job,
    target: &Target,
    setting: Setting,
    method: &Method,
) -> Result<Vec<(&'static str, Figures)>, Failure> {
    if !method.client.suits(job) {
        return Err(Failure::NotBuilt("this job with the Go client".to_owned()));
    }
    let Target { endpoint, subject } = target;
    let (shape, Setting { keys, value_size, time }) = (job.shape(setting), setting);
    let mut watch = Stopwatch::new(subject);
    let mut start = || watch = Stopwatch::new(subject);
    let (mut suffix, mut note, mut rows) = ("", String::new(), Vec::new());
    let tally = match job.kind {
        Kind::Fill => fill(endpoint, FILLED, keys, value_size, shape).await?,
        Kind::Sustained => fill(endpoint, ADDED, keys.saturating_mul(4), value_size, shape).await?,
        Kind::Keys(KvRequest::Delete) => {
            let keys = DOOMED_MAX.min(keys);
            prepare(endpoint, DOOMED, keys, value_size, subject, method).await?;
            let load = KeyLoad { keys, ..KeyLoad::new(KvRequest::Delete, shape, setting) };
            method.client.drive(endpoint, load, start).await?
        }
        Kind::Keys(request) => {
            let load = KeyLoad { warm: WARM, ..KeyLoad::new(request, shape, setting) };
            method.client.drive(endpoint, load, start).await?
        }
        Kind::Fan { watchers, puts, keys } => {
            let (connections, writers) = (job.connections, job.clients);
            let fan = Fan { watchers, puts, keys, connections, writers, value_size };
            fan_out(endpoint, fan, start).await?
        }
        Kind::WatchLatency => watch_latency(endpoint, time, value_size).await?,
        Kind::Grant => drive(endpoint, shape, |_| Grants::new()).await?,
        Kind::KeepAlive => keep_alive(endpoint, job.clients, job.connections, time).await?,
        Kind::Kubernetes => {
            prepare(endpoint, kube::PREFIX, kube::OBJECTS, kube::OBJECT_BYTES, subject, method)
                .await?;
            start();
            let kube::Kubernetes { updates, pages, events } =
                kube::kubernetes(endpoint, time).await?;
            let rate = events as f64 / updates.time.as_secs_f64();
            note = format!("{rate:.0} watch events/s; CPU is that of all three");
            suffix = "updates";
            rows.push(("rows listed", Figures::of(&pages)));
            updates
        }
        Kind::Disturb(disturbance) => {
            let shape = Shape { time: time.max(DISTURBED), ..shape };
            let tally;
            (tally, note) = disturb(endpoint, disturbance, shape, keys, value_size).await?;
            tally
        }
        Kind::Outage(_) => {
            let why = "this job needs a server that this program starts";
            return Err(Failure::Endpoint(why.to_owned()));
        }
    };
    let figures = if job.writes() && method.waits_until_quiet {
        watch.stop_when_quiet(&tally)
    } else {
        watch.stop(&tally)
    };
    rows.insert(0, (suffix, Figures { note, ..figures }));
    Ok(rows)
}

/// How long puts run around a disturbance: longer than any of them should take.
const DISTURBED: Duration = Duration::from_secs(12);

/// How long a load runs before it counts.
const WARM: Duration = Duration::from_millis(300);

/// Keys that one run of deletes may use up.
const DOOMED_MAX: u64 = 300_000;

/// Fills the keys that a job needs, and leaves no work of that to be charged to the job.
async fn prepare(
    endpoint: &Endpoint,
    prefix: &str,
    keys: u64,
    value_size: usize,
    subject: &Subject,
    method: &Method,
) -> Result<(), Failure> {
    fill(endpoint, prefix, keys, value_size, FILLERS).await?;
    if method.waits_until_quiet {
        rest(subject);
    }
    Ok(())
}

/// Who fills what a job needs before it is measured.
pub(super) const FILLERS: Shape = Shape {
    clients: 8,
    connections: 4,
    time: Duration::from_secs(600),
    count: u64::MAX,
    rate: None,
};

/// Beyond [`FILLERS`]' time, a fill gets a second for so many bytes of values.
const FILL_RATE_MIN: u64 = 1_000_000;

/// Fills a key space, a hundred keys to a transaction. It writes all keys, or fails.
pub(super) async fn fill(
    endpoint: &Endpoint,
    prefix: &str,
    keys: u64,
    value_size: usize,
    by: Shape,
) -> Result<Tally, Failure> {
    let connections = by.connections.clamp(1, by.clients.max(1));
    let bytes = keys.saturating_mul(value_size as u64);
    let time = FILLERS.time + Duration::from_secs(bytes / FILL_RATE_MIN);
    let shape = Shape { connections, time, count: u64::MAX, ..by };
    let work = |nth| Fill::new(prefix, keys, value_size, nth, connections);
    let tally = drive(endpoint, shape, work).await?;
    if tally.units < keys {
        return Err(Failure::Late(format!(
            "{} of {keys} keys are filled in {time:?}",
            tally.units
        )));
    }
    Ok(tally)
}

/// Runs on a runtime of this thread's own.
pub fn block_on<T>(future: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.expect("a runtime starts").block_on(future)
}

/// What the server has used since.
pub(super) struct Stopwatch {
    pub(super) subject: Subject,
    pub(super) before: Reading,
}

impl Stopwatch {
    pub(super) fn new(subject: &Subject) -> Self {
        Self { subject: subject.clone(), before: Reading::now(subject) }
    }

    /// Also counts the work that the server has put off. Resident memory stays that under the load.
    pub(super) fn stop_when_quiet(self, tally: &Tally) -> Figures {
        let resident = self.subject.pids.iter().map(|pid| meter::resident(*pid) as f64).sum();
        rest(&self.subject);
        Figures { resident, ..self.stop(tally) }
    }

    pub(super) fn stop(self, tally: &Tally) -> Figures {
        let Used { cpu, written, switches, flushes } = Reading::since(&self.subject, self.before);
        let done = tally.units.max(1) as f64;
        let memory =
            |read: fn(Pid) -> u64| self.subject.pids.iter().map(|pid| read(*pid) as f64).sum();
        Figures {
            cpu: cpu.as_secs_f64() * 1e6 / done,
            written: written as f64 / done,
            switches: switches as f64 / done,
            flushes: flushes as f64 / done,
            resident: memory(meter::resident),
            peak: memory(meter::peak),
            ..Figures::of(tally)
        }
    }
}
