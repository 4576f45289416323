//! A search in the logs of all nodes, by `/orchestrator/v1/logs`.

use std::process::ExitCode;

use anyhow::{Context as _, Result, bail};
use jiff::Timestamp;
use jiff::tz::TimeZone;
use user_client::{Client, Error, Lines, with_query};

use super::line::{Message, Printer};
use super::{Args, broken_off, note};
use crate::get::moment::Moment;
use crate::print;

/// The server's largest `limit`.
pub(super) const LIMIT_MAX: i64 = 1_000_000;
const LIMIT_DEFAULT: i64 = 1000;
/// The parameters that a server of an earlier release ignores. A later one confirms them.
const NEWER_PARAMETERS: [&str; 2] = ["podPattern", "exclude"];

/// The name and value of a parameter of the search.
pub(super) type Parameter = (&'static str, String);

/// A search's answer, as it arrives.
pub(super) struct Answer {
    lines: Lines,
    /// A node has not answered, or only in part.
    is_incomplete: bool,
    /// Once all that is stored has come: whether there are older matches.
    truncated: Option<bool>,
}

/// Prints the matches in the logs of `pods`, or of all.
pub(super) async fn run(client: &Client, args: &Args, pods: Option<Parameter>) -> Result<ExitCode> {
    let labels = args.selector.clone().map(|selector| ("labelSelector", selector));
    let selection = Vec::from_iter(pods.into_iter().chain(labels));
    let limit = args.tail.map_or(LIMIT_DEFAULT, limit_of);
    let mut answer = Answer::open(client, args, &selection, limit, args.follow).await?;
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

/// One regular expression that matches where any of `patterns` does.
fn any_of(patterns: &[String]) -> String {
    match patterns {
        [one] => one.clone(),
        _ => Vec::from_iter(patterns.iter().map(|pattern| format!("(?:{pattern})"))).join("|"),
    }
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
            ("grep", any_of(&args.grep)),
            ("exclude", any_of(&args.exclude)),
            ("ignoreCase", args.ignore_case.to_string()),
            ("level", text(&args.level)),
            ("sinceTime", time(args.since)?),
            ("untilTime", time(args.until)?),
            ("context", args.context_lines.unwrap_or(0).to_string()),
            ("limit", limit.to_string()),
            ("follow", follow.to_string()),
        ];
        Self::request(client, &[selection, &others].concat()).await
    }

    pub(super) async fn request(client: &Client, parameters: &[Parameter]) -> Result<Self> {
        let pairs = parameters.iter().map(|(name, value)| (*name, value.as_str()));
        let path = with_query("/orchestrator/v1/logs", &Vec::from_iter(pairs));
        let mut answer = match client.lines(&path, "application/jsonl, application/json").await {
            Err(error) if is_unknown_path(&error) => bail!(
                "{} cannot search logs, which needs a current orchestrator cluster: name one pod \
                 without the flags of a search, or use kubectl",
                client.server()
            ),
            lines => Self { lines: lines?, is_incomplete: false, truncated: None },
        };
        let newer = newer_of(parameters);
        if !newer.is_empty() && !confirms(&answer.next().await?, &newer) {
            bail!(
                "{} runs an earlier release, which knows neither --exclude nor patterns of pods: \
                 upgrade the masters",
                client.server()
            );
        }
        Ok(answer)
    }

    pub(super) async fn next(&mut self) -> Result<String> {
        self.lines.next().await.map_err(broken_off)?.context("the server has ended the search")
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
            Message::Applied { .. } | Message::Line(_) | Message::Other => {}
        }
    }
}

/// The names of those that are set and among [`NEWER_PARAMETERS`].
fn newer_of(parameters: &[Parameter]) -> Vec<&'static str> {
    let set = parameters.iter().filter(|(_, value)| !value.is_empty());
    set.map(|(name, _)| *name).filter(|name| NEWER_PARAMETERS.contains(name)).collect()
}

/// Whether the first line of an answer says that the server applies these parameters.
fn confirms(first_line: &str, names: &[&str]) -> bool {
    let Ok(Message::Applied { parameters }) = serde_json::from_str(first_line) else {
        return false;
    };
    names.iter().all(|name| parameters.iter().any(|applied| applied == name))
}

/// Kubernetes authorizes an unknown path before it looks for it.
fn is_unknown_path(error: &Error) -> bool {
    error.code() == Some(404) || error.is_forbidden_path()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_that_does_not_confirm_a_newer_parameter_is_not_believed() {
        let parameters = [("grep", "a".into()), ("podPattern", String::new())];
        assert!(newer_of(&parameters).is_empty());
        let newer = newer_of(&[("exclude", "a".into()), ("podPattern", "b".into())]);
        assert!(confirms(r#"{"type":"applied","parameters":["podPattern","exclude"]}"#, &newer));
        for first_line in [
            r#"{"type":"applied","parameters":["exclude"]}"#,
            r#"{"type":"line","text":"a"}"#,
            r#"{"type":"end","truncated":false}"#,
        ] {
            assert!(!confirms(first_line, &newer), "{first_line}");
        }
    }
}
