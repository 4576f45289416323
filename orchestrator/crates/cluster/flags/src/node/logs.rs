//! The node's flags for the logs that it keeps of its containers.

use std::time::Duration;

use api::Quantity;
use pod_logs::archive::Retention;

use crate::duration;

/// Flags for keeping and shipping logs.
#[derive(Debug, Clone, Default, clap::Args)]
pub struct LogFlags {
    /// Disk space for the compressed logs that the node keeps beyond rotation and the life of their
    /// pods. When it is full, the workload with the most logs loses its oldest ones first; 0 keeps
    /// none [default: 1Gi]
    #[arg(long, value_name = "BYTES", value_parser = bytes)]
    log_retention_size: Option<u64>,
    /// How long those logs are kept, e.g. 36h or 30d; 0 keeps none [default: 7d]
    #[arg(long, value_name = "DURATION", value_parser = duration::retention)]
    log_retention: Option<Duration>,
    #[command(flatten)]
    pub sinks: pod_logs::sink::Options,
}

impl LogFlags {
    /// How much is kept, and for how long.
    pub fn retention(&self) -> Retention {
        let mut retention = Retention::default();
        retention.bytes = self.log_retention_size.unwrap_or(retention.bytes);
        retention.age = self.log_retention.unwrap_or(retention.age);
        retention
    }
}

pub(super) fn bytes(text: &str) -> Result<u64, &'static str> {
    let bytes = Quantity::parse(text).and_then(|quantity| u64::try_from(quantity.units()).ok());
    // "500m" is half a byte.
    let bytes = bytes.filter(|bytes| *bytes == 0 || *bytes >= 4 << 10);
    bytes.ok_or("expected 0, or a size such as 500Mi or 10Gi")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_and_ages_are_read_as_people_write_them() {
        assert_eq!(
            ["0", "10Gi", "500m", "-1Gi"].map(|text| bytes(text).ok()),
            [Some(0), Some(10 << 30), None, None]
        );
        let hours = |text| duration::retention(text).ok().map(|age| age.as_secs() / 3600);
        assert_eq!(
            ["0", "36h", "30d", "7", "-1h"].map(hours),
            [Some(0), Some(36), Some(720), None, None]
        );
    }
}
