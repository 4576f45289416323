//! The logs of one pod, from `pods/log`, byte for byte as kubectl prints them. Only a terminal
//! gets them escaped.

use std::io::{self, IsTerminal as _};
use std::time::Duration;

use anyhow::{Result, ensure};
use api::Object;
use bytes::Bytes;
use http::Request;
use http_body_util::BodyExt as _;
use jiff::Timestamp;
use jiff::tz::TimeZone;
use tokio::time::Instant;
use user_client::{Client, Error, escape, with_query};

use super::line::as_text;
use super::{Args, broken_off, note};
use crate::exec::choose;
use crate::get::moment::Moment;
use crate::print::{self, text};

/// Between two attempts to follow a container that has not started.
const RETRY: Duration = Duration::from_secs(1);
/// A longer line is printed before its end has come.
const LINE_BYTES_MAX: usize = 1 << 20;

pub(super) async fn run(client: &Client, args: &Args, pod: &Object) -> Result<()> {
    let containers = if args.all_containers {
        let lists = ["/spec/initContainers", "/spec/containers", "/spec/ephemeralContainers"];
        let all = lists.into_iter().flat_map(|list| pod.items(list));
        all.map(|container| text(&container["name"]).to_owned()).collect()
    } else {
        vec![choose::container(pod, args.container.as_deref(), false)?]
    };
    let is_shared = args.follow && containers.len() > 1;
    let copies = containers.iter().map(|name| print_log(client, args, (pod, name), is_shared));
    if !is_shared {
        for copy in copies {
            copy.await?;
        }
        return Ok(());
    }
    ensure!(
        containers.len() <= args.max_log_requests,
        "you are attempting to follow {} log streams, but maximum allowed concurrency is {}, use \
         --max-log-requests to increase the limit",
        containers.len(),
        args.max_log_requests
    );
    futures_util::future::try_join_all(copies).await.map(drop)
}

/// Prints one container's log. If the output `is_shared` with others, it does so in whole lines.
async fn print_log(
    client: &Client,
    args: &Args,
    (pod, container): (&Object, &str),
    is_shared: bool,
) -> Result<()> {
    let path = path(client, args, pod, container)?;
    let start = Instant::now();
    let prefix = format!("[pod/{}/{container}] ", pod.name());
    let prefix = if args.prefix == Some(true) { prefix.as_str() } else { "" };
    loop {
        let Err(error) = copy(client, &path, prefix, is_shared).await else { return Ok(()) };
        match error.downcast_ref::<Error>() {
            Some(cause) if args.ignore_errors => {
                return Ok(print::out(&format!("error: {}\n", as_text(&cause.message())))?);
            }
            Some(cause @ Error::Status(_))
                if args.follow && start.elapsed() + RETRY < args.pod_running_timeout =>
            {
                note(&cause.message());
                tokio::time::sleep(RETRY).await;
            }
            _ => return Err(error),
        }
    }
}

fn path(client: &Client, args: &Args, pod: &Object, container: &str) -> Result<String> {
    let flag = |is_set| if is_set { "true" } else { "" };
    let number = |number: Option<i64>| number.map(|number| number.to_string()).unwrap_or_default();
    let (seconds, time) = match args.since {
        None => (None, String::new()),
        Some(Moment::Ago(age)) => (Some(age.round(jiff::Unit::Second)?.as_secs()), String::new()),
        Some(moment) => {
            (None, api::time::seconds(moment.seen_from(Timestamp::now(), TimeZone::system())?))
        }
    };
    let namespace = escape(client.namespace());
    let name = escape(pod.name());
    let parameters = [
        ("container", container),
        ("follow", flag(args.follow)),
        ("previous", flag(args.previous)),
        ("timestamps", flag(args.timestamps)),
        ("tailLines", &number(args.tail.filter(|tail| *tail >= 0))),
        ("limitBytes", &number(args.limit_bytes.try_into().ok().filter(|bytes| *bytes > 0))),
        ("sinceSeconds", &number(seconds.filter(|seconds| *seconds > 0))),
        ("sinceTime", &time),
    ];
    Ok(with_query(&format!("/api/v1/namespaces/{namespace}/pods/{name}/log"), &parameters))
}

async fn copy(client: &Client, path: &str, prefix: &str, is_shared: bool) -> Result<()> {
    let mut body = client.open(Request::get(path).body(Bytes::new())?).await?;
    let mut out = Vec::new();
    let mut is_within_line = false;
    let is_terminal = io::stdout().is_terminal();
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|error| broken_off(client.error(&error)))?;
        let data = frame.into_data().unwrap_or_default();
        for part in data.split_inclusive(|byte| *byte == b'\n') {
            if !std::mem::replace(&mut is_within_line, !part.ends_with(b"\n")) {
                out.extend_from_slice(prefix.as_bytes());
            }
            out.extend_from_slice(part);
        }
        let whole = out.iter().rposition(|byte| *byte == b'\n').map_or(0, |end| end + 1);
        let awaits_end = (is_shared || is_terminal) && out.len() - whole < LINE_BYTES_MAX;
        write(out.drain(..if awaits_end { whole } else { out.len() }).as_slice(), is_terminal)?;
    }
    Ok(write(&out, is_terminal)?)
}

fn write(lines: &[u8], is_terminal: bool) -> io::Result<()> {
    if !is_terminal {
        return print::out(lines);
    }
    print::out(&Vec::from_iter(String::from_utf8_lossy(lines).split('\n').map(as_text)).join("\n"))
}
