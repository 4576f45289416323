//! Says why a start takes long. The cluster stays up meanwhile, so that the cause can be mended.

use std::convert::Infallible;
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::path::Path;
use std::time::Duration;

use host::notify;
use host::progress::Progress;

const INTERVAL: Duration = Duration::from_secs(10);
/// After so many intervals systemd is told that the start is over: it would kill the process later.
const INTERVALS_UNTIL_STARTED: u32 = 6;
/// How much of the log's end is searched.
const TAIL_BYTES: u64 = 64 << 10;

/// Prints the log's latest warning at intervals, if it is a new one.
pub(crate) async fn report(log: &Path) -> Infallible {
    let start = std::fs::metadata(log).map_or(0, |file| file.len());
    let mut printed = String::new();
    let mut intervals = 0_u32;
    loop {
        tokio::time::sleep(INTERVAL).await;
        let tail = read_tail(log, start).unwrap_or_default();
        let cause = last_warning(&tail).unwrap_or("still starting");
        let line = format!("Not ready yet: {cause} (the log is {})", log.display());
        if line != printed {
            Progress::new().print(&line);
        }
        intervals = intervals.saturating_add(1);
        if intervals >= INTERVALS_UNTIL_STARTED {
            notify::ready(&line);
        }
        printed = line;
    }
}

fn read_tail(log: &Path, start: u64) -> io::Result<String> {
    let mut file = std::fs::File::open(log)?;
    let length = file.metadata()?.len();
    let start = if start > length { 0 } else { start }; // The log was rotated.
    file.seek(SeekFrom::Start(start.max(length.saturating_sub(TAIL_BYTES))))?;
    let mut tail = Vec::new();
    file.take(TAIL_BYTES).read_to_end(&mut tail)?;
    Ok(String::from_utf8_lossy(&tail).into_owned())
}

/// The message of the last warning or error of the orchestrator, without time, level and target.
fn last_warning(log: &str) -> Option<&str> {
    log.lines().rev().find_map(|line| {
        let after = |level| line.split_once(level).map(|(_, rest)| rest);
        let rest = after(" WARN orchestrator::").or_else(|| after(" ERROR orchestrator::"))?;
        rest.split_once(": ").map(|(_, message)| message)
    })
}
