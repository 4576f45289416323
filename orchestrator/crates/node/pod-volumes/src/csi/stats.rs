//! `NodeGetVolumeStats`: how full a published volume is, as its driver sees it.

use anyhow::{Context as _, ensure};

use super::Csi;
use super::root::{User, for_driver, target};
use super::rpc::{self, NodeGetVolumeStatsResponse, VolumeUsage};
use controller_runtime::view::CsiVolume;
use node_host::counters::Disk;

impl Csi {
    pub(crate) async fn volume_stats(&self, volume: &CsiVolume, uid: &str) -> anyhow::Result<Disk> {
        let driver = self.driver(&volume.driver)?;
        ensure!(driver.can(rpc::GET_VOLUME_STATS), "the driver has no statistics");
        let user = self.user_of(volume, uid).context("the volume is not published")?;

        let volume_id = volume.volume_handle.clone();
        let path = for_driver(&target(&user));
        let request = rpc::VolumePathRequest { volume_id, path };
        Ok(disk(&driver.call("NodeGetVolumeStats", request).await?))
    }

    fn user_of(&self, volume: &CsiVolume, uid: &str) -> Option<User> {
        self.state.lock().volumes.get(volume)?.keys().find(|user| user.0 == uid).cloned()
    }
}

/// Converts a driver's response. A unit that the driver leaves out is zero, as upstream.
fn disk(response: &NodeGetVolumeStatsResponse) -> Disk {
    let of = |unit| {
        let found = response.usage.iter().find(|usage| usage.unit == unit);
        let VolumeUsage { available, total, used, .. } = found.cloned().unwrap_or_default();
        [total, available, used].map(|count| count.try_into().unwrap_or(0))
    };
    let [capacity_bytes, available_bytes, used_bytes] = of(rpc::UNIT_BYTES);
    let [inodes, inodes_free, inodes_used] = of(rpc::UNIT_INODES);
    Disk { capacity_bytes, available_bytes, used_bytes, inodes, inodes_free, inodes_used }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;

    #[test]
    fn the_fields_are_those_of_the_specification() {
        // usage { available: 3, total: 10, used: 7, unit: BYTES }
        let wire: &[u8] = &[0x0a, 8, 0x08, 3, 0x10, 10, 0x18, 7, 0x20, 1];
        let found = disk(&NodeGetVolumeStatsResponse::decode(wire).expect("a message"));
        let none = Disk::default();
        assert_eq!(found, Disk { capacity_bytes: 10, available_bytes: 3, used_bytes: 7, ..none });
    }
}
