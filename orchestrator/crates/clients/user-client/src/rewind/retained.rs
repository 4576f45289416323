//! The volume that a deleted claim has left behind, by the reclaim policy `Retain`. Pure.
//!
//! The claim is created first, and names the volume. It stays Pending until the volume names it too,
//! so its pods never start on an empty one, even if the user may not patch PersistentVolumes.

use object_model::Object;
use serde_json::{Value, json};

use crate::rewind::past::Versions;
use crate::rewind::text;
use crate::rewind::trash::unbind;

pub(crate) const VOLUME_NAME: &str = "/spec/volumeName";

pub(crate) struct Retained {
    pub(crate) volume: String,
    /// The volume's reference to the deleted claim.
    claim_ref: Value,
}

impl Retained {
    /// Looks for a deleted claim's volume in the server's list.
    pub(crate) fn find(claim: &Versions, retained: &Value) -> Option<Self> {
        let past = claim.past.as_ref()?;
        // After an earlier rewind the volume refers to a later claim of the name.
        let item = retained.as_array()?.iter().find(|item| {
            let was_bound = item["volume"].as_str() == past.text(VOLUME_NAME);
            item["claimRef"]["uid"] == past.uid()
                || (was_bound && item["claimRef"]["name"] == past.name())
        })?;

        let claim_ref = item["claimRef"].clone();
        Some(Self { volume: text(&item["volume"]).to_owned(), claim_ref })
    }

    pub(crate) fn is_requested_by(&self, claim: &Object) -> bool {
        claim.text(VOLUME_NAME) == Some(&self.volume)
    }

    pub(crate) fn is_bound_to(&self, claim: &Object) -> bool {
        self.claim_ref["uid"] == claim.uid()
    }

    /// Turns the claim as it was into one that waits for this volume.
    pub(crate) fn request_in(&self, claim: &mut Object) {
        unbind(claim);
        claim.set(VOLUME_NAME, self.volume.as_str());
    }

    /// The JSON patch that gives the volume to the new claim, unless another has got it meanwhile.
    /// `None` if the reference has no uid, since the name then suffices.
    pub(crate) fn handover(&self, claim_uid: &Value) -> Option<Value> {
        Some(json!([
            {"op": "test", "path": "/spec/claimRef/uid", "value": self.claim_ref.get("uid")?},
            {"op": "replace", "path": "/spec/claimRef/uid", "value": claim_uid},
        ]))
    }
}
