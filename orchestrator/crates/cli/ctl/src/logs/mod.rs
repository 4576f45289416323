//! `logs`: one pod's log as kubectl prints it, or a search in the logs of all nodes.
//!
//! `pod` reads `pods/log`. `search` asks the API server's search for the pods of `selection`, `kept`
//! does so for a pod that is gone, and `line` prints what they find.

mod kept;
mod line;
mod pod;
mod search;
mod selection;

use std::io::Write as _;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Result, anyhow, ensure};
use user_client::{Client, Error, Options};

use crate::exec::choose;
use crate::flags::{GoFlag as _, duration};
use crate::get::moment::Moment;

const SEARCH: &str = "Search in all nodes, also in pods that are gone";
const EXAMPLES: &str = "\
With a pod and none of the flags of a search, this prints what kubectl does. If the pod is gone, it
prints the log that its node has kept. A word that names no pod is a pattern of names, as in stern.

Examples:
  orchestrator logs web-0 -f
  orchestrator logs deployment/web --all-pods -f       all its pods, and those to come
  orchestrator logs -l app=web --level error --since 1h
  orchestrator logs '^(web|api)-' -f -e /healthz       pods by a pattern, without some lines
  orchestrator logs -A --grep 'request_id=7f3a' -C 3
  orchestrator logs cronjob/backup --since 2d --until 1d -o json";

/// The flags of `logs`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES, group = clap::ArgGroup::new("patterns").multiple(true))]
pub struct Args {
    /// A pod, TYPE/NAME of a workload or Service, or a regular expression of pods' names [default:
    /// search the namespace]
    #[arg(value_name = "POD")]
    pod: Option<String>,
    /// The same as -c
    #[arg(value_name = "CONTAINER", conflicts_with = "container")]
    inline_container: Option<String>,
    /// The container [default: that of the annotation kubectl.kubernetes.io/default-container, or
    /// the first; in a search, all]
    #[arg(short, long, value_name = "NAME")]
    container: Option<String>,
    /// Print the logs of all containers of the pod
    #[arg(long, switch())]
    all_containers: bool,
    /// Go on printing new lines
    #[arg(short, long, switch())]
    follow: bool,
    /// Print the log of the container's run before the latest
    #[arg(short, long, switch())]
    previous: bool,
    /// Print only so many of the newest lines; -1 for all [default: all; in a search, 1000]
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    tail: Option<i64>,
    /// Only lines since then: a duration such as 5m or 2d, or a time such as 15:04
    #[arg(long, value_name = "TIME", value_parser = Moment::parse, conflicts_with = "since_time")]
    since: Option<Moment>,
    /// Only lines since a time in RFC 3339
    #[arg(long, value_name = "TIME")]
    since_time: Option<jiff::Timestamp>,
    /// Begin each line with its time
    #[arg(long, switch())]
    timestamps: bool,
    /// Begin each line with its pod and container [default: only in a search]
    #[arg(long, value_name = "BOOL", optional_value("true"), hide_possible_values = true)]
    prefix: Option<bool>,
    /// Print at most so many bytes of each container's log
    #[arg(long, value_name = "N", default_value_t = 0, hide_default_value = true)]
    limit_bytes: u64,
    /// Go on, and exit with 0, when a container or a node cannot be read
    #[arg(long, switch())]
    ignore_errors: bool,
    /// The most containers of a pod to follow at once; a search is one request
    #[arg(long, value_name = "N", default_value_t = 5)]
    max_log_requests: usize,
    /// How long to wait for a workload that has no pod yet, and with -f for a container to start
    #[arg(long, value_name = "DURATION", default_value = "20s", value_parser = duration)]
    pod_running_timeout: Duration,
    /// The pods with these labels, e.g. app=web
    #[arg(short = 'l', long, value_name = "SELECTOR", help_heading = SEARCH)]
    selector: Option<String>,
    /// The pods of all namespaces whose logs you may read
    #[arg(short = 'A', long, switch(), help_heading = SEARCH)]
    all_namespaces: bool,
    /// All pods of TYPE/NAME, not one of them
    #[arg(long, switch(), help_heading = SEARCH)]
    all_pods: bool,
    /// Only lines that match this regular expression, or one of several
    #[arg(long, value_name = "REGEX", allow_hyphen_values = true, help_heading = SEARCH)]
    #[arg(group = "patterns")]
    grep: Vec<String>,
    /// No lines that match this regular expression; may be repeated
    #[arg(short, long, value_name = "REGEX", allow_hyphen_values = true, help_heading = SEARCH)]
    #[arg(group = "patterns")]
    exclude: Vec<String>,
    /// Ignore case in --grep and --exclude
    #[arg(short, long, requires = "patterns", help_heading = SEARCH)]
    ignore_case: bool,
    /// Only lines and stack traces of this level or worse: trace, debug, info, warn, error, fatal
    #[arg(long, value_name = "LEVEL", help_heading = SEARCH)]
    level: Option<String>,
    /// Also print so many lines before and after each match
    #[arg(short = 'C', long, value_name = "N", help_heading = SEARCH)]
    context_lines: Option<u32>,
    /// Only lines until then, written as for --since
    #[arg(long, value_name = "TIME", value_parser = Moment::parse, help_heading = SEARCH)]
    until: Option<Moment>,
    /// Print each line as a JSON object, with its time, node, pod and level
    #[arg(short, long, value_name = "FORMAT", value_parser = ["json"], help_heading = SEARCH)]
    output: Option<String>,
    #[command(flatten)]
    pub(crate) options: Options,
}

impl Args {
    pub(crate) async fn run(mut self) -> Result<ExitCode> {
        self.container =
            self.inline_container.take().or(self.container).filter(|name| !name.is_empty());
        self.since = self.since_time.map(Moment::Instant).or(self.since);
        self.check()?;
        let client = Client::connect(&self.options).await?;
        let Some(word) = self.pod.as_deref() else {
            return search::run(&client, &self, None).await;
        };
        if self.is_search() {
            let pods = selection::select(&client, &self, word).await?;
            return search::run(&client, &self, Some(pods)).await;
        }
        let (pod, count) = match choose::pod(&client, word, self.pod_running_timeout).await {
            Ok(chosen) => chosen,
            Err(error) => return self.without_pod(&client, word, error).await,
        };
        if count > 1 {
            note(&format!("Found {count} pods, using pod/{}", pod.name()));
        }
        // An eviction removes the files that `pods/log` reads.
        if pod.text("/status/reason") == Some("Evicted")
            && let Some(code) = kept::run(&client, &self, pod.name(), pod.uid()).await?
        {
            return Ok(code);
        }
        pod::run(&client, &self, &pod).await.map(|()| ExitCode::SUCCESS)
    }

    /// Prints what the nodes have kept of `word`, or of the pods whose names contain it, or else
    /// fails as kubectl does.
    async fn without_pod(
        &self,
        client: &Client,
        word: &str,
        error: anyhow::Error,
    ) -> Result<ExitCode> {
        let refusal = error.downcast_ref::<Error>().cloned();
        if refusal.as_ref().is_none_or(|refusal| refusal.code() == Some(404))
            && let Some(code) = kept::run(client, self, word, "").await?
        {
            return Ok(code);
        }
        let Some(missing) = refusal.filter(|refusal| refusal.code() == Some(404)) else {
            return Err(error);
        };
        let needs_one_pod = self.previous || self.limit_bytes > 0;
        if !word.contains('/')
            && !needs_one_pod
            && let Some(pods) = selection::as_pattern(client, word).await
        {
            return search::run(client, self, Some(pods)).await;
        }
        Err(anyhow!(
            "error from server (NotFound): {} in namespace {:?}",
            missing.message(),
            client.namespace()
        ))
    }

    fn is_search(&self) -> bool {
        let texts = [&self.selector, &self.level, &self.output];
        self.pod.as_deref().is_none_or(selection::is_pattern)
            || self.all_pods
            || self.all_namespaces
            || !self.grep.is_empty()
            || !self.exclude.is_empty()
            || texts.iter().any(|text| text.is_some())
            || self.context_lines.is_some()
            || self.until.is_some()
    }

    fn check(&self) -> Result<()> {
        if let Some(name) = self.container.as_ref().filter(|_| self.all_containers) {
            anyhow::bail!(
                "--all-containers=true should not be specified with container name {name}"
            );
        }
        ensure!(
            self.tail.is_none_or(|tail| tail >= -1),
            "--tail must be greater than or equal to -1"
        );
        if let Some(word) = self.pod.as_ref().filter(|word| word.contains('/')) {
            ensure!(self.selector.is_none(), "{word} cannot be used with --selector");
            ensure!(!self.all_namespaces, "{word} cannot be used with --all-namespaces");
        }
        ensure!(!self.follow || self.until.is_none(), "--follow cannot be used with --until");
        if self.is_search() {
            ensure!(!self.previous, "--previous needs one pod: a search covers all runs anyway");
            ensure!(self.limit_bytes == 0, "--limit-bytes needs one pod: limit a search by --tail");
        }
        Ok(())
    }
}

/// The error for an answer that breaks off. The cause would only be TLS's or HTTP's word for that.
pub(crate) fn broken_off(error: Error) -> Error {
    match error {
        Error::Unreachable { server, .. } => {
            Error::Other(format!("the connection to the server {server} was lost"))
        }
        other => other,
    }
}

/// Writes a line to standard error.
fn note(text: &str) {
    let _ = writeln!(std::io::stderr(), "{}", line::as_text(text));
}
