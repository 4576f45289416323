//! Which pulls may use a layer that is already on this node.
//!
//! An image's configuration names its layers by diff id, and may name any. So a layer that came with
//! a pushed image or with a pull secret is *restricted*: another pull has to download it, unless a
//! proof shows that it could.
//!
//! ```text
//! proofs/<layer>                 the layer is restricted
//! proofs/<layer>-<blob>          that pushed blob unpacks to this layer
//! proofs/<layer>-<hash>.source   that repository, or that pull secret, has brought this layer
//! ```

use std::path::PathBuf;

use super::content::{PROOFS, hex, layer_name};
use super::error::ImageError;
use super::store::ImageStore;
use super::stream::digest_of;

/// A layer that an image names, with the blob that is said to hold it.
#[derive(Debug, Clone)]
pub(super) struct Claim {
    pub(super) diff_id: String,
    pub(super) digest: String,
    pub(super) origin: Origin,
}

/// Where an image's manifest has come from.
#[derive(Debug, Clone)]
pub(super) enum Origin {
    /// The masters, which give a node a manifest only if its repository has all of its blobs.
    Pushed,
    /// A registry. `secret` is the fingerprint of the pod's pull secret, if one was used.
    Registry { repository: String, secret: Option<String> },
}

impl Claim {
    /// The digest that names its partial download. Whoever resumes one gets the bytes so far.
    pub(super) fn partial_id(&self) -> String {
        let scope = match &self.origin {
            Origin::Registry { secret: None, .. } => return self.digest.clone(),
            Origin::Registry { repository, .. } => repository,
            Origin::Pushed => "pushed",
        };
        digest_of(format!("{scope} {}", self.digest).as_bytes())
    }
}

impl ImageStore {
    /// Whether the layer is here, and the image may have it without a download.
    pub(super) fn may_reuse(&self, claim: &Claim) -> bool {
        // In this order, because a layer's restriction is written before the layer.
        if !self.has_layer(&claim.diff_id) {
            return false;
        }
        let needs_no_proof = match claim.origin {
            Origin::Pushed => claim.digest == claim.diff_id,
            Origin::Registry { .. } => !self.restriction(claim).exists(),
        };
        needs_no_proof || self.proofs(claim).iter().any(|proof| proof.exists())
    }

    /// Runs `unpack`, which verifies the claim, and notes what that proves.
    pub(super) fn prove(
        &self,
        claim: &Claim,
        unpack: impl FnOnce() -> Result<(), ImageError>,
    ) -> Result<(), ImageError> {
        if matches!(claim.origin, Origin::Registry { secret: None, .. }) {
            unpack()?;
            // Most layers have none.
            let _ = std::fs::remove_file(self.restriction(claim));
            return Ok(());
        }

        let mark = |path| std::fs::write(path, "").map_err(|error| self.failed("layer", error));
        if !self.has_layer(&claim.diff_id) {
            mark(self.restriction(claim))?;
        }
        unpack()?;
        self.proofs(claim).into_iter().try_for_each(mark)
    }

    fn restriction(&self, claim: &Claim) -> PathBuf {
        self.root().join(PROOFS).join(layer_name(&claim.diff_id))
    }

    /// The files of which any one proves the claim.
    fn proofs(&self, claim: &Claim) -> Vec<PathBuf> {
        let layer = layer_name(&claim.diff_id);
        let file = |digest: &str| self.root().join(PROOFS).join(format!("{layer}-{}", hex(digest)));
        let Origin::Registry { repository, secret } = &claim.origin else {
            return vec![file(&claim.digest)];
        };
        // The extension keeps them apart from a pushed blob whose content is the source's name.
        let sources = secret.iter().chain([repository]);
        sources.map(|source| file(&digest_of(source.as_bytes())).with_extension("source")).collect()
    }
}
