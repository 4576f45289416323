//! The flag for the history of objects.

use std::time::Duration;

const RETENTION_DEFAULT: Duration = Duration::from_secs(3600);

/// Flags of the API server about history.
#[derive(Debug, Clone, Default, clap::Args)]
#[non_exhaustive]
pub struct HistoryOptions {
    /// How far `get --at` and `history` reach back; less while the store holds over 512 MiB or a
    /// quarter of its quota. 0 turns history off. Give all masters the same [default: 1h]
    #[arg(long, value_name = "DURATION", value_parser = retention)]
    history_retention: Option<Duration>,
}

impl HistoryOptions {
    pub(crate) fn retention(&self) -> Duration {
        self.history_retention.unwrap_or(RETENTION_DEFAULT)
    }
}

fn retention(text: &str) -> Result<Duration, &'static str> {
    let seconds = api::time::duration_seconds(text);
    let retention = seconds.and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
    retention.ok_or("expected a duration such as 30m or 48h, or 0")
}
