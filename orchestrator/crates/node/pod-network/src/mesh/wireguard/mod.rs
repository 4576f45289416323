//! WireGuard between nodes: makes the link, and keeps its key and its peers.
//!
//! The link is the kernel's (`netlink`), or else that of a `wireguard-go` process (`userspace`),
//! which ends when the link is deleted. Either outlives this process.
//!
//! The private key exists only in the device, so no backup and no copy of the disk has it. A new
//! link has a new key, which also tells the peers that their sessions with this node are void.
//!
//! WireGuard announces no handshakes, so the device is polled, and `plan` says what to change.

mod device;
mod plan;
mod control;
mod netlink;
mod userspace;
mod report;

use std::collections::BTreeSet;
use std::io;
use std::time::{Duration, UNIX_EPOCH};

use nix::errno::Errno;
use rtnetlink::{Handle, LinkWireguard};
use tokio::time::{Instant, sleep, timeout};

use self::device::Device;
pub use self::device::PublicKey;
use self::plan::{Now, Planner};
pub(super) use self::report::report;
use super::{Peers, RETRY};
use crate::link::{failed, is};
use crate::{NetworkConfig, NetworkError, blocking, kernel, programs, sysctl};

/// The suffix that makes the name of a bridge's WireGuard link from the bridge's name.
pub const WIREGUARD_SUFFIX: &str = "-w";

/// The headers of IPv6, UDP and WireGuard. A peer's endpoint may be of either family.
pub(super) const OVERHEAD: u32 = 80;
const PROGRAM: &str = "wireguard-go";

/// Two nodes disagree on their way from a first handshake until both have polled.
const POLL: Duration = Duration::from_secs(1);
/// The period just after a change of the peers, when first handshakes are likely.
const POLL_AFTER_CHANGE: Duration = Duration::from_millis(100);
/// Added to either period, so that polling takes a bounded share of a core.
const PAUSE_PER_PEER: Duration = Duration::from_millis(2);

/// The state of the link, for the Node's condition.
#[derive(Debug, Default)]
pub(super) struct Status {
    /// The peers that have a recent handshake.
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
/// probes. The kernel sends them if either setting is on, so other links go by their own.
pub(super) fn disable_redirects(link: &str) -> io::Result<()> {
    sysctl::set("ipv4/conf/all/send_redirects", "0")?;
    sysctl::set(&format!("ipv4/conf/{link}/send_redirects"), "0")
}

/// Keeps the key, the port and the peers of the link. Never returns.
pub(super) async fn maintain(config: &NetworkConfig, port: u16, peers: &Peers) -> ! {
    let mut planner = Planner::default();
    let started = Instant::now();
    let mut changed = started;
    loop {
        let synced = sync(config, port, peers, &mut planner, started).await;
        peers.0.wireguard.lock().device_error = synced.err().map(|error| error.to_string());

        let count = peers.0.wanted.lock().by_name.len();
        sleep(PAUSE_PER_PEER * u32::try_from(count).unwrap_or(u32::MAX)).await;

        // The first handshake is lost if the peer does not know our key yet, so wait for its retry.
        let period = if changed.elapsed() < 2 * RETRY { POLL_AFTER_CHANGE } else { POLL };
        if timeout(period, peers.0.wireguard_changed.notified()).await.is_ok() {
            changed = Instant::now();
        }
    }
}

async fn sync(
    config: &NetworkConfig,
    port: u16,
    peers: &Peers,
    planner: &mut Planner,
    started: Instant,
) -> Result<(), NetworkError> {
    let link = device_name(&config.bridge);
    let name = link.clone();
    let device = blocking(move || read_or_initialize(&name, port)).await?;
    if *peers.0.public_key.borrow() != device.public_key {
        peers.0.public_key.send_replace(device.public_key);
    }

    let now = Now { monotonic: started.elapsed(), wall: UNIX_EPOCH.elapsed().unwrap_or_default() };
    let desired = plan::desired_peers(&peers.0.wanted.lock(), config.cluster_cidr);
    let updates = planner.plan(&desired, &device, now);
    peers.0.wireguard.lock().connected = planner.connected(now);
    if updates.is_empty() {
        return Ok(());
    }

    blocking(move || {
        let mut control = control::connect(&link).map_err(kernel(&link))?;
        for (key, update) in updates {
            control.update(key, &update).map_err(kernel(format!("{link}: peer {key}")))?;
        }
        Ok(())
    })
    .await
}

/// Reads the device, after giving it a key and its port if it lacks either. It blocks.
fn read_or_initialize(link: &str, port: u16) -> Result<Device, NetworkError> {
    let mut control = control::connect(link).map_err(kernel(link))?;
    let device = control.read().map_err(kernel(link))?;
    if device.public_key.is_some() && device.port == port {
        return Ok(device);
    }

    // A new port comes with a new key too, so that the peers give up the old endpoint at once.
    let private_key = base::entropy::bytes().map_err(io::Error::other).map_err(kernel(link))?;
    control.reset(port, &private_key).map_err(kernel(port_context(link, port)))?;
    control.read().map_err(kernel(link))
}

/// The context of a failure to open the port.
pub(super) fn port_context(link: &str, port: u16) -> String {
    format!("{link}: UDP port {port} (choose another with --wireguard-port)")
}
