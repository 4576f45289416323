//! Finds the node ports that other clusters on this machine already forward. They keep them: of two
//! tables at the same hook the newer would win, and cut off the other cluster's clients.

use linux::nftables::{Error, FAMILY_IPV4, Socket, dump};

use super::SHARED_TABLE;
use super::plan::Protocol;
use super::ruleset;

/// The tables of other clusters.
pub(super) struct Neighbours {
    socket: Socket,
    tables: Vec<String>,
}

impl Neighbours {
    /// Looks for tables like ours; `None` when this cluster is alone.
    pub(super) fn of(own: &str) -> Result<Option<Self>, Error> {
        let socket = Socket::open()?;
        let tables: Vec<String> = dump::tables()?
            .into_iter()
            .filter(|table| table.family == FAMILY_IPV4)
            .map(|table| table.name)
            .filter(|name| name.starts_with(SHARED_TABLE) && name != own)
            .collect();
        Ok((!tables.is_empty()).then_some(Self { socket, tables }))
    }

    /// Whether another cluster forwards the port.
    pub(super) fn forward(&mut self, protocol: Protocol, port: u16) -> bool {
        let Self { socket, tables } = self;
        tables.iter().any(|table| {
            let request = ruleset::query_node_port(table, protocol, port);
            socket.commit(&request).is_ok()
        })
    }
}
