//! Where masters may be that are not at their known addresses: behind a name, or on a link of this
//! machine. These are only candidates. The caller verifies each by TLS.
//!
//! On a link it is one UDP broadcast to the number of the API port, which the masters answer. The
//! query has the id of the cluster's store, so a restored copy, which has another, stays silent.
//! Only the cluster's primary family is used. With IPv6 the query is a multicast to all nodes.

use std::collections::BTreeSet;
use std::io;
use std::net::{Ipv6Addr, SocketAddr, SocketAddrV6};
use std::time::Duration;

use futures_util::future::join_all;
use nix::net::if_::if_nametoindex;
use tokio::net::{UdpSocket, lookup_host};
use tokio::time::{sleep, timeout};

use crate::addresses::{Address, needs_scope, own_addresses};
use crate::footprint::is_bridge;
use join::Membership;
use object_model::ip::join_host_port;
use object_model::{HasFamily as _, IpFamily};

/// The multicast group of all IPv6 machines on a link.
pub const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);
const ANSWER_TIMEOUT: Duration = Duration::from_millis(500);
/// After each datagram, so that a flood costs little.
const PAUSE: Duration = Duration::from_millis(1);
const CANDIDATES_MAX: usize = 32;
const DATAGRAM_BYTES_MAX: usize = 64;

/// The addresses of `hint`, a `HOST:PORT`, and of all names that the cluster has for its masters.
#[tasks::boxed]
pub async fn by_name(membership: &Membership, hint: Option<&str>, port: u16) -> Vec<SocketAddr> {
    let settings = &membership.settings;
    let mut servers = Vec::from_iter(hint.map(str::to_owned));
    servers.extend(membership.joined_at.clone());
    servers.extend(settings.api_vip.map(|vip| join_host_port(vip, port)));
    let names = settings.flags.given.keys().chain(&settings.tls_sans);
    servers.extend(names.filter(|name| !name.contains('*')).map(|name| join_host_port(name, port)));

    let family = settings.cluster_cidr.primary().family();
    let lookups = servers.into_iter().take(CANDIDATES_MAX).map(|server| resolve(server, family));
    let found = join_all(lookups).await;
    // A machine's own name often stands for loopback.
    found
        .into_iter()
        .flatten()
        .filter(|address| !address.ip().is_loopback())
        .take(CANDIDATES_MAX)
        .collect()
}

/// The addresses of a `HOST:PORT` in one family; none if the lookup fails.
#[tasks::boxed]
pub async fn resolve(server: String, family: IpFamily) -> Vec<SocketAddr> {
    let found = timeout(LOOKUP_TIMEOUT, lookup_host(server)).await;
    found
        .into_iter()
        .flatten()
        .flatten()
        .filter(|address| address.ip().family() == family)
        .collect()
}

/// The API servers on this machine's links that claim to be of the cluster with this store.
#[tasks::boxed]
pub async fn on_links(store_id: u64, port: u16, family: IpFamily) -> Vec<SocketAddr> {
    let searches = networks(family).into_iter().map(|own| async move {
        let mut found = BTreeSet::new();
        // One link may be down, or closed by the firewall.
        if let Ok(Err(error)) = timeout(ANSWER_TIMEOUT, ask(store_id, port, &own, &mut found)).await
        {
            logging::debug!(%error, "cannot ask for masters on {}", own.link);
        }
        found
    });
    let found = BTreeSet::from_iter(join_all(searches).await.into_iter().flatten());
    found.into_iter().take(CANDIDATES_MAX).collect()
}

async fn ask(
    store_id: u64,
    port: u16,
    own: &Address,
    found: &mut BTreeSet<SocketAddr>,
) -> io::Result<()> {
    let [query, answer] = datagrams(store_id);
    let everybody = match own.ip.family() {
        IpFamily::V4 => SocketAddr::new(own.network.last(), port),
        IpFamily::V6 => SocketAddrV6::new(ALL_NODES, port, 0, if_nametoindex(&*own.link)?).into(),
    };

    // An unbound socket would ask from a link-local address, and be answered from one.
    let socket = UdpSocket::bind((own.ip, 0)).await?;
    socket.set_broadcast(true)?;
    socket.send_to(&query, everybody).await?;
    while found.len() < CANDIDATES_MAX {
        found.insert(SocketAddr::new(receive(&socket, &answer).await?.ip(), port));
    }
    Ok(())
}

/// Answers the queries for a master whose API server listens at `api`.
#[tasks::boxed]
pub async fn respond(store_id: u64, api: SocketAddr, family: IpFamily) -> ! {
    if !api.ip().is_loopback() {
        let Err(error) = serve(store_id, api, family).await;
        logging::info!(%error, "this master answers no broadcasts at UDP port {}", api.port());
    }
    std::future::pending().await
}

async fn serve(store_id: u64, api: SocketAddr, family: IpFamily) -> io::Result<!> {
    let [query, answer] = datagrams(store_id);
    let socket = UdpSocket::bind((family.unspecified(), api.port())).await?;
    loop {
        let from = receive(&socket, &query).await?;
        // The answer's source is the address to connect to. If it is lost, the query is repeated.
        if api.ip().is_unspecified() {
            let _ = socket.send_to(&answer, from).await;
        } else if let Ok(specific) = UdpSocket::bind((api.ip(), 0)).await {
            let _ = specific.send_to(&answer, from).await;
        }
    }
}

/// Waits for this datagram from a neighbour, and returns its source.
async fn receive(socket: &UdpSocket, expected: &[u8]) -> io::Result<SocketAddr> {
    let mut buffer = [0; DATAGRAM_BYTES_MAX];
    loop {
        let (length, from) = socket.recv_from(&mut buffer).await?;
        sleep(PAUSE).await;
        if buffer[..length] == *expected
            && networks(from.ip().family()).iter().any(|own| own.network.contains(from.ip()))
        {
            return Ok(from);
        }
    }
}

/// The query and the answer. They have one length, so nothing is amplified.
fn datagrams(store_id: u64) -> [Vec<u8>; 2] {
    ['?', '!'].map(|kind| format!("orchestrator master{kind} {store_id:016x}").into_bytes())
}

/// This machine's addresses that have neighbours, without loopback and the bridges of pods.
fn networks(family: IpFamily) -> Vec<Address> {
    own_addresses()
        .filter(|own| own.ip.family() == family && own.network.size() > 1)
        .filter(|own| !is_bridge(&own.link) && !own.ip.is_loopback() && !needs_scope(own.ip))
        .collect()
}
