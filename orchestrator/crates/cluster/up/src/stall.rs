//! Says why a start takes long. The cluster stays up meanwhile, so that the cause can be mended.

use std::path::Path;
use std::time::Duration;

use host::notify;
use host::progress::Progress;

const INTERVAL: Duration = Duration::from_secs(10);
/// After so many intervals systemd is told that the start is over: it would kill the process later.
const INTERVALS_UNTIL_STARTED: u32 = 6;

/// Prints the log's latest warning at intervals, if it is a new one.
pub(crate) async fn report(log: &Path) -> ! {
    _ = logging::take_last_warning(); // It is from before this start.
    let mut cause = "still starting".to_owned();
    let mut printed = String::new();
    let mut intervals = 0_u32;
    loop {
        tokio::time::sleep(INTERVAL).await;
        cause = logging::take_last_warning().unwrap_or(cause);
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
