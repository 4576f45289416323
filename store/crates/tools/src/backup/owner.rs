//! The data directories of a timeline's cluster. They find the timeline that release 0.2 has
//! written, and show that a cluster was founded anew. `owner.json` names those of the timeline's
//! beginning, and each claim those of its own time.
//!
//! Cluster and member ids follow from flags, so a restored or a new cluster may have those of the
//! old one. The random incarnations of the data directories differ, and every member knows those of
//! the others (`rpc/peer/history`).

use std::collections::BTreeSet;

use bucket::Location;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Error, listing};

pub(super) const FILE: &str = "owner.json";
const FORMAT: u32 = 1;

/// A cluster, as one of its members knows it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Owner {
    format: u32,
    cluster: u64,
    incarnations: BTreeSet<u64>,
}

impl Owner {
    pub fn new(cluster: u64, incarnations: BTreeSet<u64>) -> Self {
        Self { format: FORMAT, cluster, incarnations }
    }

    pub(super) fn encode(&self) -> Bytes {
        serde_json::to_vec(self).expect("numbers are valid JSON").into()
    }

    /// `None` if the file is missing, invalid, or encrypted with another passphrase.
    pub(super) async fn read(timeline: &Location) -> Result<Option<Self>, Error> {
        match super::get(timeline, FILE).await {
            Err(Error::Passphrase(_) | Error::Damaged { .. }) => Ok(None),
            file => Ok(file?.and_then(|file| serde_json::from_slice(&file).ok())),
        }
    }

    /// A clone of the cluster passes this test, too.
    pub(super) fn is_same_cluster(&self, other: &Self) -> bool {
        (self.format, self.cluster) == (other.format, other.cluster)
            && !self.incarnations.is_disjoint(&other.incarnations)
    }

    /// The newest timeline of this cluster.
    pub(super) async fn timeline(&self, location: &Location) -> Result<Option<String>, Error> {
        for name in listing::timeline_names(location).await?.into_iter().rev() {
            let owner = Self::read(&location.below(&name)).await?;
            if owner.is_some_and(|owner| owner.is_same_cluster(self)) {
                return Ok(Some(name));
            }
        }
        Ok(None)
    }
}
