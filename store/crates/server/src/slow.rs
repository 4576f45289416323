//! Logs slow operations with the messages that etcd's operators look for: `request stats` for a
//! unary request, `apply request took too long` for a log entry.
//!
//! The lines name the RPC and its duration, but no keys, which may be private.

use std::time::Duration;

use base::duration::format_latency;
use store_config::SlowConfig;
use store_engine::logging;
use tonic::Code;

/// The thresholds.
pub struct Slow {
    config: SlowConfig,
}

impl Slow {
    pub fn new(config: SlowConfig) -> Self {
        Self { config }
    }

    /// A unary request was answered.
    pub(crate) fn request(&self, path: &str, code: Code, took: Duration) {
        if took <= self.config.request {
            return;
        }
        logging::warn!(
            "time spent" = format_latency(took),
            "response type" = path,
            code = ?code,
            "request stats"
        );
    }

    /// An entry of the log was applied; tells whether that was slow.
    pub fn apply(&self, commands: usize, took: Duration) -> bool {
        if took <= self.config.apply {
            return false;
        }
        logging::warn!(
            took = format_latency(took),
            "expected-duration" = format_latency(self.config.apply),
            commands,
            "apply request took too long"
        );
        true
    }
}
