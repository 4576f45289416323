//! Finds the peers whose pods this node cannot reach, and says why.
//!
//! A probe is a UDP datagram to a closed port at the peer's address on its bridge, as `traceroute`
//! sends. It takes the way of pods' packets, and the peer's kernel answers "port unreachable". So
//! nothing listens for probes, and a busy or restarting peer passes. With dual stack, only the
//! primary family is probed.

use std::io::{self, ErrorKind};
use std::net::IpAddr;
use std::ops::RangeInclusive;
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
/// Enough to decide about the suspects of the first round.
const RECHECKS_MAX: usize = 4;
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// The sizes that are tried on a path that loses large packets.
const LOWER_MTUS: RangeInclusive<u32> = 580..=1500;
const MTU_STEP: usize = 10;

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
    /// While peers lose large packets: the MTU that reaches them, once it is known.
    working_mtu: Option<u32>,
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
            working_mtu: None,
            started: Instant::now(),
        }
    }

    /// Waits a few seconds and probes. `None` if no peer is known to be unreachable.
    #[tasks::boxed]
    pub async fn next(&mut self) -> Option<Report> {
        sleep(PERIOD).await;
        self.round().await;
        for _ in 0..RECHECKS_MAX {
            if self.suspects.is_undecided(self.started.elapsed()) {
                sleep(RECHECK).await;
                self.round().await;
            }
        }
        self.suspects.retain(&self.peers.0.wanted.lock().by_name);
        let unreachable = self.suspects.unreachable(self.started.elapsed());
        if let Some(report) = self.wireguard_report(&unreachable) {
            return Some(report);
        }

        let is_size = |(.., fault): &(&str, Peer, Fault)| *fault == Fault::Size;
        if !unreachable.is_empty() && unreachable.iter().all(is_size) {
            if self.working_mtu.is_none() {
                self.working_mtu = working_mtu(&unreachable, self.mtu()).await;
            }
            return Some(size_report(&unreachable, self.mtu(), self.working_mtu));
        }
        self.working_mtu = None;

        let may_be_down = self.tcp_ports.is_empty()
            || unreachable
                .iter()
                .any(|(.., fault)| matches!(fault, Fault::Stopped | Fault::Silent));
        report(&unreachable, self.vxlan, may_be_down)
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
    // With WireGuard, another host at this site may have the peer's private address.
    let machine_answers = async { !peer.is_encrypted && small(machine).await };
    match tokio::join!(answers(gateway, mtu), small(gateway), machine_answers) {
        (true, ..) => None,
        (false, true, _) => Some(Fault::Size),
        (false, false, _) if peer.is_encrypted => Some(Fault::Blocked),
        (false, false, true) if refuses_all(machine, tcp_ports).await => Some(Fault::Stopped),
        (false, false, true) => Some(Fault::Blocked),
        (false, false, false) => Some(Fault::Silent),
    }
}

/// The largest MTU below `mtu` that reaches all these peers. The largest probe leaves first, so the
/// rate limit for answers drops those to smaller ones.
async fn working_mtu(peers: &[(&str, Peer, Fault)], mtu: u32) -> Option<u32> {
    let mut sizes: Vec<u32> = LOWER_MTUS.rev().step_by(MTU_STEP).collect();
    sizes.retain(|size| *size < mtu);

    for (_, peer, _) in peers {
        let mut probes = Vec::new();
        for size in &sizes {
            probes.push(send(peer.gateway().primary(), *size).await.ok()?);
        }
        let answered = join_all(probes.iter().map(|it| is_refused(it, ANSWER_TIMEOUT))).await;
        sizes.drain(..answered.iter().position(|is_answered| *is_answered)?);
    }
    sizes.first().copied()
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

/// Tries twice, since other ICMP messages may have used up the peer's rate limit for a moment.
async fn answers(address: IpAddr, size: u32) -> bool {
    let attempt = async |delay| {
        sleep(delay).await;
        let Ok(socket) = send(address, size).await else { return false };
        is_refused(&socket, ANSWER_TIMEOUT - delay).await
    };
    tokio::select! {
        true = attempt(Duration::ZERO) => true,
        true = attempt(ANSWER_TIMEOUT / 2) => true,
        else => false,
    }
}

/// Sends a packet that has this size with its headers, or else an empty one.
async fn send(address: IpAddr, size: u32) -> io::Result<UdpSocket> {
    let payload = vec![0; size.saturating_sub(udp_header_bytes(address.family())) as usize];
    let socket = UdpSocket::bind((address.family().unspecified(), 0)).await?;
    socket.connect((address, PORT)).await?;
    socket.send(&payload).await?;
    Ok(socket)
}

async fn is_refused(socket: &UdpSocket, patience: Duration) -> bool {
    match timeout(patience, socket.recv(&mut [0])).await {
        Ok(Ok(_)) => true,
        Ok(Err(error)) => error.kind() == ErrorKind::ConnectionRefused,
        Err(_) => false,
    }
}

fn size_report(peers: &[(&str, Peer, Fault)], mtu: u32, working_mtu: Option<u32>) -> Report {
    let flag = working_mtu.map_or_else(|| "a lower --mtu".to_owned(), |mtu| format!("--mtu {mtu}"));
    let message = format!(
        "small packets reach the pods of {}, but those of {mtu} bytes do not; start the nodes with \
         {flag}",
        names(peers.iter())
    );
    Report { reason: "LargePacketsLost", message }
}

/// The report for the peers that no packet reaches.
fn report(
    unreachable: &[(&str, Peer, Fault)],
    vxlan: Option<Vxlan>,
    may_be_down: bool,
) -> Option<Report> {
    const ACROSS_NAT: &str = "Across NAT, use WireGuard (--pod-network wireguard)";
    let named = unreachable.iter().filter(|(.., fault)| *fault != Fault::Size);
    let Peer { is_encapsulated, is_encrypted, .. } = named.clone().next()?.1;
    let more = if unreachable.len() == ROUND_MAX { " and perhaps more" } else { "" };
    let pods = format!("the pods of {}{more}", names(named));
    let first = if may_be_down { "start the node; if it runs, " } else { "" };

    let vxlan = if is_encapsulated { vxlan } else { None };
    let (reason, message) = match vxlan {
        _ if is_encrypted => (
            "NoHandshake",
            format!("cannot reach {pods}, which take only WireGuard; this node does not use it"),
        ),
        Some(Vxlan { port, .. }) => (
            "VxlanBlocked",
            format!(
                "cannot reach {pods} by vxlan; {first}allow UDP port {port} between the nodes, in \
                 both directions. {ACROSS_NAT}. If the port is open, turn off checksum offload, as \
                 VMware needs (ethtool -K VXLAN_DEVICE tx-checksum-ip-generic off), or choose \
                 another --vxlan-port"
            ),
        ),
        None => (
            "DirectRouteFailed",
            format!(
                "cannot reach {pods} by a direct route; {first}the nodes must be on one link that \
                 passes the addresses of pods, or else use --pod-network vxlan. {ACROSS_NAT}"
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
