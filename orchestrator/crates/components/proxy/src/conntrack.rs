//! Deletes the conntrack entries of UDP flows to removed endpoints, so that the next packet is
//! translated again.
//!
//! TCP needs none of this: the peer's silence or reset ends the connection. A UDP client that keeps its
//! socket would be sent to the dead pod for as long as it sends.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;

use linux::nftables::netlink::{attributes, find};
use linux::nftables::{Request, Socket, family_number};
use nix::ifaddrs::getifaddrs;

use super::Families;
use super::plan::{Backend, Flow, Protocol};
use api::ip::from_octets;

/// Message types of the conntrack subsystem.
const GET_CONNECTION: u16 = 0x0101;
const DELETE_CONNECTION: u16 = 0x0102;
/// Attributes of a connection, as `linux/netfilter/nfnetlink_conntrack.h` numbers them.
const ORIGINAL: u16 = 1;
const REPLY: u16 = 2;
const ZONE: u16 = 18;
const ADDRESSES: u16 = 1;
const PROTOCOL: u16 = 2;
/// An address has one attribute for IPv4, and one for IPv6.
const SOURCE: [u16; 2] = [1, 3];
const DESTINATION: [u16; 2] = [2, 4];
const NUMBER: u16 = 1;
const SOURCE_PORT: u16 = 2;
const DESTINATION_PORT: u16 = 3;

/// Removes the UDP flows that `is_stale` picks; returns how many there were.
pub(super) fn clean(families: Families, is_stale: impl Fn(&Flow) -> bool) -> io::Result<usize> {
    let mut socket = Socket::open().map_err(io::Error::other)?;
    let mut deletions = Vec::new();
    for family in families.iter().map(family_number) {
        socket.dump(&Request::dump(GET_CONNECTION, family, |all| all), |_, connection| {
            if read(connection).is_some_and(|flow| is_stale(&flow)) {
                deletions.push(deletion(family, connection));
            }
        })?;
    }

    for request in &deletions {
        match socket.commit(request) {
            Err(error) if !error.is_missing() => return Err(io::Error::other(error)),
            _ => {}
        }
    }
    Ok(deletions.len())
}

/// The node's own addresses.
pub(super) fn local_addresses() -> io::Result<BTreeSet<IpAddr>> {
    let addresses = getifaddrs()?.filter_map(|link| {
        let address = link.address?;
        match address.as_sockaddr_in() {
            Some(ipv4) => Some(IpAddr::V4(ipv4.ip())),
            None => Some(IpAddr::V6(address.as_sockaddr_in6()?.ip())),
        }
    });
    Ok(addresses.collect())
}

/// Deletes an entry by the attributes that identify it, as the kernel sent them.
fn deletion(family: u8, connection: &[u8]) -> Request {
    let identity = attributes(connection).filter(|(kind, _)| [ORIGINAL, ZONE].contains(kind));
    Request::single(DELETE_CONNECTION, family, |message| {
        identity.fold(message, |message, (kind, value)| message.bytes(kind, value))
    })
}

/// `None` for anything but a UDP flow.
fn read(connection: &[u8]) -> Option<Flow> {
    let (_, to) = parse_tuple(find(connection, ORIGINAL)?)?;
    let (from, _) = parse_tuple(find(connection, REPLY)?)?;
    Some(Flow { to, from })
}

/// Source and destination of one direction.
fn parse_tuple(tuple: &[u8]) -> Option<(Backend, Backend)> {
    let inner = |outer, wanted| find(find(tuple, outer)?, wanted);
    if inner(PROTOCOL, NUMBER)? != [Protocol::Udp.number()] {
        return None;
    }
    let backend = |address: [u16; 2], port| {
        let address = address.into_iter().find_map(|kind| inner(ADDRESSES, kind))?;
        let port: [u8; 2] = inner(PROTOCOL, port)?.try_into().ok()?;
        Some(Backend { address: from_octets(address)?, port: u16::from_be_bytes(port) })
    };
    Some((backend(SOURCE, SOURCE_PORT)?, backend(DESTINATION, DESTINATION_PORT)?))
}
