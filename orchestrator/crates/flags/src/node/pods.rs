//! The node's flags for static pods and for the machine's shutdown.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context as _;

use crate::duration;
use host::absolute;
use kubelet::ShutdownGracePeriods;

/// Flags for static pods and the shutdown.
#[derive(Debug, Clone, Default, clap::Args)]
pub struct PodFlags {
    /// Folder, or single file, of static pods: Pod manifests that this node runs by itself, and
    /// follows as they change [default: DATA_DIR/pod-manifests]
    #[arg(long, value_name = "PATH")]
    pod_manifest_path: Option<PathBuf>,
    /// Time for all pods to stop when the machine shuts down; 0 leaves them to the system. Keep it
    /// 30s below the service's TimeoutStopSec [default: 60s]
    #[arg(long, value_name = "DURATION", value_parser = duration::below_a_day)]
    shutdown_grace_period: Option<Duration>,
    /// The last part of that time, in which static and system-critical pods stop [default: a quarter]
    #[arg(long, value_name = "DURATION", value_parser = duration::below_a_day)]
    shutdown_grace_period_critical_pods: Option<Duration>,
}

impl PodFlags {
    /// Where the static pods are, unless in the data directory.
    pub fn manifest_path(&self) -> anyhow::Result<Option<PathBuf>> {
        self.pod_manifest_path.as_deref().map(absolute).transpose()
    }

    /// The time that pods get when the machine shuts down.
    pub fn shutdown_periods(&self) -> anyhow::Result<ShutdownGracePeriods> {
        let total =
            self.shutdown_grace_period.unwrap_or_else(|| ShutdownGracePeriods::default().total());
        let critical = self.shutdown_grace_period_critical_pods.unwrap_or(total / 4);
        ShutdownGracePeriods::new(total, critical).with_context(|| {
            format!(
                "--shutdown-grace-period-critical-pods ({critical:?}) is a part of \
                 --shutdown-grace-period ({total:?}), and cannot be longer"
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_of_critical_pods_is_a_part_of_the_whole() {
        let periods = |total: Option<u64>, critical: Option<u64>| {
            let flags = PodFlags {
                shutdown_grace_period: total.map(Duration::from_secs),
                shutdown_grace_period_critical_pods: critical.map(Duration::from_secs),
                ..PodFlags::default()
            };
            flags.shutdown_periods().ok()
        };
        assert_eq!(periods(None, None), Some(ShutdownGracePeriods::default()));
        assert_eq!(periods(Some(8), None), periods(Some(8), Some(2)));
        assert_eq!(periods(None, Some(61)), None);
    }
}
