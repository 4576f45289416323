//! The flags `--log-sink`, `--log-sink-header` and `--log-sink-ca`.

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;

use anyhow::Context as _;
use reqwest::header::{HeaderName, HeaderValue};
use url::Url;

const OTLP_PORT: u16 = 4318;

#[derive(Debug, Clone, Default, PartialEq, Eq, clap::Args)]
#[group(id = "log-sink")]
#[non_exhaustive]
pub struct Options {
    /// Ship the logs of this node's pods: to Elasticsearch or OpenSearch, e.g.
    /// https://USER:PASSWORD@HOST:9200, or by OTLP, e.g. http://HOST:4318/v1/logs; may be repeated
    #[arg(long = "log-sink", value_name = "URL")]
    #[allow(rustdoc::bare_urls, reason = "this is the text of --help")]
    pub sinks: Vec<Sink>,
    /// A header for the requests to a single log sink, e.g. "Authorization: ApiKey KEY"; may be repeated
    #[arg(long = "log-sink-header", value_name = "NAME: VALUE", value_parser = header, requires = "sinks")]
    pub headers: Vec<(HeaderName, HeaderValue)>,
    /// The CAs of the log sinks' certificates, in PEM [default: the system's]
    #[arg(long = "log-sink-ca", value_name = "FILE", requires = "sinks")]
    pub ca: Option<PathBuf>,
}

impl Options {
    /// Fails for settings that cannot work.
    pub fn check(&self) -> anyhow::Result<()> {
        anyhow::ensure!(
            self.headers.is_empty() || self.sinks.len() == 1,
            "--log-sink-header needs exactly one --log-sink, so that no credential reaches another"
        );

        for (index, sink) in self.sinks.iter().enumerate() {
            let is_same = |other: &Sink| other.to_string() == sink.to_string();
            anyhow::ensure!(
                !self.sinks[..index].iter().any(is_same),
                "--log-sink {sink} is given twice"
            );
        }

        let is_tls = |sink: &Sink| sink.url.scheme() == "https";
        if self.ca.is_some() || self.sinks.iter().any(is_tls) {
            self.tls()?;
        }
        Ok(())
    }

    pub(crate) fn tls(&self) -> anyhow::Result<rustls::ClientConfig> {
        let Some(path) = &self.ca else {
            return base::tls::bundle::client(&[]).context("this machine needs --log-sink-ca");
        };
        let context = || format!("--log-sink-ca {}", path.display());
        let pem = std::fs::read(path).with_context(context)?;
        anyhow::ensure!(!pem.trim_ascii().is_empty(), "{}: the file is empty", context());
        base::tls::bundle::client(&pem).with_context(context)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Protocol {
    /// The bulk API, into an index of ours for each day.
    DailyIndexes,
    /// The bulk API, into the index or data stream that the URL names.
    NamedIndex,
    Otlp,
}

/// Where logs go. It prints without its credentials and query.
#[derive(Clone, PartialEq, Eq)]
pub struct Sink {
    /// The URL of the requests that carry lines.
    pub(crate) url: Url,
    pub(crate) protocol: Protocol,
}

impl FromStr for Sink {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let url = Url::parse(text).ok().filter(|url| matches!(url.scheme(), "http" | "https"));
        let mut url = url.ok_or("expected a URL that begins with http:// or https://")?;

        let (path, protocol) = match url.path().trim_end_matches('/') {
            "" if url.port() == Some(OTLP_PORT) => ("/v1/logs", Protocol::Otlp),
            "" | "/_bulk" => ("/_bulk", Protocol::DailyIndexes),
            path if path.ends_with("/_bulk") => (path, Protocol::NamedIndex),
            path if path.ends_with("/v1/logs") => (path, Protocol::Otlp),
            _ => {
                return Err(
                    "expected no path, /INDEX/_bulk, or for OTLP /v1/logs at the end".into()
                );
            }
        };
        let path = path.to_owned();
        url.set_path(&path);

        // With this parameter the bulk API would not say which lines it has stored.
        let parameters = url.query().into_iter().flat_map(|query| query.split('&'));
        let query =
            Vec::from_iter(parameters.filter(|pair| !pair.starts_with("filter_path="))).join("&");
        url.set_query(Some(query.as_str()).filter(|query| !query.is_empty()));
        Ok(Self { url, protocol })
    }
}

impl fmt::Display for Sink {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}{}", self.url.origin().ascii_serialization(), self.url.path())
    }
}

impl fmt::Debug for Sink {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, out)
    }
}

fn header(text: &str) -> Result<(HeaderName, HeaderValue), &'static str> {
    let pair = text.split_once(':').and_then(|(name, value)| {
        Some((name.trim().parse().ok()?, HeaderValue::from_bytes(value.trim().as_bytes()).ok()?))
    });
    let (name, mut value) = pair.ok_or("expected \"NAME: VALUE\"")?;
    value.set_sensitive(true);
    Ok((name, value))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_url_tells_the_protocol_and_prints_without_secrets() {
        for (given, printed, protocol) in [
            ("https://me:secret@es:9200", "https://es:9200/_bulk", Protocol::DailyIndexes),
            ("http://es/logs/_bulk?key=secret", "http://es/logs/_bulk", Protocol::NamedIndex),
            ("http://otel:4318/", "http://otel:4318/v1/logs", Protocol::Otlp),
            ("http://loki/otlp/v1/logs/", "http://loki/otlp/v1/logs", Protocol::Otlp),
        ] {
            let sink: Sink = given.parse().unwrap();
            assert_eq!((format!("{sink:?}").as_str(), sink.protocol), (printed, protocol));
        }
        let filtered: Sink = "http://es/_bulk?filter_path=took&pipeline=a".parse().unwrap();
        assert_eq!(filtered.url.query(), Some("pipeline=a"));
        for wrong in ["es:9200", "http://es/logs", "file:///_bulk"] {
            assert!(wrong.parse::<Sink>().is_err(), "{wrong}");
        }
    }
}
