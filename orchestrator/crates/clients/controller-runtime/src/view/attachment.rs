//! VolumeAttachments, CSINodes, and the names by which controller and kubelet know a CSI volume.

use serde::{Deserialize, Serialize};
use serde_json::Value;
use sha2::{Digest as _, Sha256};

use super::{Meta, View};

/// A VolumeAttachment: the intent to attach a volume to a node, and the result.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub struct VolumeAttachment {
    /// Metadata.
    #[serde(rename = "metadata")]
    pub meta: Meta,
    spec: Value,
    /// The status that the attacher reports.
    pub status: Value,
}

impl VolumeAttachment {
    /// The name of the PersistentVolume.
    pub fn volume(&self) -> Option<&str> {
        self.spec["source"]["persistentVolumeName"].as_str()
    }

    /// The name of the node.
    pub fn node(&self) -> &str {
        self.spec["nodeName"].as_str().unwrap_or_default()
    }

    /// Whether the volume is attached, and is to stay so.
    pub fn is_attached(&self) -> bool {
        self.status["attached"] == true && !self.meta.is_deleting()
    }
}

/// A CSINode: the drivers of one node.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub struct CsiNode {
    /// Metadata.
    #[serde(rename = "metadata")]
    pub meta: Meta,
    spec: Value,
}

impl CsiNode {
    /// The most volumes of a driver that the node can have attached, if there is a limit.
    pub fn attach_limit(&self, driver: &str) -> Option<usize> {
        let entry =
            self.spec["drivers"].as_array()?.iter().find(|entry| entry["name"] == driver)?;
        usize::try_from(entry["allocatable"]["count"].as_u64()?).ok()
    }
}

view!(VolumeAttachment, CsiNode);

/// A volume as its driver knows it.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct CsiVolume {
    /// The driver's name.
    pub driver: String,
    /// The driver's id of the volume.
    pub volume_handle: String,
}

impl CsiVolume {
    /// An inline volume, whose handle the node derives from the pod's uid and the volume's name.
    pub fn inline(driver: &str, pod_uid: &str, name: &str) -> Self {
        Self {
            driver: driver.to_owned(),
            volume_handle: format!("csi-{}", digest(&[pod_uid, name])),
        }
    }

    /// The volume's name in the status of a node.
    pub fn unique_name(&self) -> String {
        format!("kubernetes.io/csi/{}^{}", self.driver, self.volume_handle)
    }

    /// The name of the volume's VolumeAttachment for a node.
    pub fn attachment(&self, node: &str) -> String {
        format!("csi-{}", digest(&[&self.volume_handle, &self.driver, node]))
    }

    /// The volume's directory, relative to the kubelet's.
    pub fn directory(&self) -> String {
        let driver = self.driver.replace('/', "~");
        format!("plugins/kubernetes.io/csi/{driver}/{}", digest(&[&self.volume_handle]))
    }
}

fn digest(parts: &[&str]) -> String {
    hex::encode(Sha256::digest(parts.concat()))
}
