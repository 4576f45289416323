//! Finds the node ports that other clusters on this machine already forward. They keep them: of two
//! tables at the same hook the newer would win, and cut off the other cluster's clients.

use super::SHARED_TABLE;
use super::message::{self, GET_TABLE, TABLE_NAME, attributes};
use super::plan::Protocol;
use super::ruleset;
use super::socket::{Error, Socket};

/// The tables of other clusters.
pub(super) struct Neighbours {
    socket: Socket,
    tables: Vec<String>,
}

impl Neighbours {
    /// Looks for tables like ours; `None` when this cluster is alone.
    pub(super) fn of(own: &str) -> Result<Option<Self>, Error> {
        let mut socket = Socket::open()?;
        let mut tables = Vec::new();
        socket.dump(&message::list(message::kind(GET_TABLE)), |table| {
            let name = attributes(table).find(|(kind, _)| *kind == TABLE_NAME);
            let name = name.map(|(_, name)| String::from_utf8_lossy(name));
            let name = name.as_deref().unwrap_or_default().trim_end_matches('\0');
            if name.starts_with(SHARED_TABLE) && name != own {
                tables.push(name.to_owned());
            }
        })?;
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
