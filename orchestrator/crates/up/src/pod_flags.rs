//! The node's flags for static pods and for the machine's shutdown.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context as _;
use jiff::SignedDuration;

use crate::config::absolute;
use kubelet::ShutdownGracePeriods;

#[derive(Debug, Clone, Default, clap::Args)]
pub(crate) struct PodFlags {
    /// Folder, or single file, of static pods: Pod manifests that this node runs by itself, and
    /// follows as they change [default: DATA_DIR/pod-manifests]
    #[arg(long, value_name = "PATH")]
    pod_manifest_path: Option<PathBuf>,
    /// Time for all pods to stop when the machine shuts down; 0 leaves them to the system. Keep it
    /// 30s below the service's TimeoutStopSec [default: 60s]
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    shutdown_grace_period: Option<Duration>,
    /// The last part of that time, in which static and system-critical pods stop [default: a quarter]
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    shutdown_grace_period_critical_pods: Option<Duration>,
}

impl PodFlags {
    /// Validates the flags and sets their part of `options`.
    pub(crate) fn apply(&self, options: &mut kubelet::Options) -> anyhow::Result<()> {
        options.pod_manifest_path = self.pod_manifest_path.as_deref().map(absolute).transpose()?;
        let total = self.shutdown_grace_period.unwrap_or_else(|| options.shutdown.total());
        let critical = self.shutdown_grace_period_critical_pods.unwrap_or(total / 4);
        options.shutdown = ShutdownGracePeriods::new(total, critical).with_context(|| {
            format!(
                "--shutdown-grace-period-critical-pods ({critical:?}) is a part of \
                 --shutdown-grace-period ({total:?}), and cannot be longer"
            )
        })?;
        Ok(())
    }
}

/// Parses a duration as Go writes it, or a number of seconds.
pub(crate) fn duration(text: &str) -> Result<Duration, &'static str> {
    let seconds = text.parse().map(SignedDuration::from_secs);
    let parsed = seconds.ok().or_else(|| text.parse().ok());
    let parsed = parsed.filter(|span| span.as_hours() < 24).and_then(|span| span.try_into().ok());
    parsed.ok_or("expected a duration below 24h, such as 30s or 1m30s")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_those_of_go_or_seconds() {
        for (text, seconds) in [("0", 0), ("0s", 0), ("45", 45), ("1m30s", 90), ("2h", 7200)] {
            assert_eq!(duration(text), Ok(Duration::from_secs(seconds)), "{text}");
        }
        for text in ["", "-1", "-5s", "soon", "9223372036854775807"] {
            assert!(duration(text).is_err(), "{text}");
        }
    }

    #[test]
    fn the_time_of_critical_pods_is_a_part_of_the_whole() {
        let periods = |total: Option<u64>, critical: Option<u64>| {
            let flags = PodFlags {
                shutdown_grace_period: total.map(Duration::from_secs),
                shutdown_grace_period_critical_pods: critical.map(Duration::from_secs),
                ..PodFlags::default()
            };
            let mut options = kubelet::Options::default();
            flags.apply(&mut options).ok().map(|()| options.shutdown)
        };
        assert_eq!(periods(None, None), Some(ShutdownGracePeriods::default()));
        assert_eq!(periods(Some(8), None), periods(Some(8), Some(2)));
        assert_eq!(periods(None, Some(61)), None);
    }
}
