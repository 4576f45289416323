//! The kernel's WireGuard, over generic netlink. The names are those of `linux/wireguard.h`, and
//! numbers are in the machine's byte order.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use linux::generic_netlink::{Family, encode};
use linux::nftables::netlink::{attributes, find};

use object_model::IpRange;
use object_model::ip::{from_octets, octets};

use super::control::Control;
use super::device::{Device, KEEPALIVE_S, PeerUpdate, PrivateKey, PublicKey};

const WG_CMD_GET_DEVICE: u8 = 0;
const WG_CMD_SET_DEVICE: u8 = 1;

const WGDEVICE_A_IFNAME: u16 = 2;
const WGDEVICE_A_PRIVATE_KEY: u16 = 3;
const WGDEVICE_A_PUBLIC_KEY: u16 = 4;
const WGDEVICE_A_FLAGS: u16 = 5;
const WGDEVICE_A_LISTEN_PORT: u16 = 6;
const WGDEVICE_A_PEERS: u16 = 8;
const WGDEVICE_F_REPLACE_PEERS: u32 = 1;

const WGPEER_A_PUBLIC_KEY: u16 = 1;
const WGPEER_A_FLAGS: u16 = 3;
const WGPEER_A_ENDPOINT: u16 = 4;
const WGPEER_A_PERSISTENT_KEEPALIVE_INTERVAL: u16 = 5;
const WGPEER_A_LAST_HANDSHAKE_TIME: u16 = 6;
const WGPEER_A_ALLOWEDIPS: u16 = 9;
const WGPEER_F_REMOVE_ME: u32 = 1;
const WGPEER_F_REPLACE_ALLOWEDIPS: u32 = 2;

const WGALLOWEDIP_A_FAMILY: u16 = 1;
const WGALLOWEDIP_A_IPADDR: u16 = 2;
const WGALLOWEDIP_A_CIDR_MASK: u16 = 3;

const NLA_F_NESTED: u16 = 0x8000;
const AF_INET: u16 = 2;
const AF_INET6: u16 = 10;

pub(super) struct Kernel {
    family: Family,
    /// The attribute with the link's name, which every request begins with.
    link: Vec<u8>,
}

impl Kernel {
    pub(super) fn open(link: &str) -> io::Result<Self> {
        let link = attribute(WGDEVICE_A_IFNAME, format!("{link}\0").as_bytes());
        Ok(Self { family: Family::open("wireguard")?, link })
    }

    fn set(&self, settings: &[u8]) -> io::Result<()> {
        self.family.execute(WG_CMD_SET_DEVICE, &[&self.link, settings].concat()).map(drop)
    }
}

impl Control for Kernel {
    fn read(&mut self) -> io::Result<Device> {
        let messages = self.family.dump(WG_CMD_GET_DEVICE, &self.link)?;
        parse(&messages).ok_or_else(|| io::ErrorKind::InvalidData.into())
    }

    fn reset(&mut self, port: u16, private_key: &PrivateKey) -> io::Result<()> {
        let settings = [
            attribute(WGDEVICE_A_LISTEN_PORT, &port.to_ne_bytes()),
            attribute(WGDEVICE_A_FLAGS, &WGDEVICE_F_REPLACE_PEERS.to_ne_bytes()),
            attribute(WGDEVICE_A_PRIVATE_KEY, private_key),
        ];
        self.set(&settings.concat())
    }

    fn update(&mut self, peer: PublicKey, update: &PeerUpdate) -> io::Result<()> {
        self.set(&encode_update(peer, update))
    }
}

fn encode_update(key: PublicKey, update: &PeerUpdate) -> Vec<u8> {
    let flags = |flags: u32| attribute(WGPEER_A_FLAGS, &flags.to_ne_bytes());
    let mut peer = attribute(WGPEER_A_PUBLIC_KEY, &key.0);
    match update {
        PeerUpdate::Remove => peer.extend(flags(WGPEER_F_REMOVE_ME)),
        PeerUpdate::Set { endpoint, allowed_ips } => {
            let interval = KEEPALIVE_S.to_ne_bytes();
            peer.extend(attribute(WGPEER_A_PERSISTENT_KEEPALIVE_INTERVAL, &interval));
            if let Some(endpoint) = endpoint {
                peer.extend(attribute(WGPEER_A_ENDPOINT, &encode_endpoint(*endpoint)));
            }
            if let Some(ranges) = allowed_ips {
                peer.extend(flags(WGPEER_F_REPLACE_ALLOWEDIPS));
                peer.extend(list(WGPEER_A_ALLOWEDIPS, ranges.iter().copied().map(encode_range)));
            }
        }
    }
    list(WGDEVICE_A_PEERS, [peer])
}

/// A `sockaddr_in` or a `sockaddr_in6`. The kernel ignores one of any other length.
fn encode_endpoint(endpoint: SocketAddr) -> Vec<u8> {
    let port = endpoint.port().to_be_bytes();
    let address = octets(endpoint.ip());
    if endpoint.is_ipv4() {
        [&AF_INET.to_ne_bytes()[..], &port, &address, &[0; 8]].concat()
    } else {
        [&AF_INET6.to_ne_bytes()[..], &port, &[0; 4], &address, &[0; 4]].concat()
    }
}

/// The inverse of [`encode_endpoint`].
fn parse_endpoint(bytes: &[u8]) -> Option<SocketAddr> {
    let is_ipv4 = bytes.starts_with(&AF_INET.to_ne_bytes());
    let address = from_octets(bytes.get(if is_ipv4 { 4..8 } else { 8..24 })?)?;
    Some(SocketAddr::new(address, u16::from_be_bytes([bytes[2], bytes[3]])))
}

fn encode_range(range: IpRange) -> Vec<u8> {
    let family = if range.network().is_ipv4() { AF_INET } else { AF_INET6 };
    let parts = [
        attribute(WGALLOWEDIP_A_FAMILY, &family.to_ne_bytes()),
        attribute(WGALLOWEDIP_A_IPADDR, &octets(range.network())),
        attribute(WGALLOWEDIP_A_CIDR_MASK, &[range.prefix_length()]),
    ];
    parts.concat()
}

fn attribute(kind: u16, value: &[u8]) -> Vec<u8> {
    encode(|message| message.bytes(kind, value))
}

fn list(kind: u16, items: impl IntoIterator<Item = Vec<u8>>) -> Vec<u8> {
    let items = items.into_iter().flat_map(|item| attribute(NLA_F_NESTED, &item));
    attribute(kind | NLA_F_NESTED, &Vec::from_iter(items))
}

/// Reads a dump. Only its first message has the device's settings, and the allowed IPs of a peer
/// may continue in the next message.
fn parse(messages: &[Vec<u8>]) -> Option<Device> {
    let first = messages.first()?;
    let mut device = Device {
        private_key: leading(first, WGDEVICE_A_PRIVATE_KEY),
        public_key: leading(first, WGDEVICE_A_PUBLIC_KEY).map(PublicKey),
        port: leading(first, WGDEVICE_A_LISTEN_PORT).map_or(0, u16::from_ne_bytes),
        ..Device::default()
    };

    for peer in messages.iter().flat_map(|message| items(message, WGDEVICE_A_PEERS)) {
        let state = device.peers.entry(PublicKey(leading(peer, WGPEER_A_PUBLIC_KEY)?)).or_default();
        if let Some(endpoint) = find(peer, WGPEER_A_ENDPOINT) {
            state.endpoint = parse_endpoint(endpoint);
        }
        if let Some(seconds) = leading(peer, WGPEER_A_LAST_HANDSHAKE_TIME) {
            state.last_handshake = Duration::from_secs(u64::from_ne_bytes(seconds));
        }
        for range in items(peer, WGPEER_A_ALLOWEDIPS) {
            let address = from_octets(find(range, WGALLOWEDIP_A_IPADDR)?)?;
            let [prefix_length] = leading(range, WGALLOWEDIP_A_CIDR_MASK)?;
            state.allowed_ips.insert(IpRange::around(address, prefix_length)?);
        }
    }
    Some(device)
}

/// The first bytes of an attribute.
fn leading<const N: usize>(bytes: &[u8], kind: u16) -> Option<[u8; N]> {
    find(bytes, kind)?.first_chunk().copied()
}

/// The inverse of [`list`].
fn items(bytes: &[u8], kind: u16) -> impl Iterator<Item = &[u8]> {
    attributes(find(bytes, kind).unwrap_or_default()).map(|(_, item)| item)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_that_spans_two_messages_has_the_ranges_of_both() {
        let key = PublicKey([1; 32]);
        let ranges = ["10.244.1.0/24", "fd00:0:0:1::/64"].map(|text| text.parse().expect("valid"));
        let messages = ranges.map(|range: IpRange| {
            let allowed_ips = Some([range].into());
            encode_update(key, &PeerUpdate::Set { endpoint: None, allowed_ips })
        });
        assert_eq!(parse(&messages).expect("a device").peers[&key].allowed_ips, ranges.into());
    }

    #[test]
    fn an_endpoint_has_the_layout_of_a_socket_address() {
        let encoded = |text: &str| encode_endpoint(text.parse().expect("valid"));
        let ipv4 = encoded("192.0.2.1:258");
        assert_eq!(ipv4.len(), size_of::<nix::libc::sockaddr_in>());
        assert_eq!(ipv4[2..8], [1, 2, 192, 0, 2, 1]);

        let ipv6 = encoded("[fd00::7]:258");
        assert_eq!(ipv6.len(), size_of::<nix::libc::sockaddr_in6>());
        assert_eq!((ipv6[8], ipv6[23]), (0xfd, 7));

        assert_eq!(parse_endpoint(&ipv4), "192.0.2.1:258".parse().ok());
        assert_eq!(parse_endpoint(&ipv6), "[fd00::7]:258".parse().ok());
    }
}
