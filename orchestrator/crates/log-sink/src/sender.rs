//! Sends lines to a sink until it has accepted or rejected each.

use std::collections::VecDeque;
use std::io::Write as _;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use flate2::Compression;
use flate2::write::GzEncoder;
use reqwest::header::{CONTENT_ENCODING, CONTENT_TYPE, RETRY_AFTER};
use reqwest::{RequestBuilder, StatusCode};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::options::{Options, Protocol, Sink};
use crate::record::{Record, Verdict};
use crate::{Counters, bulk, otlp};

const REQUEST_BYTES: usize = 1 << 20;
const ANSWER_BYTES_MAX: usize = 16 << 20;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// At a stop, a request under way gets this long, or an OTLP receiver would get its lines twice.
const STOP_TIMEOUT: Duration = Duration::from_secs(1);
const BACKOFF_MIN: Duration = Duration::from_millis(500);
const BACKOFF_MAX: Duration = Duration::from_secs(15);
const RETRY_AFTER_MAX: Duration = Duration::from_secs(300);
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// A request that failed as a whole.
struct Failure {
    /// `None` without an answer.
    status: Option<StatusCode>,
    reason: String,
    retry_after: Duration,
}

impl From<String> for Failure {
    fn from(reason: String) -> Self {
        Self { status: None, reason, retry_after: Duration::ZERO }
    }
}

pub(crate) struct Sender {
    sink: Sink,
    http: reqwest::Client,
    node: Arc<str>,
    counters: Counters,
    /// Less than [`REQUEST_BYTES`] after the sink has found a request too large.
    request_bytes: usize,
    /// Zero while the sink works.
    backoff: Duration,
    has_template: bool,
    warned: Option<Instant>,
}

impl Sender {
    pub(crate) fn new(
        sink: &Sink,
        options: &Options,
        node: &str,
        counters: Counters,
    ) -> anyhow::Result<Self> {
        let mut http = reqwest::Client::builder()
            .user_agent(concat!("orchestrator/", env!("CARGO_PKG_VERSION")))
            .default_headers(options.headers.iter().cloned().collect())
            .redirect(reqwest::redirect::Policy::none())
            .connect_timeout(CONNECT_TIMEOUT)
            .timeout(REQUEST_TIMEOUT);
        if sink.url.scheme() == "https" {
            http = http.tls_backend_preconfigured(options.tls()?);
        } else {
            // reqwest wants both even for plain HTTP, also on a machine without authorities.
            base::tls::install_default();
            http = http.tls_certs_only([]);
        }
        if matches!(sink.url.host_str(), Some("localhost" | "127.0.0.1" | "[::1]")) {
            http = http.no_proxy();
        }
        Ok(Self {
            sink: sink.clone(),
            http: http.build().with_context(|| format!("--log-sink {sink}"))?,
            node: node.into(),
            counters,
            request_bytes: REQUEST_BYTES,
            backoff: Duration::ZERO,
            has_template: false,
            warned: None,
        })
    }

    /// Returns false if it was stopped before the sink had decided on all.
    pub(crate) async fn deliver(
        &mut self,
        records: Vec<Record>,
        stop: &CancellationToken,
    ) -> anyhow::Result<bool> {
        let mut unsent = VecDeque::from(records);
        self.request_bytes = (self.request_bytes * 2).min(REQUEST_BYTES);
        while !unsent.is_empty() {
            let mut bytes = 0;
            let fits = |record: &&Record| {
                bytes += record.bytes();
                bytes <= self.request_bytes
            };
            let count = unsent.iter().take_while(fits).count().max(1);
            let part = Vec::from_iter(unsent.drain(..count));
            let (protocol, node) = (self.sink.protocol, Arc::clone(&self.node));
            let encoded =
                tokio::task::spawn_blocking(move || (encode(protocol, &part, &node), part));
            let (body, part) = encoded.await?;
            let answer = tokio::select! {
                answer = self.post(body, count) => answer,
                () = async { stop.cancelled().await; tokio::time::sleep(STOP_TIMEOUT).await } => return Ok(false),
            };
            let (again, pause) = self.settle(part, answer);
            again.into_iter().rev().for_each(|record| unsent.push_front(record));
            if !pause.is_zero() && timeout(pause, stop.cancelled()).await.is_ok() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// The records to send again, and how long to wait before.
    fn settle(
        &mut self,
        part: Vec<Record>,
        answer: Result<Vec<Verdict>, Failure>,
    ) -> (Vec<Record>, Duration) {
        let is_otlp = self.sink.protocol == Protocol::Otlp;
        let verdicts =
            match answer.map_err(|failure| (failure.status.map(|code| code.as_u16()), failure)) {
                Ok(verdicts) => verdicts,
                Err((Some(413), _)) if part.len() > 1 => {
                    self.request_bytes = part.iter().map(Record::bytes).sum::<usize>() / 2;
                    return (part, Duration::ZERO);
                }
                Err((Some(413), failure)) => vec![Verdict::Rejected(failure.reason)],
                // OTLP forbids to repeat such a request.
                Err((Some(400), failure)) if is_otlp => {
                    vec![Verdict::Rejected(failure.reason); part.len()]
                }
                Err((_, failure)) => {
                    // The sink that comes back may be a new one.
                    self.has_template = false;
                    return (part, self.back_off(&failure.reason).max(failure.retry_after));
                }
            };
        let (mut again, mut delay) = (Vec::new(), None);
        for (record, verdict) in part.into_iter().zip(verdicts) {
            match verdict {
                Verdict::Accepted => _ = self.counters.accepted.inc(),
                Verdict::Rejected(_) if record.with_labels && !is_otlp => {
                    again.push(Record { with_labels: false, ..record });
                }
                Verdict::Rejected(reason) => {
                    self.counters.rejected.inc();
                    self.warn("rejects lines, which are not sent again", &reason);
                }
                Verdict::Later(reason) => {
                    again.push(record);
                    delay = Some(reason);
                }
            }
        }
        if let Some(reason) = delay {
            return (again, self.back_off(&reason));
        }
        if !std::mem::take(&mut self.backoff).is_zero() && self.warned.take().is_some() {
            logging::info!(sink = %self.sink, "the log sink takes lines again");
        }
        (again, Duration::ZERO)
    }

    fn back_off(&mut self, reason: &str) -> Duration {
        self.counters.failures.inc();
        self.warn("takes no lines now; they wait on the disk", reason);
        self.backoff = (self.backoff * 2).clamp(BACKOFF_MIN, BACKOFF_MAX);
        self.backoff
    }

    fn warn(&mut self, what: &str, reason: &str) {
        if self.warned.is_none_or(|last| last.elapsed() >= WARNING_INTERVAL) {
            logging::warn!(sink = %self.sink, reason, "the log sink {what}");
            self.warned = Some(Instant::now());
        }
    }

    async fn post(&mut self, body: Vec<u8>, count: usize) -> Result<Vec<Verdict>, Failure> {
        if self.sink.protocol == Protocol::DailyIndexes && !self.has_template {
            self.create_template().await?;
        }
        let request =
            self.http.post(self.sink.url.clone()).header(CONTENT_ENCODING, "gzip").body(body);
        if self.sink.protocol != Protocol::Otlp {
            let answer = exchange(request.header(CONTENT_TYPE, "application/x-ndjson")).await?;
            return Ok(bulk::verdicts(&answer, count)?);
        }
        let answer = exchange(request.header(CONTENT_TYPE, "application/x-protobuf")).await?;
        let partial =
            otlp::rejected(&answer).ok_or_else(|| "the answer is not OTLP's".to_owned())?;
        // OTLP does not say which ones; only their number matters.
        let rejected = usize::try_from(partial.rejected_log_records).unwrap_or(count).min(count);
        let mut verdicts = vec![Verdict::Rejected(partial.error_message); rejected];
        verdicts.resize(count, Verdict::Accepted);
        Ok(verdicts)
    }

    /// One that exists stays as its operator has made it. A user who may only write goes on without.
    async fn create_template(&mut self) -> Result<(), Failure> {
        let mut url = self.sink.url.clone();
        url.set_path(&format!("/_index_template/{}", bulk::NAME));
        url.set_query(Some("create=true"));
        let request = self.http.put(url).header(CONTENT_TYPE, "application/json");
        let is_final = |status: StatusCode| status.is_client_error() && status != 429;
        match exchange(request.body(bulk::template().to_string())).await {
            Err(failure) if !failure.status.is_some_and(is_final) => return Err(failure),
            _ => self.has_template = true,
        }
        Ok(())
    }
}

fn encode(protocol: Protocol, records: &[Record], node: &str) -> Vec<u8> {
    let body = match protocol {
        Protocol::DailyIndexes => bulk::encode(records, node, true),
        Protocol::NamedIndex => bulk::encode(records, node, false),
        Protocol::Otlp => otlp::encode(records, node),
    };
    let mut gzip = GzEncoder::new(Vec::new(), Compression::fast());
    gzip.write_all(&body).and_then(|()| gzip.finish()).expect("a Vec takes any bytes")
}

/// The body of a successful response.
async fn exchange(request: RequestBuilder) -> Result<Vec<u8>, Failure> {
    let describe =
        |error: reqwest::Error| format!("{:#}", anyhow::Error::from(error.without_url()));
    let mut response = request.send().await.map_err(describe)?;
    let mut body = Vec::new();
    while body.len() < ANSWER_BYTES_MAX
        && let Some(chunk) = response.chunk().await.map_err(describe)?
    {
        body.extend_from_slice(&chunk);
    }
    let status = response.status();
    if status.is_success() {
        return Ok(body);
    }
    let seconds =
        response.headers().get(RETRY_AFTER).and_then(|value| value.to_str().ok()?.parse().ok());
    Err(Failure {
        status: Some(status),
        reason: format!("{status}: {}", String::from_utf8_lossy(&body[..body.len().min(300)])),
        retry_after: Duration::from_secs(seconds.unwrap_or(0)).min(RETRY_AFTER_MAX),
    })
}
