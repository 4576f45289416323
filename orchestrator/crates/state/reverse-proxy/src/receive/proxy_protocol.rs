//! Reads the header of the PROXY protocol, by which a node or a trusted proxy names its client.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use tokio::io::AsyncReadExt as _;
use tokio::net::TcpStream;

use crate::tables::shared::Shared;

const V1: &[u8] = b"PROXY ";
const V1_BYTES_MAX: usize = 107;
const V2: &[u8] = b"\r\n\r\n\0\r\nQUIT\n";

/// Reads the headers of the PROXY protocol that are due from a peer, and returns the last source.
pub(crate) async fn source(
    shared: &Shared,
    stream: &mut TcpStream,
    mut peer: IpAddr,
) -> io::Result<IpAddr> {
    if shared.is_node(peer) {
        // A node writes its header at once. Without one, the client is a program on the node.
        let mut start = [0; V1.len()];
        stream.peek(&mut start).await?;
        if start == V1 {
            peer = read_header(stream).await?.unwrap_or(peer);
        }
    }
    peer = shared.client_address(peer);
    if shared.config.proxy_protocol && shared.config.trusts(peer) {
        peer = read_header(stream).await?.unwrap_or(peer);
    }
    Ok(peer.to_canonical())
}

/// Reads a header of either version, and not a byte more. A health check's header has no source.
async fn read_header(stream: &mut TcpStream) -> io::Result<Option<IpAddr>> {
    let mut header = vec![0; V2.len()];
    stream.read_exact(&mut header).await?;
    let parsed = if header == V2 {
        let command = stream.read_u8().await?;
        let family = stream.read_u8().await?;
        let mut addresses = vec![0; stream.read_u16().await?.into()];
        stream.read_exact(&mut addresses).await?;
        parse_v2(command, family, &addresses)
    } else {
        while header.starts_with(V1) && !header.ends_with(b"\n") && header.len() < V1_BYTES_MAX {
            let mut rest = [0; V1_BYTES_MAX];
            let left = V1_BYTES_MAX - header.len();
            let arrived = stream.peek(&mut rest[..left]).await?;
            let end = rest[..arrived].iter().position(|byte| *byte == b'\n');
            let rest = &mut rest[..end.map_or_else(|| arrived.max(1), |end| end + 1)];
            stream.read_exact(rest).await?;
            header.extend_from_slice(rest);
        }
        parse_v1(&header)
    };
    parsed.ok_or_else(|| io::Error::other("no header of the PROXY protocol"))
}

fn parse_v1(line: &[u8]) -> Option<Option<IpAddr>> {
    let mut words = str::from_utf8(line.strip_prefix(V1)?).ok()?.strip_suffix("\r\n")?.split(' ');
    match words.next()? {
        "TCP4" | "TCP6" => words.next()?.parse().ok().map(Some),
        other => (other == "UNKNOWN").then_some(None),
    }
}

fn parse_v2(command: u8, family: u8, addresses: &[u8]) -> Option<Option<IpAddr>> {
    const LOCAL: u8 = 0x20;
    const PROXY: u8 = 0x21;
    match (command, family >> 4) {
        (PROXY, 1) => Some(Some(Ipv4Addr::from(*addresses.first_chunk::<4>()?).into())),
        (PROXY, 2) => Some(Some(Ipv6Addr::from(*addresses.first_chunk::<16>()?).into())),
        (PROXY | LOCAL, _) => Some(None),
        _ => None,
    }
}
