//! The flags of the controllers, under upstream's names.

use std::time::Duration;

use controllers::GracePeriods;

/// A kubelet renews its Lease every 10 s, and needs a few more when its master fails.
const GRACE_MIN: Duration = Duration::from_secs(15);

/// Flags of the controllers. They count on the master that leads, so give all masters the same.
#[derive(Debug, Clone, Default, clap::Args)]
pub(crate) struct ControllerFlags {
    /// How long a node may be silent before it is NotReady and its pods leave their Services; at
    /// least 15s [default: 50s]
    #[arg(long, value_name = "DURATION", value_parser = grace_period)]
    node_monitor_grace_period: Option<Duration>,
}

impl ControllerFlags {
    pub(crate) fn grace_periods(&self) -> GracePeriods {
        let usual = GracePeriods::default();
        let silent_node = self.node_monitor_grace_period.unwrap_or(usual.silent_node);
        GracePeriods { silent_node, ..usual }
    }
}

fn grace_period(text: &str) -> Result<Duration, &'static str> {
    let period = super::pod_flags::duration(text)?;
    let too_short = "nodes report every 10s, so give at least 15s";
    Some(period).filter(|period| *period >= GRACE_MIN).ok_or(too_short)
}
