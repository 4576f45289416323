//! What a machine knows of the cluster that it belongs to: one file in its data directory.

use std::io;
use std::net::SocketAddr;
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::Settings;
use api::{IpRange, IpRanges};
use base::file::damaged;

const FILE: &str = "membership.json";

/// What a machine does in the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// It runs pods, and holds no key but its own.
    Node,
    /// It also has a member of the store and the control plane.
    Master,
}

impl Role {
    pub(crate) const ALL: [Self; 2] = [Self::Node, Self::Master];
}

impl std::fmt::Display for Role {
    fn fmt(&self, to: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        to.write_str(match self {
            Self::Node => "node",
            Self::Master => "master",
        })
    }
}

/// A machine's place in its cluster, as last seen.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Membership {
    /// What it does.
    pub role: Role,
    /// The `HOST:PORT` that it joined at; none on the first master.
    pub joined_at: Option<String>,
    /// The API servers of the masters, at the addresses by which this machine reaches them.
    pub masters: Vec<SocketAddr>,
    /// Its subnet of the primary pod range.
    pub pod_cidr: IpRange,
    /// The cluster's settings.
    pub settings: Settings,
}

impl Membership {
    /// The machine's subnets of the pod ranges of all families.
    pub fn pod_cidrs(&self) -> IpRanges {
        self.settings.cluster_cidr.node_ranges(self.pod_cidr)
    }

    /// Reads it from a data directory; `None` if the machine belongs to no cluster yet.
    pub fn read(data_dir: &Path) -> io::Result<Option<Self>> {
        let path = data_dir.join(FILE);
        match std::fs::read(&path) {
            Ok(text) => serde_json::from_slice(&text).map(Some).map_err(|why| damaged(&path, why)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Replaces the file.
    pub fn write(&self, data_dir: &Path) -> io::Result<()> {
        let mut text = serde_json::to_vec_pretty(self)?;
        text.push(b'\n');
        base::file::write_atomic(&data_dir.join(FILE), &text, 0o600)
    }
}
