//! Ships a node's logs to Elasticsearch, OpenSearch or an OTLP receiver.
//!
//! The kept logs are the queue: a sink that is away costs no memory, and misses nothing that retention
//! still holds. `queue` remembers how far each stream is shipped, `sender` repeats a request until the
//! sink has decided on every line, and `bulk` and `otlp` (*pure*) are the two protocols.
//!
//! After a crash the last lines are sent again. Each has a fixed id, so Elasticsearch stores it once.

mod bulk;
mod options;
mod otlp;
mod queue;
mod record;
mod sender;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use log_archive::Archive;
use metrics::{Counter, Family, Page};
use tokio::task::spawn_blocking;
use tokio_util::sync::CancellationToken;

pub use options::{Options, Sink};
use queue::{Progress, Queue};
use sender::Sender;

/// Lines gather for this long before a request is made.
const INTERVAL: Duration = Duration::from_secs(1);

/// What the sinks have done with this node's lines.
#[derive(Debug, Clone, Default)]
pub struct Metrics {
    lines: Family<[(&'static str, String); 2], Counter>,
    failures: Family<[(&'static str, String); 1], Counter>,
    lost_bytes: Family<[(&'static str, String); 1], Counter>,
}

impl Metrics {
    pub fn report(&self, page: &mut Page) {
        let help = "Lines that a log sink has accepted or rejected";
        page.include("log_sink_lines", help, self.lines.clone());
        let help = "Requests to a log sink that are repeated";
        page.include("log_sink_failures", help, self.failures.clone());
        let help = "Logs that retention removed before they were shipped";
        page.include("log_sink_lost_bytes", help, self.lost_bytes.clone());
    }

    fn of(&self, sink: &Sink) -> Counters {
        let label = || ("sink", sink.to_string());
        let lines =
            |result: &str| self.lines.get_or_create(&[label(), ("result", result.into())]).clone();
        Counters {
            accepted: lines("accepted"),
            rejected: lines("rejected"),
            failures: self.failures.get_or_create(&[label()]).clone(),
            lost_bytes: self.lost_bytes.get_or_create(&[label()]).clone(),
        }
    }
}

#[derive(Clone)]
struct Counters {
    accepted: Counter,
    rejected: Counter,
    failures: Counter,
    lost_bytes: Counter,
}

/// Ships to all sinks until cancelled. How far each has come is kept in `dir`.
#[tasks::boxed]
pub async fn run(
    options: &Options,
    archive: &Archive,
    node: &str,
    dir: &Path,
    metrics: &Metrics,
    stop: &CancellationToken,
) {
    let progress = Arc::new(Progress::new(archive.clone(), options.sinks.len()));
    let sinks = options.sinks.iter().enumerate().map(|(index, sink)| {
        let file = dir.join(format!("{:08x}.json", crc32fast::hash(sink.to_string().as_bytes())));
        let queue = Queue::new(Arc::clone(&progress), index, file, metrics.of(sink).lost_bytes);
        let sender = Sender::new(sink, options, node, metrics.of(sink));
        async move {
            if let Err(error) = async { ship(queue, sender?, stop).await }.await {
                logging::error!(%sink, "no logs are shipped: {error:#}");
            }
        }
    });
    futures_util::future::join_all(Vec::from_iter(sinks)).await;
}

async fn ship(
    mut queue: Queue,
    mut sender: Sender,
    stop: &CancellationToken,
) -> anyhow::Result<()> {
    loop {
        let taken;
        (taken, queue) = spawn_blocking(move || (queue.take(), queue)).await?;
        let (records, mark) = taken;
        let is_delivered = sender.deliver(records, stop).await?;
        let has_more = mark.has_more;
        if is_delivered {
            queue = spawn_blocking(move || queue.commit(mark)).await?;
        }
        let pause = if has_more { Duration::ZERO } else { INTERVAL };
        if stop.is_cancelled() || tokio::time::timeout(pause, stop.cancelled()).await.is_ok() {
            return Ok(spawn_blocking(move || queue.save()).await?);
        }
    }
}
