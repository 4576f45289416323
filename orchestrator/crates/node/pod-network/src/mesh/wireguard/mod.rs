//! WireGuard between nodes: makes the link, and keeps its key and its peers.
//!
//! The link is the kernel's (`netlink`), or else that of a `wireguard-go` process (`userspace`),
//! which ends when the link is deleted. Either outlives this process.
//!
//! WireGuard announces no handshakes, so the device is polled, and `plan` says what to change.
//!
//! | module | decides |
//! |---|---|
//! | `session` | whether the direct path to a peer works, by handshakes and probes |
//! | `endpoints` | where to look for a peer that has none |
//! | `relays` | which master carries its traffic meanwhile |

mod device;
mod endpoints;
mod relays;
mod session;
mod plan;
mod key;
mod control;
mod netlink;
mod userspace;
mod report;

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::time::{Duration, UNIX_EPOCH};

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use nix::errno::Errno;
use rtnetlink::{Handle, LinkWireguard};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};

use object_model::IpRange;

use self::device::Device;
pub use self::device::PublicKey;
use self::endpoints::Site;
use self::key::KeyFile;
use self::plan::Planner;
pub use self::relays::{LOST_RELAYS_LABEL, LostRelays, Member};
pub(super) use self::report::report;
use self::session::Now;
use super::{MeshOptions, Peers, RETRY, probe};
use crate::link::{failed, is};
use crate::{Network, NetworkError, blocking, kernel, programs, routes, sysctl};

/// The suffix that makes the name of a bridge's WireGuard link from the bridge's name.
pub const WIREGUARD_SUFFIX: &str = "-w";

/// The headers of IPv6, UDP and WireGuard. A peer's endpoint may be of either family.
pub(super) const OVERHEAD: u32 = 80;
const PROGRAM: &str = "wireguard-go";

/// Two nodes disagree on their way from a first handshake until both have polled.
const POLL: Duration = Duration::from_millis(500);
/// The period just after a change of the peers, when first handshakes are likely.
const POLL_AFTER_CHANGE: Duration = Duration::from_millis(100);
/// Added to either period, so that polling takes a bounded share of a core.
const PAUSE_PER_PEER: Duration = Duration::from_millis(2);
/// Later than this, the path has been given up or a later probe has been answered.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
/// How often the host's routes are read.
const SITE_PERIOD: Duration = Duration::from_secs(10);

/// What the other nodes must know of this node's link.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Announcement {
    pub public_key: PublicKey,
    pub lost_relays: LostRelays,
}

/// The state of the link, for the Node's condition.
#[derive(Debug, Default)]
pub(super) struct Status {
    /// The peers that have a direct path.
    connected: BTreeSet<PublicKey>,
    /// Why the link could not be made or set up.
    pub(super) link_error: Option<String>,
    /// Why the last poll failed.
    device_error: Option<String>,
}

/// The WireGuard link that belongs to a bridge.
pub(super) fn device_name(bridge: &str) -> String {
    format!("{bridge}{WIREGUARD_SUFFIX}")
}

/// Makes a link without a key or peers, which drops all that is routed to it.
pub(super) async fn add_link(handle: &Handle, name: &str) -> Result<(), NetworkError> {
    match handle.link().add(LinkWireguard::new(name).build()).execute().await {
        Err(error) if is(&error, Errno::EOPNOTSUPP) => {}
        added => return added.map_err(failed(format!("{name}: making a WireGuard link"))),
    }

    let name = name.to_owned();
    let context = format!("the kernel has no WireGuard; load its module, or install {PROGRAM}");
    blocking(move || programs::start_daemon(PROGRAM, &[&name]).map_err(kernel(context))).await
}

/// Keeps a relay from sending ICMP redirects, which would use up the rate limit for its answers to
/// probes. The kernel sends them if either setting is on, so other links go by their own. IPv6 has no
/// such setting, so the `filter` drops those.
pub(super) fn disable_redirects(link: &str) -> io::Result<()> {
    sysctl::set("ipv4/conf/all/send_redirects", "0")?;
    sysctl::set(&format!("ipv4/conf/{link}/send_redirects"), "0")
}

/// Keeps the key, the port and the peers of the link. Never returns.
pub(super) async fn maintain(
    network: &Network,
    options: &MeshOptions,
    port: u16,
    peers: &Peers,
) -> ! {
    let mut link = Link::new(network, options, port, peers);
    let mut probes = FuturesUnordered::new();
    let mut changed = Instant::now();
    loop {
        let synced = link.sync().await;
        peers.0.wireguard.lock().device_error = synced.as_ref().err().map(ToString::to_string);
        for (key, address) in synced.unwrap_or_default() {
            probes.push(async move { answers(address).await.then_some(key) });
        }

        // The first handshake is lost if the peer does not know our key yet, so wait for its retry.
        let period = if changed.elapsed() < 2 * RETRY { POLL_AFTER_CHANGE } else { POLL };
        let count = peers.0.wanted.lock().by_name.len();
        let pause = async {
            sleep(PAUSE_PER_PEER * u32::try_from(count).unwrap_or(u32::MAX)).await;
            if timeout(period, peers.0.wireguard_changed.notified()).await.is_ok() {
                changed = Instant::now();
            }
        };
        let collect = async {
            while let Some(answer) = probes.next().await {
                if let Some(key) = answer {
                    link.planner.probe_answered(key);
                }
            }
            std::future::pending().await
        };
        tokio::select! {
            biased;
            () = collect => {}
            () = pause => {}
        }
    }
}

/// Probes a direct path by a connection to a closed port. The peer's kernel refuses it, also while
/// `up` restarts there. Unlike ICMP, that has no rate limit, and no setting turns it off.
async fn answers(address: IpAddr) -> bool {
    match timeout(ANSWER_TIMEOUT, TcpStream::connect((address, probe::PORT))).await {
        Ok(Ok(_)) => true,
        Ok(Err(error)) => error.kind() == io::ErrorKind::ConnectionRefused,
        Err(_) => false,
    }
}

/// The state of [`maintain`].
struct Link<'a> {
    network: &'a Network,
    options: &'a MeshOptions,
    port: u16,
    peers: &'a Peers,
    key_file: KeyFile,
    planner: Planner,
    started: Instant,
    site: Site,
    next_site: Instant,
}

impl<'a> Link<'a> {
    fn new(network: &'a Network, options: &'a MeshOptions, port: u16, peers: &'a Peers) -> Self {
        let config = &network.config;
        Self {
            network,
            options,
            port,
            peers,
            key_file: KeyFile::new(&network.folder, config.pod_cidr.primary()),
            planner: Planner::new(config.cluster_cidr, config.pod_cidr),
            started: Instant::now(),
            site: Site { address: options.address, networks: Vec::new() },
            next_site: Instant::now(),
        }
    }

    /// Reads the device and corrects it. Returns the probes to send.
    async fn sync(&mut self) -> Result<Vec<(PublicKey, IpAddr)>, NetworkError> {
        self.follow_site().await?;

        let name = device_name(&self.network.config.bridge);
        let link = name.clone();
        let port = self.port;
        let key_file = self.key_file.clone();
        let announced = self.peers.0.announcement.borrow().as_ref().map(|it| it.public_key);
        let device = blocking(move || {
            let device = read_or_initialize(&link, port, &key_file)?;
            if device.public_key != announced {
                save_key(&device, &key_file);
            }
            Ok(device)
        })
        .await?;

        let wall = UNIX_EPOCH.elapsed().unwrap_or_default();
        let now = Now { monotonic: self.started.elapsed(), wall };
        let plan = self.planner.plan(&self.peers.0.wanted.lock(), &self.site, &device, now);
        self.peers.0.wireguard.lock().connected = plan.connected;

        let lost_relays = plan.lost_relays;
        let announcement =
            device.public_key.map(|public_key| Announcement { public_key, lost_relays });
        if *self.peers.0.announcement.borrow() != announcement {
            self.peers.0.announcement.send_replace(announcement);
        }

        let updates = plan.updates;
        if !updates.is_empty() {
            blocking(move || {
                let mut control = control::connect(&name).map_err(kernel(&name))?;
                for (key, update) in updates {
                    control.update(key, &update).map_err(kernel(format!("{name}: peer {key}")))?;
                }
                Ok(())
            })
            .await?;
        }
        Ok(plan.probes)
    }

    async fn follow_site(&mut self) -> Result<(), NetworkError> {
        let address = self.network.present(self.options).address;
        if address == self.site.address && Instant::now() < self.next_site {
            return Ok(());
        }

        // A VPN may route the two halves of the address space in place of a default route.
        let is_specific = |range: IpRange| range.prefix_length() > 1;
        let is_of_pods = |range| self.network.config.cluster_cidr.overlaps(range);
        let routes = routes::all().await?.into_iter().filter(|route| route.link.is_some());
        let ranges = routes.map(|route| route.range);
        let networks = ranges.filter(|range| is_specific(*range) && !is_of_pods(*range)).collect();

        self.site = Site { address, networks };
        self.next_site = Instant::now() + SITE_PERIOD;
        Ok(())
    }
}

/// Reads the device, after giving it a key and its port if it lacks either. It blocks.
fn read_or_initialize(link: &str, port: u16, key_file: &KeyFile) -> Result<Device, NetworkError> {
    let mut control = control::connect(link).map_err(kernel(link))?;
    let device = control.read().map_err(kernel(link))?;
    if device.public_key.is_some() && device.port == port {
        return Ok(device);
    }

    let saved = key_file.read().map_err(kernel(key_file.path().display().to_string()))?;
    let private_key = match device.private_key.or(saved) {
        Some(key) => key,
        None => base::entropy::bytes().map_err(io::Error::other).map_err(kernel(link))?,
    };
    control.reset(port, &private_key).map_err(kernel(port_context(link, port)))?;
    control.read().map_err(kernel(link))
}

/// The link works without the file, so a failure is only logged. It blocks.
fn save_key(device: &Device, key_file: &KeyFile) {
    if let Some(key) = device.private_key
        && let Err(error) = key_file.write(key)
    {
        logging::warn!(%error, "cannot save the WireGuard key in {}", key_file.path().display());
    }
}

/// The context of a failure to open the port.
pub(super) fn port_context(link: &str, port: u16) -> String {
    format!("{link}: UDP port {port} (choose another with --wireguard-port)")
}
