//! The flags of the controllers, of the manifests folder and of a federation's hub.

use std::path::PathBuf;
use std::time::Duration;

use crate::duration;

/// Flags of the controllers. With `up` they hold for all masters.
#[derive(Debug, Clone, Default, clap::Args)]
pub struct ControllerFlags {
    /// How long a node may be silent before it is NotReady and its pods leave their Services; at
    /// least 15s [default: 50s]
    #[arg(long, value_name = "DURATION", value_parser = duration::node_grace_period)]
    pub node_monitor_grace_period: Option<Duration>,
}

/// VolumeSnapshots.
#[derive(Debug, Clone, Copy, Default, clap::Args)]
pub struct VolumeSnapshotFlags {
    /// As --disable volume-snapshot-crds, for this master alone
    #[arg(long, hide = true)]
    pub no_volume_snapshot_definitions: bool,
}

/// Where the manifests are.
#[derive(Debug, Clone, Default, clap::Args)]
#[non_exhaustive]
pub struct ManifestFlags {
    /// Folder whose YAML, JSON and Jsonnet files are kept applied; removing a file deletes what it
    /// created, except namespaces, claims, volumes and CRDs. Each master has its own [default: DATA_DIR/manifests]
    #[arg(long, value_name = "DIR")]
    pub manifests_dir: Option<PathBuf>,
}

/// Flags of a hub.
#[derive(Debug, Clone, Default, clap::Args)]
#[non_exhaustive]
pub struct HubFlags {
    /// Makes a new cluster a hub, and refuses any other that is none.
    #[arg(skip)]
    pub is_required: bool,
    /// How long a member of the federation may be silent before it is unhealthy [default: 40s]
    #[arg(long, value_name = "DURATION", value_parser = duration::member_grace_period)]
    #[doc(hidden)]
    pub member_grace_period: Option<Duration>,
}
