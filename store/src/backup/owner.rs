//! Which timeline belongs to this cluster: the file `owner.json`.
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
pub(crate) struct Owner {
    format: u32,
    cluster: u64,
    incarnations: BTreeSet<u64>,
}

impl Owner {
    pub(crate) fn new(cluster: u64, incarnations: BTreeSet<u64>) -> Self {
        Self { format: FORMAT, cluster, incarnations }
    }

    pub(super) fn encode(&self) -> Bytes {
        serde_json::to_vec(self).expect("numbers are valid JSON").into()
    }

    /// The newest timeline of this cluster. One whose file is missing or invalid is nobody's.
    pub(super) async fn timeline(&self, location: &Location) -> Result<Option<String>, Error> {
        for name in listing::timeline_names(location).await?.into_iter().rev() {
            let file = location.below(&name).get(FILE).await.map_err(Error::location)?;
            let owner: Option<Self> = file.and_then(|file| serde_json::from_slice(&file).ok());
            if owner.is_some_and(|owner| {
                (owner.format, owner.cluster) == (self.format, self.cluster)
                    && !owner.incarnations.is_disjoint(&self.incarnations)
            }) {
                return Ok(Some(name));
            }
        }
        Ok(None)
    }
}
