//! Closed loops through etcd's official Go client: runs `tests/tools/go-load`, and reads its report.

use std::process::Stdio;
use std::time::Duration;

use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader};
use tokio::process::Command;

use super::client::KeyLoad;
use super::drive::Tally;
use super::endpoint::Endpoint;
use super::failure::Failure;
use super::work::{FILLED, KvRequest};
use crate::tools;

/// The driver's flags for a kind of request, if it can send that kind.
pub(super) fn flags(request: KvRequest) -> Option<&'static [&'static str]> {
    match request {
        KvRequest::Put => Some(&["-put-every=1"]),
        KvRequest::Mixed => Some(&["-put-every=5"]),
        KvRequest::Get { serializable: false } => Some(&["-put-every=0"]),
        KvRequest::Get { serializable: true } => Some(&["-put-every=0", "-serializable"]),
        _ => None,
    }
}

/// Runs a load, and calls `started` after its warm-up.
pub(super) async fn drive(
    endpoint: &Endpoint,
    load: KeyLoad,
    started: impl FnOnce(),
) -> Result<Tally, Failure> {
    let mut child = command(endpoint, load)?.stdout(Stdio::piped()).kill_on_drop(true).spawn()?;
    let mut output = BufReader::new(child.stdout.take().expect("it is piped"));
    output.read_line(&mut String::new()).await?;
    started();
    let mut report = String::new();
    output.read_to_string(&mut report).await?;
    let status = child.wait().await?;
    let tally = parse(&report).filter(|_| status.success());
    tally.ok_or_else(|| Failure::Refused(format!("go-load gave no report ({status})")))
}

fn command(endpoint: &Endpoint, load: KeyLoad) -> Result<Command, Failure> {
    let missing = || Failure::NotBuilt("run `tests/tools/fetch target/tools`".to_owned());
    if endpoint.is_secure() {
        return Err(Failure::Endpoint("the Go client is run without TLS only".to_owned()));
    }
    let mut command = Command::new(tools::theirs("go-load").ok_or_else(missing)?);
    command.args(flags(load.request).expect("only jobs that suit the client are run")).args([
        format!("-clients={}", load.shape.clients),
        format!("-prefix={FILLED}"),
        format!("-keys={}", load.keys.max(1)),
        format!("-value-size={}", load.value_size),
        format!("-warm={}ms", load.warm.as_millis()),
        format!("-duration={}ms", load.shape.time.as_millis()),
    ]);
    command.args((0..load.shape.connections).map(|nth| endpoint.member(nth).authority()));
    Ok(command)
}

fn parse(report: &str) -> Option<Tally> {
    let (mut lines, mut tally) = (report.lines(), Tally::new());
    tally.time = Duration::from_micros(lines.next()?.parse().ok()?);
    for line in lines {
        let (micros, count) = line.split_once(' ')?;
        tally.latency.saturating_record_n(micros.parse().ok()?, count.parse().ok()?);
    }
    (tally.answered, tally.units) = (tally.latency.len(), tally.latency.len());
    Some(tally)
}
