//! Deletes the conntrack entries of UDP flows to removed endpoints, so that the next packet is
//! translated again.
//!
//! TCP needs none of this: the peer's silence or reset ends the connection. A UDP client that keeps its
//! socket would be sent to the dead pod for as long as it sends.

use std::collections::BTreeSet;
use std::io;
use std::net::Ipv4Addr;

use nix::ifaddrs::getifaddrs;

use super::message::{self, GET_CONNECTION, attributes};
use super::plan::{Backend, Flow, Protocol};
use super::socket::Socket;

/// Attributes of a connection, as `linux/netfilter/nfnetlink_conntrack.h` numbers them.
const ORIGINAL: u16 = 1;
const REPLY: u16 = 2;
const ZONE: u16 = 18;
const ADDRESSES: u16 = 1;
const PROTOCOL: u16 = 2;
const SOURCE: u16 = 1;
const DESTINATION: u16 = 2;
const NUMBER: u16 = 1;
const SOURCE_PORT: u16 = 2;
const DESTINATION_PORT: u16 = 3;

/// Removes the UDP flows that `is_stale` picks; returns how many there were.
pub(super) fn clean(is_stale: impl Fn(&Flow) -> bool) -> io::Result<usize> {
    let mut socket = Socket::open().map_err(io::Error::other)?;
    let mut stale_flows = Vec::new();
    socket.dump(&message::list(GET_CONNECTION), |connection| {
        if read(connection).is_some_and(|flow| is_stale(&flow)) {
            stale_flows.push(identity(connection));
        }
    })?;
    for (nth, name) in (2..).zip(&stale_flows) {
        match socket.commit(&message::delete_connection(nth, name)) {
            Err(error) if !error.is_missing() => return Err(io::Error::other(error)),
            _ => {}
        }
    }
    Ok(stale_flows.len())
}

/// The node's own addresses.
pub(super) fn local_addresses() -> io::Result<BTreeSet<Ipv4Addr>> {
    let links = getifaddrs()?;
    Ok(links.filter_map(|link| Some(link.address?.as_sockaddr_in()?.ip())).collect())
}

/// The attributes that identify a conntrack entry, as the kernel sent them.
fn identity(connection: &[u8]) -> Vec<(u16, Vec<u8>)> {
    let named = attributes(connection).filter(|(kind, _)| [ORIGINAL, ZONE].contains(kind));
    named.map(|(kind, value)| (kind, value.to_vec())).collect()
}

/// `None` for anything but a UDP flow over IPv4.
fn read(connection: &[u8]) -> Option<Flow> {
    let side = |wanted| attributes(connection).find(|(kind, _)| *kind == wanted);
    let (_, to) = parse_tuple(side(ORIGINAL)?.1)?;
    let (from, _) = parse_tuple(side(REPLY)?.1)?;
    Some(Flow { to, from })
}

/// Source and destination of one direction.
fn parse_tuple(tuple: &[u8]) -> Option<(Backend, Backend)> {
    let inner = |outer, wanted| {
        let (_, run) = attributes(tuple).find(|(kind, _)| *kind == outer)?;
        Some(attributes(run).find(|(kind, _)| *kind == wanted)?.1)
    };
    if inner(PROTOCOL, NUMBER)? != [Protocol::Udp.number()] {
        return None;
    }
    let backend = |address, port| {
        let address: [u8; 4] = inner(ADDRESSES, address)?.try_into().ok()?;
        let port: [u8; 2] = inner(PROTOCOL, port)?.try_into().ok()?;
        Some(Backend { address: address.into(), port: u16::from_be_bytes(port) })
    };
    Some((backend(SOURCE, SOURCE_PORT)?, backend(DESTINATION, DESTINATION_PORT)?))
}
