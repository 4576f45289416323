//! A local cluster: many machines on this one, by `up --masters 3 --nodes 5`.
//!
//! A machine is a set of namespaces and a directory. The `up` in it is the one that a real machine
//! runs, and joins by a token like any other; nothing in the cluster knows that it is local.
//!
//! ```text
//! DATA_DIR/machines.json      the machines and their network
//!          images/            one image store for all, so `image import` reaches every node
//!          manifests/         applied by the masters
//!          machines/NAME/     config.yaml   the flags of its `up`
//!                             data/         its data directory
//!                             output        what its `up` has printed
//!                             log/          its /var/log
//! ```
//!
//! Reading order: `layout` lists the machines and `flags` (*pure*) gives each its flags; `machine`
//! makes the namespaces and `network` connects them, with `relay` for what listens on a loopback;
//! `started` follows the `up` of one machine, `supervisor` is that of all, `down` is `down`, and
//! `commands` has all other commands.

mod commands;
mod down;
mod flags;
mod layout;
mod machine;
mod network;
mod relay;
mod started;
mod supervisor;

use std::path::Path;

pub use commands::{Command, on_master, restore, status};
pub use down::run as down;
pub use flags::Flags;
pub use supervisor::run as up;

/// The flags that make `up` start a local cluster.
#[derive(Debug, Clone, Copy, Default, clap::Args)]
#[non_exhaustive]
pub struct LocalOptions {
    /// Run this many masters on this machine, each in namespaces of its own; 3 tolerate the failure
    /// of one. A later `up` starts the same machines, and a larger number adds some
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u8).range(1..=7))]
    pub masters: Option<u8>,
    /// Run this many further nodes on this machine, which join the masters by token
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u8).range(..=100))]
    pub nodes: Option<u8>,
}

impl LocalOptions {
    /// Whether either flag is given.
    pub fn is_requested(self) -> bool {
        self.masters.is_some() || self.nodes.is_some()
    }
}

/// Whether the data directory is that of a local cluster.
pub fn is_cluster(data_dir: &Path) -> bool {
    data_dir.join(layout::FILE).exists()
}
