//! The HTTP requests to one sink.

use std::io::Write as _;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use flate2::Compression;
use flate2::write::GzEncoder;
use reqwest::RequestBuilder;
use reqwest::header::{CONTENT_ENCODING, CONTENT_TYPE, RETRY_AFTER};

use crate::sink::answer::{Answer, Cause, Refusal};
use crate::sink::options::{Options, Protocol, Sink};
use crate::sink::record::Record;
use crate::sink::{bulk, otlp};

const ANSWER_BYTES_MAX: usize = 16 << 20;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Longer than the minute for which the bulk API waits for a shard before it answers for the others.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(75);
const RETRY_AFTER_MAX: Duration = Duration::from_secs(300);
/// After so many failures lines go without the template: a proxy may pass only the bulk API.
const TEMPLATE_TRIES: u32 = 3;

struct Response {
    status: u16,
    body: Vec<u8>,
    retry_after: Duration,
}

pub(crate) struct Sender {
    sink: Sink,
    http: reqwest::Client,
    node: Arc<str>,
    template_tries_left: u32,
}

impl Sender {
    pub(crate) fn new(sink: &Sink, options: &Options, node: &str) -> anyhow::Result<Self> {
        let mut http = reqwest::Client::builder()
            .user_agent(concat!("orchestrator/", env!("CARGO_PKG_VERSION")))
            .default_headers(options.headers.iter().cloned().collect())
            .redirect(reqwest::redirect::Policy::none())
            .connect_timeout(CONNECT_TIMEOUT)
            .timeout(REQUEST_TIMEOUT);

        if sink.url.scheme() == "https" {
            http = http.tls_backend_preconfigured(options.tls()?);
        } else {
            // reqwest wants both even for plain HTTP, also on a machine without CAs.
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
            template_tries_left: TEMPLATE_TRIES,
        })
    }

    pub(crate) fn has_daily_indexes(&self) -> bool {
        self.sink.protocol == Protocol::DailyIndexes
    }

    /// Sends lines. Returns the answer, and for how long the sink wants no further request.
    pub(crate) async fn post(
        &mut self,
        records: Vec<Record>,
    ) -> anyhow::Result<(Answer, Duration)> {
        if self.has_daily_indexes()
            && self.template_tries_left > 0
            && let Err(Refusal { reason, .. }) = self.create_template().await
        {
            return Ok((Answer::Refused(Cause::Unreachable.because(&reason)), Duration::ZERO));
        }

        let protocol = self.sink.protocol;
        let node = Arc::clone(&self.node);
        let count = records.len();
        let body = tokio::task::spawn_blocking(move || encode(protocol, &records, &node)).await?;

        let is_otlp = protocol == Protocol::Otlp;
        let media_type = if is_otlp { "application/x-protobuf" } else { "application/x-ndjson" };
        let request = self.http.post(self.sink.url.clone()).header(CONTENT_TYPE, media_type);
        let response = exchange(request.header(CONTENT_ENCODING, "gzip").body(body)).await;
        let retry_after = response.as_ref().map_or(Duration::ZERO, |response| response.retry_after);

        let answer = match response {
            Ok(Response { status, body, .. }) if is_otlp => otlp::answer(status, &body),
            Ok(Response { status, body, .. }) => bulk::answer(status, &body, count),
            Err(refusal) => Answer::Refused(refusal),
        };

        if let Answer::Refused(Refusal { cause: Cause::Unreachable | Cause::Busy, .. }) = answer {
            // The sink that comes back may be a new one.
            self.template_tries_left = TEMPLATE_TRIES;
            return Ok((answer, retry_after));
        }
        Ok((answer, Duration::ZERO))
    }

    /// Creates the index template. An existing one stays as its operator has made it, and a user who
    /// may only write documents goes on without one.
    async fn create_template(&mut self) -> Result<(), Refusal> {
        let mut url = self.sink.url.clone();
        url.set_path(&format!("/_index_template/{}", bulk::NAME));
        url.set_query(Some("create=true"));
        let request = self.http.put(url).header(CONTENT_TYPE, "application/json");
        let refusal = match exchange(request.body(bulk::template().to_string())).await {
            Ok(Response { status: status @ (429 | 500..), body, .. }) => {
                Refusal::of_response(status, &body)
            }
            Ok(_) => None,
            Err(refusal) if refusal.cause == Cause::Unreachable => return Err(refusal),
            Err(refusal) => Some(refusal),
        };

        let Some(refusal) = refusal else {
            self.template_tries_left = 0;
            return Ok(());
        };
        self.template_tries_left -= 1;
        if self.template_tries_left > 0 { Err(refusal) } else { Ok(()) }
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

async fn exchange(request: RequestBuilder) -> Result<Response, Refusal> {
    let mut response = request.send().await.map_err(|error| {
        let cause = if error.is_connect() { Cause::Unreachable } else { Cause::Busy };
        cause.because(&format!("{:#}", anyhow::Error::from(error.without_url())))
    })?;

    // The status counts even if the body breaks off.
    let mut body = Vec::new();
    while body.len() < ANSWER_BYTES_MAX
        && let Ok(Some(chunk)) = response.chunk().await
    {
        body.extend_from_slice(&chunk);
    }

    let seconds =
        response.headers().get(RETRY_AFTER).and_then(|value| value.to_str().ok()?.parse().ok());
    let retry_after = Duration::from_secs(seconds.unwrap_or(0)).min(RETRY_AFTER_MAX);
    Ok(Response { status: response.status().as_u16(), body, retry_after })
}
