//! Which pulls may use a layer that is already on this node.
//!
//! An image's configuration names its layers by diff id, and may name any. So an image must not get
//! a pushed layer of another namespace just by naming it. The masters have checked that an image's
//! repository has each of its blobs; the node must know that such a blob unpacks to that layer.
//!
//! ```text
//! proofs/<layer>           the layer has come only with pushed images
//! proofs/<layer>-<blob>    this node has unpacked that blob, and got this layer
//! ```

use std::path::PathBuf;

use super::content::{PROOFS, hex, layer_name};
use super::error::ImageError;
use super::store::ImageStore;

/// A layer that an image names, with the blob that is said to hold it.
#[derive(Debug, Clone)]
pub(super) struct Claim {
    pub(super) diff_id: String,
    pub(super) digest: String,
    /// Whether the image was pushed to the cluster.
    pub(super) is_pushed: bool,
}

impl ImageStore {
    /// Whether the layer is here, and the image may have it without a download.
    pub(super) fn may_reuse(&self, claim: &Claim) -> bool {
        self.has_layer(&claim.diff_id)
            && match claim.is_pushed {
                true => claim.digest == claim.diff_id || self.proof(claim).exists(),
                false => !self.restriction(claim).exists(),
            }
    }

    /// Runs `unpack`, which verifies the claim, and notes what that proves.
    pub(super) fn prove(
        &self,
        claim: &Claim,
        unpack: impl FnOnce() -> Result<(), ImageError>,
    ) -> Result<(), ImageError> {
        let mark = |path| std::fs::write(path, "").map_err(|error| self.failed("layer", error));
        if !claim.is_pushed {
            unpack()?;
            // Most layers have none.
            let _ = std::fs::remove_file(self.restriction(claim));
            return Ok(());
        }
        if !self.has_layer(&claim.diff_id) {
            mark(self.restriction(claim))?;
        }
        unpack()?;
        mark(self.proof(claim))
    }

    fn restriction(&self, claim: &Claim) -> PathBuf {
        self.root().join(PROOFS).join(layer_name(&claim.diff_id))
    }

    fn proof(&self, claim: &Claim) -> PathBuf {
        self.root().join(PROOFS).join(format!(
            "{}-{}",
            layer_name(&claim.diff_id),
            hex(&claim.digest)
        ))
    }
}
