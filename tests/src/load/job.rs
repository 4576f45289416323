//! The jobs: what is measured, and how each is run against one server.

use std::time::Duration;

use nix::unistd::Pid;

use super::contest::{Route, Who};
use super::disturb::{Disturbance, disturb};
use super::drive::{Shape, Tally, drive};
use super::endpoint::Endpoint;
use super::failure::Failure;
use super::fan::{Fan, fan_out, watch_latency};
use super::keepalive::keep_alive;
use super::kube;
use super::meter::{self, Reading, Subject};
use super::table::Figures;
use super::work::{ADDED, DOOMED, FILL_BATCH, FILLED, Fill, Grants, Keys, KvRequest};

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

impl Job {
    /// Whether the limit can do it too.
    pub fn suits(&self, who: Who) -> bool {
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
        who != Who::Limit || simple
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
    let endpoint = &target.endpoint;
    let shape = job.shape(setting);
    let watch = Stopwatch::new(&target.subject);
    let one = |figures| Ok(vec![("", figures)]);
    match job.kind {
        Kind::Fill => {
            let tally = fill(endpoint, FILLED, setting.keys, setting.value_size, shape).await?;
            one(watch.stop(&tally))
        }
        Kind::Sustained => {
            let keys = setting.keys.saturating_mul(4);
            let tally = fill(endpoint, ADDED, keys, setting.value_size, shape).await?;
            one(watch.stop(&tally))
        }
        Kind::Keys(ask) => one(keys(job, ask, target, setting).await?),
        Kind::Fan { watchers, puts, keys } => {
            let fan = Fan {
                watchers,
                puts,
                keys,
                connections: job.connections,
                writers: job.clients,
                value_size: setting.value_size,
            };
            let mut watch = watch;
            let tally = fan_out(endpoint, fan, || watch = Stopwatch::new(&target.subject)).await?;
            one(watch.stop(&tally))
        }
        Kind::WatchLatency => {
            let tally = watch_latency(endpoint, setting.time, setting.value_size).await?;
            one(watch.stop(&tally))
        }
        Kind::Grant => {
            let tally = drive(endpoint, shape, |_| Grants::new()).await?;
            one(watch.stop(&tally))
        }
        Kind::KeepAlive => {
            let tally = keep_alive(endpoint, job.clients, job.connections, setting.time).await?;
            one(watch.stop(&tally))
        }
        Kind::Kubernetes => {
            fill(endpoint, kube::PREFIX, kube::OBJECTS, kube::OBJECT_BYTES, FILLERS).await?;
            let watch = Stopwatch::new(&target.subject);
            let kube::Kubernetes { updates, pages, events } =
                kube::kubernetes(endpoint, setting.time).await?;
            let mut figures = watch.stop(&updates);
            let rate = events as f64 / updates.time.as_secs_f64();
            figures.note = format!("{rate:.0} watch events/s; CPU is that of all three");
            Ok(vec![("updates", figures), ("rows listed", Figures::of(&pages))])
        }
        Kind::Disturb(disturbance) => {
            let (keys, size) = (setting.keys, setting.value_size);
            let shape = Shape { time: shape.time.max(DISTURBED), ..shape };
            let (tally, note) = disturb(endpoint, disturbance, shape, keys, size).await?;
            one(Figures { note, ..watch.stop(&tally) })
        }
        Kind::Outage(_) => {
            Err(Failure::Endpoint("this job needs a server that this program starts".to_owned()))
        }
    }
}

/// How long puts run around a disturbance: longer than any of them should take.
const DISTURBED: Duration = Duration::from_secs(12);

/// How long a load runs before it counts.
const WARM: Duration = Duration::from_millis(300);

/// Keys that one run of deletes may use up.
const DOOMED_MAX: u64 = 300_000;

async fn keys(
    job: &Job,
    ask: KvRequest,
    target: &Target,
    setting: Setting,
) -> Result<Figures, Failure> {
    let mut keys = setting.keys;
    let mut shape = job.shape(setting);
    if ask == KvRequest::Delete {
        keys = DOOMED_MAX.min(setting.keys);
        fill(&target.endpoint, DOOMED, keys, setting.value_size, FILLERS).await?;
    } else {
        let warm = Shape { time: WARM, ..shape };
        drive(&target.endpoint, warm, |nth| {
            Keys::new(ask, keys, setting.value_size, nth, job.connections)
        })
        .await?;
    }
    shape.connections = shape.connections.clamp(1, shape.clients.max(1));
    let watch = Stopwatch::new(&target.subject);
    let tally = drive(&target.endpoint, shape, |nth| {
        Keys::new(ask, keys, setting.value_size, nth, shape.connections)
    })
    .await?;
    Ok(watch.stop(&tally))
}

/// Who fills what a job needs before it is measured.
const FILLERS: Shape = Shape {
    clients: 8,
    connections: 4,
    time: Duration::from_secs(600),
    count: u64::MAX,
    rate: None,
};

/// Fills a key space, a hundred keys to a transaction, however long that takes.
async fn fill(
    endpoint: &Endpoint,
    prefix: &str,
    keys: u64,
    value_size: usize,
    by: Shape,
) -> Result<Tally, Failure> {
    let connections = by.connections.clamp(1, by.clients.max(1));
    let shape = Shape { connections, time: FILLERS.time, count: keys.div_ceil(FILL_BATCH), ..by };
    drive(endpoint, shape, |nth| Fill::new(prefix, keys, value_size, nth, connections)).await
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

    pub(super) fn stop(self, tally: &Tally) -> Figures {
        let (cpu, written) = Reading::since(&self.subject, self.before);
        let done = tally.units.max(1) as f64;
        let memory =
            |read: fn(Pid) -> u64| self.subject.pids.iter().map(|pid| read(*pid) as f64).sum();
        Figures {
            cpu: cpu.as_secs_f64() * 1e6 / done,
            written: written as f64 / done,
            resident: memory(meter::resident),
            peak: memory(meter::peak),
            ..Figures::of(tally)
        }
    }
}
