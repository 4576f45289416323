//! Detects when another program deletes our table, as `nft flush ruleset` does, and with it a
//! restart of the nftables service on most distributions.
//!
//! The kernel multicasts every change of every table. Most notifications are about our own writes
//! and are skipped. After a deletion of our table, or an overflow of the socket buffer, the caller
//! must check whether the table still exists.

use std::io;

use nix::errno::Errno;
use rtnetlink::sys::protocols::NETLINK_NETFILTER;
use rtnetlink::sys::{AsyncSocket as _, AsyncSocketExt as _, SocketAddr, TokioSocket};

use super::message::{self, DEL_TABLE, TABLE_NAME};

/// The multicast group of nf_tables' changes, as a bit.
const GROUP: u32 = 1 << (7 - 1);

/// Listens for changes in the network namespace of the thread that opened it.
pub(super) struct TableMonitor {
    socket: TokioSocket,
    table: String,
}

impl TableMonitor {
    /// Listens from now on. Must be called inside a runtime.
    pub(super) fn open(table: &str) -> io::Result<Self> {
        let mut socket = TokioSocket::new(NETLINK_NETFILTER)?;
        socket.socket_mut().bind(&SocketAddr::new(0, GROUP))?;
        Ok(Self { socket, table: table.to_owned() })
    }

    /// Resolves when our table may have been deleted. Cancel safe: every message read is examined.
    pub(super) async fn removed(&mut self) -> io::Result<()> {
        loop {
            match self.socket.recv_from_full().await {
                Ok((datagram, _)) if names_removal(&datagram, &self.table) => return Ok(()),
                Ok(_) => {}
                // Notifications were lost, and a deletion may have been among them.
                Err(error) if error.raw_os_error() == Some(Errno::ENOBUFS as i32) => return Ok(()),
                Err(error) => return Err(error),
            }
        }
    }
}

fn names_removal(datagram: &[u8], table: &str) -> bool {
    message::messages(datagram).any(|received| {
        let mut attributes = message::attributes(received.body.get(4..).unwrap_or_default());
        received.kind == message::kind(DEL_TABLE)
            && attributes.any(|(kind, value)| {
                kind == TABLE_NAME && value.strip_suffix(b"\0") == Some(table.as_bytes())
            })
    })
}
