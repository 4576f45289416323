//! The way out. The node's default route leads to a network namespace in which every TCP connection
//! is redirected to the holder. That asks conntrack for the original destination, and connects to
//! it from the host. It also passes DNS queries to the host's name server.
//!
//! A redirect in the node's own namespace would hide the destination from NetworkPolicies.

use std::fs::File;
use std::io;
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use nix::sys::socket::{getsockopt, sockopt};
use tokio::net::{TcpListener, TcpSocket, TcpStream, UdpSocket};

use host::ranges::Ranges;
use host::record::Record;
use host::relay;
use linux::nftables::{
    Batch, ChainType, FAMILY_IPV4, Hook, Operator, Register, Rule, TCP, priority,
};
use object_model::IpFamily;

/// RFC 7335 sets 192.0.0.0/29 aside for links within one host, so it hides no other machine.
pub(crate) const ROUTER_ADDRESS: Ipv4Addr = Ipv4Addr::new(192, 0, 0, 1);
/// The node's address in its own namespaces.
pub const NODE_ADDRESS: Ipv4Addr = Ipv4Addr::new(192, 0, 0, 2);
const RELAY_PORT: u16 = 1;
const DNS_PORT: u16 = 53;
const CONNECTIONS_MAX: usize = 4096;
/// The first register of four bytes.
const REGISTER: Register = 8;

/// The two network namespaces.
pub(crate) struct Networks {
    pub(crate) router: File,
    pub(crate) node: File,
}

impl Networks {
    /// Connects to the node. Only for its loopback is the client the node itself, which
    /// NetworkPolicies always admit.
    pub(crate) async fn connect(&self, to: SocketAddr) -> anyhow::Result<TcpStream> {
        let from = if to.ip().is_loopback() { &self.node } else { &self.router };
        Ok(within(from, TcpSocket::new_v4).await?.connect(to).await?)
    }
}

/// The holder's sockets in the router's namespace.
pub(crate) struct Router {
    connections: TcpListener,
    queries: UdpSocket,
}

impl Router {
    /// Links the two namespaces, and listens.
    pub(crate) async fn open(networks: &Networks) -> anyhow::Result<Self> {
        let router = networks.router.try_clone()?.into();
        let node = networks.node.try_clone()?.into();
        pod_network::uplink::add(router, ROUTER_ADDRESS, node, NODE_ADDRESS).await?;
        within(&networks.router, redirect).await.context("nf_tables")?;

        let socket = within(&networks.router, TcpSocket::new_v4).await?;
        socket.bind((ROUTER_ADDRESS, RELAY_PORT).into())?;
        let bind = || std::net::UdpSocket::bind((ROUTER_ADDRESS, DNS_PORT));
        let queries = within(&networks.router, bind).await?;
        queries.set_nonblocking(true)?;
        let connections = socket.listen(u32::try_from(CONNECTIONS_MAX)?)?;
        Ok(Self { connections, queries: UdpSocket::from_std(queries)? })
    }

    pub(crate) async fn run(&self, data_dir: &Path) -> ! {
        let pass = |client: TcpStream, _: SocketAddr| pass_out(client, data_dir.to_owned());
        tokio::select! {
            never = base::accept::serve(&self.connections, CONNECTIONS_MAX, pass) => never,
            never = relay::datagrams(&self.queries, name_server) => never,
        }
    }
}

/// Calls `open` in a network namespace. A socket stays in the one in which it was made.
async fn within<T: Send + 'static>(
    network: &File,
    open: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> anyhow::Result<T> {
    let network = network.try_clone()?.into();
    Ok(pod_network::in_namespace(network, move || std::future::ready(Ok(open()))).await??)
}

/// `meta l4proto tcp dnat to ROUTER_ADDRESS:RELAY_PORT`
fn redirect() -> io::Result<()> {
    let rule = Rule::new(REGISTER)
        .load_protocol_and_port(REGISTER)
        .compare(REGISTER, Operator::Is, &[TCP])
        .load_constant(&ROUTER_ADDRESS.octets(), REGISTER)
        .load_constant(&RELAY_PORT.to_be_bytes(), REGISTER + 1)
        .dnat(IpFamily::V4, REGISTER);

    let mut batch = Batch::new(FAMILY_IPV4, "router");
    batch.reset_table();
    batch.add_base_chain("leaving", ChainType::Nat, Hook::Prerouting, priority::DESTINATION_NAT);
    batch.add_rule("leaving", rule);
    batch.commit()
}

/// Read anew for each query: a laptop changes its network.
fn name_server() -> Option<SocketAddr> {
    base::resolv_conf::servers_of_node().first().copied()
}

async fn pass_out(client: TcpStream, data_dir: PathBuf) -> anyhow::Result<()> {
    let server = connect_for(&client, &data_dir).await.inspect_err(|_| relay::reset(&client))?;
    relay::pass(client, server).await
}

async fn connect_for(client: &TcpStream, data_dir: &Path) -> anyhow::Result<TcpStream> {
    let original = getsockopt(client, sockopt::OriginalDst)?;
    let address = Ipv4Addr::from(u32::from_be(original.sin_addr.s_addr));
    let port = u16::from_be(original.sin_port);
    if (address, port) == (ROUTER_ADDRESS, DNS_PORT) {
        let server = name_server().context("the host has no name server")?;
        return Ok(TcpStream::connect(server).await?);
    }

    let ranges = Record::read(data_dir)?.as_ref().map(Record::ranges).unwrap_or_default();
    anyhow::ensure!(may_leave(address, ranges), "{address} is not outside");
    Ok(TcpStream::connect(SocketAddrV4::new(address, port)).await?)
}

/// The node's routes keep these addresses inside too, but a privileged pod can change routes.
fn may_leave(to: Ipv4Addr, ranges: Ranges) -> bool {
    // Linux takes 0.0.0.0 for the loopback.
    let is_loopback = to.is_loopback() || to.octets()[0] == 0;
    let is_on_link = [ROUTER_ADDRESS, NODE_ADDRESS].contains(&to);
    let is_of_cluster = ranges.cluster.contains(to.into()) || ranges.service.contains(to.into());
    !(is_loopback || is_on_link || is_of_cluster)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_is_relayed_to_the_loopback_a_pod_or_a_service() {
        let leaves = |to: &str| may_leave(to.parse().expect("an address"), Ranges::default());
        for to in ["127.0.0.1", "127.9.9.9", "0.0.0.0", "192.0.0.1", "10.244.9.9", "10.96.0.77"] {
            assert!(!leaves(to), "{to}");
        }
        assert!(leaves("192.0.2.1"));
    }
}
