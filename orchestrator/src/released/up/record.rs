//! What `up` records for `env` and `down`, as it was released, with IPv4 only.

use std::io;
use std::path::Path;

use ::api::Cidr;
pub use host::record::{KubeconfigEntry, StoreAccess};
use serde::{Deserialize, Serialize};
use serde_json::{from_value, to_value};

use super::footprint::Footprint;
use super::ranges::Ranges;

/// A running or once running cluster, as later commands need to know it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    pub store: StoreAccess,
    pub kubeconfig: Option<KubeconfigEntry>,
    pub ranges: Option<Ranges>,
    pub node: Option<NodeTrace>,
}

impl Record {
    /// The cluster's ranges.
    pub fn ranges(&self) -> Ranges {
        Ranges::of(self.current().ranges())
    }

    /// Reads the record of a data directory; `None` before the first start. It fails for a cluster
    /// with IPv6, whose ranges a later [`Self::write`] would lose.
    pub fn read(data_dir: &Path) -> io::Result<Option<Self>> {
        Ok(from_value(to_value(host::record::Record::read(data_dir)?)?)?)
    }

    /// Replaces the record.
    pub fn write(&self, data_dir: &Path) -> io::Result<()> {
        self.current().write(data_dir)
    }

    fn current(&self) -> host::record::Record {
        host::record::Record {
            store: self.store.clone(),
            kubeconfig: self.kubeconfig.clone(),
            ranges: self.ranges.map(Ranges::current),
            node: self.node.as_ref().map(NodeTrace::current),
        }
    }
}

/// The ranges and the name of the node that was set up on this machine.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeTrace {
    pub cluster_cidr: Cidr,
    pub service_cidr: Cidr,
    pub name: Option<String>,
}

impl NodeTrace {
    /// The trace of a node with these ranges and names.
    pub fn of(ranges: Ranges, footprint: &Footprint) -> Self {
        Self { cluster_cidr: ranges.cluster, service_cidr: ranges.service, name: footprint.name() }
    }

    /// The ranges it set up.
    pub fn ranges(&self) -> Ranges {
        Ranges { cluster: self.cluster_cidr, service: self.service_cidr }
    }

    pub(super) fn current(&self) -> host::record::NodeTrace {
        host::record::NodeTrace {
            cluster_cidr: self.cluster_cidr.into(),
            service_cidr: self.service_cidr.into(),
            name: self.name.clone(),
        }
    }
}
