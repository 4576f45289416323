//! Where masters may be that are not at their known addresses: behind a name, or on a link of this
//! machine. These are only candidates. The caller verifies each by TLS.
//!
//! On a link it is one UDP broadcast to the number of the API port, which the masters answer. The
//! query has the id of the cluster's store, so a restored copy, which has another, stays silent.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use futures_util::future::join_all;
use tokio::net::{UdpSocket, lookup_host};
use tokio::time::{sleep, timeout};

use crate::addresses::own_addresses;
use crate::footprint::is_bridge;
use join::Membership;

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
    servers.extend(settings.api_vip.map(|vip| format!("{vip}:{port}")));
    let names = settings.flags.given.keys().chain(&settings.tls_sans);
    servers.extend(names.filter(|name| !name.contains('*')).map(|name| format!("{name}:{port}")));
    let found = join_all(servers.into_iter().take(CANDIDATES_MAX).map(resolve)).await;
    // A machine's own name often stands for loopback.
    found
        .into_iter()
        .flatten()
        .filter(|address| !address.ip().is_loopback())
        .take(CANDIDATES_MAX)
        .collect()
}

/// The IPv4 addresses of a `HOST:PORT`; none if the lookup fails.
#[tasks::boxed]
pub async fn resolve(server: String) -> Vec<SocketAddr> {
    let found = timeout(LOOKUP_TIMEOUT, lookup_host(server)).await;
    found.into_iter().flatten().flatten().filter(SocketAddr::is_ipv4).collect()
}

/// The API servers on this machine's links that claim to be of the cluster with this store.
#[tasks::boxed]
pub async fn on_links(store_id: u64, port: u16) -> Vec<SocketAddr> {
    let mut found = BTreeSet::new();
    if let Ok(Err(error)) = timeout(ANSWER_TIMEOUT, ask(store_id, port, &mut found)).await {
        logging::debug!(%error, "cannot ask for masters on this machine's links");
    }
    found.into_iter().collect()
}

async fn ask(store_id: u64, port: u16, found: &mut BTreeSet<SocketAddr>) -> io::Result<()> {
    let [query, answer] = datagrams(store_id);
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).await?;
    socket.set_broadcast(true)?;
    for (address, mask) in networks() {
        // One link may be down, or closed by the firewall.
        let _ = socket.send_to(&query, (address | !mask, port)).await;
    }
    while found.len() < CANDIDATES_MAX {
        found.insert(SocketAddr::new(receive(&socket, &answer).await?.ip(), port));
    }
    Ok(())
}

/// Answers the queries for a master whose API server listens at `api`.
#[tasks::boxed]
pub async fn respond(store_id: u64, api: SocketAddr) -> Infallible {
    if !api.ip().is_loopback() {
        let Err(error) = serve(store_id, api).await;
        logging::info!(%error, "this master answers no broadcasts at UDP port {}", api.port());
    }
    std::future::pending().await
}

async fn serve(store_id: u64, api: SocketAddr) -> io::Result<Infallible> {
    let [query, answer] = datagrams(store_id);
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, api.port())).await?;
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
            && let IpAddr::V4(source) = from.ip()
            && networks().into_iter().any(|(address, mask)| address & mask == source & mask)
        {
            return Ok(from);
        }
    }
}

/// The query and the answer. They have one length, so nothing is amplified.
fn datagrams(store_id: u64) -> [Vec<u8>; 2] {
    ['?', '!'].map(|kind| format!("orchestrator master{kind} {store_id:016x}").into_bytes())
}

/// This machine's addresses with their masks, without loopback and the bridges of pods.
fn networks() -> Vec<(Ipv4Addr, Ipv4Addr)> {
    let outside = own_addresses().filter(|(link, address, mask)| {
        !is_bridge(link) && !address.is_loopback() && !mask.is_broadcast()
    });
    outside.map(|(_, address, mask)| (address, mask)).collect()
}
