//! The kernel's notifications: it multicasts every change of every table, link and route.

use std::io;

use nix::errno::Errno;
use nix::libc::{NETLINK_NETFILTER, NETLINK_ROUTE};
use rtnetlink::sys::{AsyncSocket as _, AsyncSocketExt as _, SocketAddr, TokioSocket};

use crate::nftables::nested::*;
use crate::nftables::netlink::{Message, attributes, find, messages, text};
use crate::nftables::numbers::*;

/// The bit of the multicast group 7, `NFNLGRP_NFTABLES`.
const NFTABLES_GROUP: u32 = 1 << 6;

/// Receives all notifications from the time that it is opened. Open it inside a tokio runtime.
pub struct Listener(TokioSocket);

/// Why [`Listener::wait`] has returned.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Notified {
    /// A notification that matters has arrived.
    Seen,
    /// Notifications were lost, and one that matters may have been among them.
    Lost,
}

impl Listener {
    /// Listens to nf_tables. Each message is a [`Change`].
    pub fn tables() -> io::Result<Self> {
        Self::open(NETLINK_NETFILTER, NFTABLES_GROUP)
    }

    /// Listens to the groups of rtnetlink whose bits are set.
    pub fn routes(groups: u32) -> io::Result<Self> {
        Self::open(NETLINK_ROUTE, groups)
    }

    fn open(protocol: i32, groups: u32) -> io::Result<Self> {
        let socket = TokioSocket::new(protocol)?;
        socket.socket_ref().bind(&SocketAddr::new(0, groups))?;
        Ok(Self(socket))
    }

    /// Waits for a notification that matters. Cancel safe: every message read is examined.
    pub async fn wait(&mut self, matters: impl Fn(Message<'_>) -> bool) -> io::Result<Notified> {
        loop {
            match self.0.recv_from_full().await {
                Ok((datagram, _)) if messages(&datagram).any(&matters) => {
                    return Ok(Notified::Seen);
                }
                Ok(_) => {}
                Err(error) if error.raw_os_error() == Some(Errno::ENOBUFS as i32) => {
                    return Ok(Notified::Lost);
                }
                Err(error) => return Err(error),
            }
        }
    }
}

/// A notification of nf_tables.
#[derive(Debug, Clone, Copy)]
pub struct Change<'a>(pub Message<'a>);

impl<'a> Change<'a> {
    pub fn table(self) -> String {
        text(self.attributes(), TABLE_NAME)
    }

    /// Whether a table, a chain or a rule has come or gone.
    pub fn changes_rules(self) -> bool {
        (NEW_TABLE..=DEL_RULE).contains(&self.0.kind)
    }

    /// Whether a table or a rule has gone.
    pub fn deletes_rules(self) -> bool {
        matches!(self.0.kind, DEL_TABLE | DEL_RULE)
    }

    pub fn deletes_elements(self) -> bool {
        self.0.kind == DEL_ELEMENT
    }

    /// The keys of the set elements that were added or deleted.
    pub fn keys(self) -> impl Iterator<Item = &'a [u8]> {
        let elements = attributes(find(self.attributes(), SET_ELEMENTS).unwrap_or_default());
        elements.filter_map(|(_, element)| find(find(element, NFTA_SET_ELEM_KEY)?, NFTA_DATA_VALUE))
    }

    /// The message's attributes, which follow the four bytes of netfilter's header.
    pub fn attributes(self) -> &'a [u8] {
        self.0.body.get(4..).unwrap_or_default()
    }
}
