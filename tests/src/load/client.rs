//! The two clients that send requests on keys.

use std::time::Duration;

use super::drive::{Shape, Tally, drive};
use super::endpoint::Endpoint;
use super::failure::Failure;
use super::go;
use super::job::{Job, Kind, Outage, Setting};
use super::work::{Keys, KvRequest};

/// Who sends the requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum Client {
    /// This program's own, which leaves most of the machine to the server
    #[default]
    Light,
    /// etcd's official Go client: closed loops of puts and gets
    Go,
}

/// Requests of one kind at random keys.
#[derive(Clone, Copy)]
pub(super) struct KeyLoad {
    pub(super) request: KvRequest,
    pub(super) keys: u64,
    pub(super) value_size: usize,
    pub(super) shape: Shape,
    /// How long it runs before it counts.
    pub(super) warm: Duration,
}

impl KeyLoad {
    pub(super) fn new(request: KvRequest, mut shape: Shape, setting: Setting) -> Self {
        shape.connections = shape.connections.clamp(1, shape.clients.max(1));
        let Setting { keys, value_size, .. } = setting;
        Self { request, keys, value_size, shape, warm: Duration::ZERO }
    }
}

impl Client {
    /// Whether it can run a job.
    pub fn suits(self, job: &Job) -> bool {
        let is_simple = match job.kind {
            Kind::Keys(request) => go::flags(request).is_some(),
            kind => kind == Kind::Outage(Outage::Follower),
        };
        self == Self::Light || is_simple && job.rate.is_none()
    }

    /// The name in the table of one row of a job.
    pub fn row(self, job: &Job, suffix: &str) -> String {
        let name = format!("{} {suffix}", job.name);
        match self {
            Self::Light => name.trim_end().to_owned(),
            Self::Go => format!("{}, Go client", name.trim_end()),
        }
    }

    /// Runs a load, and calls `started` after its warm-up.
    pub(super) async fn drive(
        self,
        endpoint: &Endpoint,
        load: KeyLoad,
        started: impl FnOnce(),
    ) -> Result<Tally, Failure> {
        if self == Self::Go {
            return go::drive(endpoint, load, started).await;
        }
        let KeyLoad { request, keys, value_size, shape, warm } = load;
        let work = |nth| Keys::new(request, keys, value_size, nth, shape.connections);
        if !warm.is_zero() {
            drive(endpoint, Shape { time: warm, ..shape }, work).await?;
        }
        started();
        drive(endpoint, shape, work).await
    }
}
