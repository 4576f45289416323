//! Ships a node's logs to Elasticsearch, OpenSearch or an OTLP receiver.
//!
//! The kept logs are the queue: a sink that is away costs no memory, and misses nothing that retention
//! still holds. `queue` remembers how far each stream is shipped, `outbox` (*pure*) decides what is
//! sent, repeated or dropped, and `sender` makes the requests. `bulk` and `otlp` (*pure*) are the two
//! protocols. `shipper` is the loop around them, and `report` tells the operator how it goes.
//!
//! After a crash the last lines are sent again. Each has a fixed id, so Elasticsearch stores it once.

mod options;
mod shipper;
mod queue;
mod record;
mod outbox;
mod answer;
mod sender;
mod bulk;
mod otlp;
mod report;
#[cfg(test)]
mod tests;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use base::backoff::Backoff;
use metrics::{Counter, Family, Page};
use tokio::task::spawn_blocking;
use tokio_util::sync::CancellationToken;

use crate::archive::Archive;

pub use options::{Options, Sink};
use queue::{Progress, Queue};
pub use report::Report;
use report::Reporter;
use sender::Sender;

/// The folder in the data directory with each sink's positions and its report.
const DIRECTORY: &str = "log-sinks";
const RESTART_PAUSE_MIN: Duration = Duration::from_millis(100);
const RESTART_PAUSE_MAX: Duration = Duration::from_secs(60);

/// What the sinks have done with this node's lines.
#[derive(Debug, Clone, Default)]
pub struct Metrics {
    lines: Family<[(&'static str, String); 2], Counter>,
    failures: Family<[(&'static str, String); 1], Counter>,
    lost_bytes: Family<[(&'static str, String); 1], Counter>,
}

impl Metrics {
    pub fn report(&self, page: &mut Page) {
        page.include("log_sink_lines_total", self.lines.clone());
        page.include("log_sink_failures_total", self.failures.clone());
        page.include("log_sink_lost_bytes_total", self.lost_bytes.clone());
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

struct Counters {
    accepted: Counter,
    rejected: Counter,
    failures: Counter,
    lost_bytes: Counter,
}

/// Ships to all sinks until cancelled. A shipper that fails starts again at its saved positions.
#[tasks::boxed]
pub async fn run(
    options: &Options,
    archive: &Archive,
    node: &str,
    data_dir: &Path,
    metrics: &Metrics,
    stop: &CancellationToken,
) {
    let dir = data_dir.join(DIRECTORY);
    let data_dir = data_dir.to_owned();
    if let Ok(Err(error)) = spawn_blocking(move || report::remove_all(&data_dir)).await {
        logging::warn!(%error, dir = %dir.display(), "cannot remove old reports of log sinks");
    }

    let progress = Arc::new(Progress::new(archive.clone(), options.sinks.len()));
    let sinks = options.sinks.iter().enumerate().map(|(index, sink)| {
        let file = dir.join(format!("{:08x}.json", crc32fast::hash(sink.to_string().as_bytes())));
        let mut reporter = Reporter::new(sink, &file, metrics.of(sink));
        let progress = Arc::clone(&progress);
        async move {
            let mut backoff = Backoff::new(RESTART_PAUSE_MIN, RESTART_PAUSE_MAX);
            while !stop.is_cancelled() {
                let queue = Queue::new(Arc::clone(&progress), index, file.clone());
                let sender = Sender::new(sink, options, node);
                let shipping = async { shipper::run(queue, sender?, &mut reporter, stop).await };
                let Err(error) = shipping.await else { return };

                reporter.lines_wait(format!("{error:#}"));
                reporter.publish_now().await;
                stop.run_until_cancelled(backoff.wait()).await;
            }
        }
    });
    futures_util::future::join_all(Vec::from_iter(sinks)).await;
}
