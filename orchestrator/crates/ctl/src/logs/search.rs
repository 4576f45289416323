//! A search in the logs of all nodes, by `/orchestrator/v1/logs`.

use std::process::ExitCode;

use anyhow::{Context as _, Result, bail};
use api::Object;
use jiff::Timestamp;
use jiff::tz::TimeZone;
use user_client::{Client, Discovery, Error, JSON, Lines, with_query};

use super::line::{Message, Printer};
use super::{Args, note};
use crate::exec::choose;
use crate::get::moment::Moment;
use crate::print;
use crate::select::{Target, split};

/// The server's largest `limit`.
pub(super) const LIMIT_MAX: i64 = 1_000_000;
const LIMIT_DEFAULT: i64 = 1000;
/// The nodes know the pods of these kinds by their owners, also after the workload is deleted.
const WORKLOADS: [&str; 7] = [
    "Deployment",
    "ReplicaSet",
    "StatefulSet",
    "DaemonSet",
    "Job",
    "CronJob",
    "ReplicationController",
];

/// The name and value of a parameter of the search.
type Parameter = (&'static str, String);

/// A search's answer, as it arrives.
pub(super) struct Answer {
    lines: Lines,
    /// A node has not answered, or only in part.
    is_incomplete: bool,
    /// Once all that is stored has come: whether there are older matches.
    truncated: Option<bool>,
}

/// Prints the matches.
pub(super) async fn run(client: &Client, args: &Args) -> Result<ExitCode> {
    let pods = match &args.pod {
        Some(word) => pods_of(client, word).await?,
        None => ("labelSelector", args.selector.clone().unwrap_or_default()),
    };
    let limit = args.tail.map_or(LIMIT_DEFAULT, limit_of);
    let mut answer = Answer::open(client, args, &[pods], limit, args.follow).await?;
    let printer = Printer::for_search(args);
    let mut out = String::new();
    let mut count = 0;
    loop {
        let text = match answer.lines.buffered() {
            Some(text) => text,
            None => {
                print::out(&std::mem::take(&mut out))?;
                answer.next().await?
            }
        };
        match serde_json::from_str(&text).context("the server's answer is malformed")? {
            Message::Line(line) => {
                count += usize::from(!line.context);
                printer.write(&mut out, &line, &text);
            }
            message => {
                print::out(&std::mem::take(&mut out))?;
                answer.take_note(message, count);
            }
        }
        if answer.truncated.is_some() && !args.follow {
            break;
        }
    }
    if count == 0 && limit > 0 && !answer.is_incomplete {
        let place = format!(" in {} namespace", client.namespace());
        note(&format!("No lines found{}.", if args.all_namespaces { "" } else { &place }));
    }
    Ok(exit_code(args, answer.is_incomplete))
}

pub(super) fn exit_code(args: &Args, is_incomplete: bool) -> ExitCode {
    if is_incomplete && !args.ignore_errors { ExitCode::FAILURE } else { ExitCode::SUCCESS }
}

pub(super) fn unreachable(node: &str, error: &str) -> String {
    format!("Warning: lines of node {node} may be missing: {error}")
}

pub(super) fn limit_of(tail: i64) -> i64 {
    if tail < 0 { LIMIT_MAX } else { tail.min(LIMIT_MAX) }
}

pub(super) async fn pods_of(client: &Client, word: &str) -> Result<Parameter> {
    if !word.contains('/') {
        return Ok(("pod", word.to_owned()));
    }
    let (kind, name) = split(word)?;
    let discovery = Discovery::fetch(client).await?;
    let resource = discovery.find(kind)?;
    let owner = ("owner", format!("{}/{name}", resource.kind));
    if resource.kind == "Pod" {
        return Ok(("pod", name.to_owned()));
    }
    if WORKLOADS.contains(&resource.kind.as_str()) {
        return Ok(owner);
    }
    let path = Target::named(resource, client.namespace(), name)?.path();
    let selector = Object::from_value(client.get(&path, JSON).await?)
        .and_then(|object| choose::selector(&object));
    Ok(selector.map_or(owner, |selector| ("labelSelector", selector)))
}

impl Answer {
    pub(super) async fn open(
        client: &Client,
        args: &Args,
        selection: &[Parameter],
        limit: i64,
        follow: bool,
    ) -> Result<Self> {
        let text = |value: &Option<String>| value.clone().unwrap_or_default();
        let time = |moment: Option<Moment>| -> Result<String> {
            let time = moment.map(|moment| moment.seen_from(Timestamp::now(), TimeZone::system()));
            Ok(time.transpose()?.map(|time| time.to_string()).unwrap_or_default())
        };
        let others = [
            ("namespace", if args.all_namespaces { "" } else { client.namespace() }.to_owned()),
            ("container", text(&args.container)),
            ("grep", text(&args.grep)),
            ("ignoreCase", args.ignore_case.to_string()),
            ("level", text(&args.level)),
            ("sinceTime", time(args.since)?),
            ("untilTime", time(args.until)?),
            ("context", args.context_lines.unwrap_or(0).to_string()),
            ("limit", limit.to_string()),
            ("follow", follow.to_string()),
        ];
        let parameters =
            selection.iter().chain(&others).map(|(name, value)| (*name, value.as_str()));
        let path = with_query("/orchestrator/v1/logs", &Vec::from_iter(parameters));
        match client.lines(&path, "application/jsonl, application/json").await {
            Err(error) if is_unknown_path(&error) => bail!(
                "{} cannot search logs, which needs a current orchestrator cluster: name one pod \
                 without the flags of a search, or use kubectl",
                client.server()
            ),
            lines => Ok(Self { lines: lines?, is_incomplete: false, truncated: None }),
        }
    }

    pub(super) async fn next(&mut self) -> Result<String> {
        self.lines.next().await?.context("the server has ended the search")
    }

    /// Handles a message that is no line, after `count` matches.
    fn take_note(&mut self, message: Message, count: usize) {
        match message {
            Message::Unreachable { node, error } => {
                self.is_incomplete = true;
                note(&unreachable(&node, &error));
            }
            Message::Reachable { node } => note(&format!("Node {node} answers again.")),
            Message::End { truncated, .. } => {
                self.truncated = Some(truncated);
                if truncated {
                    note(&format!(
                        "Only the newest {count} lines are shown; see older ones by --tail or --until."
                    ));
                }
            }
            Message::Line(_) | Message::Other => {}
        }
    }
}

/// Kubernetes authorizes an unknown path before it looks for it.
fn is_unknown_path(error: &Error) -> bool {
    error.code() == Some(404) || error.is_forbidden_path()
}
