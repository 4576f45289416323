//! The clients that the DNS server answers.
//!
//! The server listens in the pod range. A global IPv6 range is routed from the internet, where a
//! server that answers everybody would reveal the cluster's names and amplify attacks.

use std::net::{IpAddr, UdpSocket};

use api::cluster_dns::PORT;
use api::{HasFamily as _, IpRanges};

#[derive(Debug, Clone, Copy)]
pub(super) enum Clients {
    All,
    /// All but those on the internet. `pods` is the cluster's range.
    NotInternet {
        pods: IpRanges,
    },
}

impl Clients {
    pub(super) fn new(server: IpAddr, pods: IpRanges) -> Self {
        if is_global_ipv6(server) { Self::NotInternet { pods } } else { Self::All }
    }

    pub(super) fn allows(self, client: IpAddr) -> bool {
        !self.may_be_on_internet(client) || is_of_this_machine(client)
    }

    fn may_be_on_internet(self, client: IpAddr) -> bool {
        match self {
            Self::All => false,
            Self::NotInternet { pods } => is_global_ipv6(client) && !pods.contains(client),
        }
    }
}

/// Whether the address is in `2000::/3`.
fn is_global_ipv6(address: IpAddr) -> bool {
    matches!(address, IpAddr::V6(address) if address.segments()[0] >> 13 == 1)
}

/// A pod with `hostNetwork` may ask from any address of the machine. The kernel chooses such an
/// address as the source for itself (RFC 6724, rule 1). Connecting a UDP socket sends nothing.
fn is_of_this_machine(address: IpAddr) -> bool {
    let source = UdpSocket::bind((address.family().unspecified(), 0)).and_then(|socket| {
        socket.connect((address, PORT))?;
        socket.local_addr()
    });
    source.is_ok_and(|source| source.ip() == address)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_server_at_a_global_address_has_clients_on_the_internet() {
        let ip = |text: &str| text.parse().expect("an address");
        for (server, pods, client, expected) in [
            ("2001:db8:1::1", "2001:db8:1::/48", "2001:db8:2::7", true),
            ("2001:db8:1::1", "2001:db8:1::/48", "2001:db8:1:5::7", false),
            ("2001:db8:1::1", "2001:db8:1::/48", "fd00::7", false),
            ("fd00:1::1", "fd00:1::/48", "2001:db8:2::7", false),
            ("10.244.0.1", "10.244.0.0/16", "192.0.2.7", false),
        ] {
            let clients = Clients::new(ip(server), pods.parse().expect("a range"));
            assert_eq!(clients.may_be_on_internet(ip(client)), expected, "{client} at {server}");
        }
    }
}
