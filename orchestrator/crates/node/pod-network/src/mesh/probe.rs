//! Finds the peers whose pods this node cannot reach, and says why.
//!
//! A probe is a UDP datagram to a closed port at the peer's address on its bridge, as `traceroute`
//! sends. It takes the way of pods' packets, and the peer's kernel answers "port unreachable". So
//! nothing listens for probes, and a busy or restarting peer passes. With dual stack, only the
//! primary family is probed.

use std::io::ErrorKind;
use std::net::IpAddr;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::{Instant, sleep, timeout};

use object_model::HasFamily as _;

use super::links::udp_header_bytes;
use super::suspects::{Fault, ROUND_MAX, Suspects};
use super::{MeshOptions, Peer, Peers, Vxlan, wireguard};

/// The first port of `traceroute`.
pub(super) const PORT: u16 = 33434;
const PERIOD: Duration = Duration::from_secs(5);
/// Between the rounds that confirm a failure. Linux answers one probe a second.
const RECHECK: Duration = Duration::from_secs(1);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// Why some peers are unreachable, for a condition of the Node.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Report {
    pub reason: &'static str,
    pub message: String,
}

/// Probes the peers of one node, a few at a time.
#[derive(Debug)]
pub struct Prober {
    peers: Peers,
    vxlan: Option<Vxlan>,
    wireguard_port: Option<u16>,
    /// The TCP ports of this node. A peer whose `up` runs most likely listens on one of them.
    tcp_ports: Vec<u16>,
    suspects: Suspects,
    started: Instant,
}

impl Prober {
    /// For the node `name`.
    pub fn new(name: &str, options: &MeshOptions, peers: Peers) -> Self {
        Self {
            peers,
            vxlan: options.vxlan,
            wireguard_port: options.wireguard_port,
            tcp_ports: options.tcp_ports.clone(),
            suspects: Suspects::new(name),
            started: Instant::now(),
        }
    }

    /// Waits a few seconds and probes. `None` if no peer is known to be unreachable.
    #[tasks::boxed]
    pub async fn next(&mut self) -> Option<Report> {
        sleep(PERIOD).await;
        self.round().await;
        // Twice is enough for the suspects of the first round.
        for _ in 0..2 {
            if self.suspects.is_undecided() {
                sleep(RECHECK).await;
                self.round().await;
            }
        }
        self.suspects.retain(&self.peers.0.wanted.lock().by_name);
        let unreachable = self.suspects.unreachable(self.started.elapsed());
        if let Some(report) = self.wireguard_report(&unreachable) {
            return Some(report);
        }

        let may_be_down = self.tcp_ports.is_empty()
            || unreachable
                .iter()
                .any(|(.., fault)| matches!(fault, Fault::Stopped | Fault::Silent));
        report(&unreachable, self.vxlan, self.mtu(), may_be_down)
    }

    fn wireguard_report(&self, unreachable: &[(&str, Peer, Fault)]) -> Option<Report> {
        let port = self.wireguard_port?;
        let shared = &self.peers.0;
        wireguard::report(&shared.wireguard.lock(), &shared.wanted.lock(), unreachable, port)
    }

    fn mtu(&self) -> u32 {
        self.peers.0.mtu.load(Ordering::Relaxed)
    }

    async fn round(&mut self) {
        let round = self.suspects.round(&self.peers.0.wanted.lock().by_name);
        let mtu = self.mtu();
        let probes = round
            .iter()
            .map(|(name, peer)| probe(peer, mtu, &self.tcp_ports, self.suspects.contains(name)));
        let faults = join_all(probes).await;
        for ((name, peer), fault) in round.into_iter().zip(faults) {
            self.suspects.record(name, peer, fault, self.started.elapsed());
        }
    }
}

/// Sends a packet of full size, and to a suspect also those that tell the faults apart.
async fn probe(peer: &Peer, mtu: u32, tcp_ports: &[u16], is_suspect: bool) -> Option<Fault> {
    let gateway = peer.gateway().primary();
    let machine = peer.address.primary();
    let small = async |address| is_suspect && answers(address, 0).await;
    let full = answers(gateway, mtu.saturating_sub(udp_header_bytes(gateway.family())));
    match tokio::join!(full, small(gateway), small(machine)) {
        (true, ..) => None,
        (false, true, _) => Some(Fault::Size),
        (false, false, true) if refuses_all(machine, tcp_ports).await => Some(Fault::Stopped),
        (false, false, true) => Some(Fault::Blocked),
        (false, false, false) => Some(Fault::Silent),
    }
}

async fn refuses_all(address: IpAddr, ports: &[u16]) -> bool {
    for port in ports {
        match timeout(ANSWER_TIMEOUT, TcpStream::connect((address, *port))).await {
            Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => {}
            _ => return false,
        }
    }
    !ports.is_empty()
}

async fn answers(address: IpAddr, bytes: u32) -> bool {
    let exchange = async {
        let socket = UdpSocket::bind((address.family().unspecified(), 0)).await?;
        socket.connect((address, PORT)).await?;
        socket.send(&vec![0; bytes as usize]).await?;
        socket.recv(&mut [0]).await
    };
    match timeout(ANSWER_TIMEOUT, exchange).await {
        Ok(Ok(_)) => true,
        Ok(Err(error)) => error.kind() == ErrorKind::ConnectionRefused,
        Err(_) => false,
    }
}

fn report(
    unreachable: &[(&str, Peer, Fault)],
    vxlan: Option<Vxlan>,
    mtu: u32,
    may_be_down: bool,
) -> Option<Report> {
    // Peers that nothing reaches come before those that lose only large packets.
    let is_size = unreachable.iter().all(|(.., fault)| *fault == Fault::Size);
    let named = unreachable.iter().filter(|(.., fault)| (*fault == Fault::Size) == is_size);
    let Peer { is_encapsulated, is_encrypted, .. } = named.clone().next()?.1;
    let more = if unreachable.len() == ROUND_MAX { " and perhaps more" } else { "" };
    let pods = format!("the pods of {}{more}", names(named));
    let first = if may_be_down { "start the node; if it runs, " } else { "" };

    let vxlan = if is_encapsulated { vxlan } else { None };
    let (reason, message) = match vxlan {
        _ if is_size => (
            "LargePacketsLost",
            format!(
                "small packets reach {pods}, but those of {mtu} bytes do not; start the nodes with \
                 a lower --mtu"
            ),
        ),
        _ if is_encrypted => (
            "NoHandshake",
            format!("cannot reach {pods}, which take only WireGuard; this node does not use it"),
        ),
        Some(Vxlan { port, .. }) => (
            "VxlanBlocked",
            format!(
                "cannot reach {pods} by vxlan; {first}allow UDP port {port} between the nodes, in \
                 both directions. If it is open, turn off checksum offload, as VMware needs \
                 (ethtool -K VXLAN_DEVICE tx-checksum-ip-generic off), or choose another \
                 --vxlan-port"
            ),
        ),
        None => (
            "DirectRouteFailed",
            format!(
                "cannot reach {pods} by a direct route; {first}the nodes must be on one link that \
                 passes the addresses of pods, or else use --pod-network vxlan"
            ),
        ),
    };
    Some(Report { reason, message })
}

/// Lists peers by name and address.
pub(super) fn names<'a>(peers: impl Iterator<Item = &'a (&'a str, Peer, Fault)>) -> String {
    let names = peers.map(|(name, peer, _)| format!("{name} ({})", peer.address.primary()));
    Vec::from_iter(names).join(", ")
}
