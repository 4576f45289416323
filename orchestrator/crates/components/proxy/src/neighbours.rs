//! Finds the node ports that other clusters on this machine already forward. They keep them: of two
//! tables at the same hook the newer would win, and cut off the other cluster's clients.

use linux::nftables::{Error, Socket, dump};

use super::SHARED_TABLE;
use super::plan::Frontend;
use super::ruleset;

/// The tables of other clusters.
pub(super) struct Neighbours {
    socket: Socket,
    /// A cluster of release 0.2.0 has an `ip` table, in which IPv4's maps have the same names.
    tables: Vec<dump::Table>,
}

impl Neighbours {
    /// Looks for tables like ours; `None` when this cluster is alone.
    pub(super) fn of(own: &str) -> Result<Option<Self>, Error> {
        let socket = Socket::open()?;
        let mut tables = dump::tables()?;
        tables.retain(|table| table.name.starts_with(SHARED_TABLE) && table.name != own);
        Ok((!tables.is_empty()).then_some(Self { socket, tables }))
    }

    /// Whether another cluster forwards the port.
    pub(super) fn forward(&mut self, node_port: Frontend) -> bool {
        let Self { socket, tables } = self;
        tables.iter().any(|table| {
            let request = ruleset::query_node_port(table, node_port);
            socket.commit(&request).is_ok()
        })
    }
}
