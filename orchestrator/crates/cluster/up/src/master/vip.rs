//! The shared address of the API: an elected master holds it, for people and their tools.
//!
//! The holder adds the address to its link, and tells the neighbours by gratuitous ARP. Both are
//! repeated every second, and the address has a lifetime, so the kernel removes it from a master
//! that is killed or frozen. A master that has no quorum or stands down loses the election, and
//! with it the address.

use std::convert::Infallible;
use std::net::Ipv4Addr;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::time::Duration;

use anyhow::Context as _;
use nix::ifaddrs::getifaddrs;
use nix::net::if_::if_nametoindex;
use nix::sys::socket::{AddressFamily, MsgFlags, SockFlag, SockType};
use rtnetlink::AddressMessageBuilder;
use rtnetlink::packet_route::address::{AddressAttribute, CacheInfo};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use host::addresses::{VIP_LABEL, own_addresses};
use join::Settings;
use master_runtime::election::Election;
use store_client::Store;

/// The kernel allows a label 15 bytes.
const LINK_NAME_MAX: usize = 15 - VIP_LABEL.len();
const REFRESH: Duration = Duration::from_secs(1);
/// As long as the lease of an election.
const LIFETIME_S: u32 = 4;

/// A master that can hold the address.
#[derive(Clone)]
pub(super) struct Candidate {
    pub(super) store: Store,
    pub(super) name: String,
    pub(super) settings: watch::Receiver<Settings>,
    /// Ends the candidacy.
    pub(super) resign: CancellationToken,
    /// Follows `resign`, once the API server has said goodbye to the clients of the address.
    pub(super) drained: CancellationToken,
}

impl Candidate {
    /// Stands for whichever address the settings name.
    pub(super) async fn run(mut self) -> Result<(), Infallible> {
        while !self.resign.is_cancelled() {
            let vip = self.settings.borrow_and_update().api_vip;
            let mut settings = self.settings.clone();
            let over = self.resign.child_token();
            let replaced = async {
                let other = settings.wait_for(|settings| settings.api_vip != vip);
                // The settings' sender ends only together with the candidacy.
                drop(over.run_until_cancelled(other).await);
                over.cancel();
            };
            let standing = async {
                if let Some(vip) = vip {
                    Box::pin(self.stand(vip, &over)).await;
                }
            };
            tokio::join!(replaced, standing);
        }
        self.drained.cancelled().await;
        Ok(())
    }

    async fn stand(&self, vip: Ipv4Addr, over: &CancellationToken) {
        let election = Election::new(self.store.clone(), "api-vip", &self.name);
        if link_towards(vip).is_none() {
            logging::warn!(%vip, "this master cannot hold --api-vip, which is outside its networks");
        }
        while !over.is_cancelled() {
            if let Some(link) = link_towards(vip) {
                let link = &link;
                let hold = |term: CancellationToken| async move {
                    let held = term.run_until_cancelled(self.hold(vip, link)).await;
                    if !self.resign.is_cancelled() {
                        remove(vip, link).await;
                    }
                    held.unwrap_or(Ok(()))
                };
                if let Err(error) = election.run(over, hold).await {
                    let summary = format!("cannot hold the shared address {vip}");
                    tasks::retrying!(&summary, error, REFRESH * LIFETIME_S);
                } else if self.resign.is_cancelled() {
                    self.drained.cancelled().await;
                    remove(vip, link).await;
                }
            }
            over.run_until_cancelled(tokio::time::sleep(REFRESH * LIFETIME_S)).await;
        }
    }

    async fn hold(&self, vip: Ipv4Addr, link: &str) -> anyhow::Result<()> {
        let lease = self.store.session().lease().await;
        let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
        let socket = nix::sys::socket::socket(AddressFamily::Packet, SockType::Raw, flags, None)?;
        // A process that thaws gets here before it learns that its term has ended.
        while lease.is_valid() {
            add(vip, link).await.with_context(|| format!("cannot add it to {link}"))?;
            announce(&socket, vip, link).with_context(|| format!("cannot send ARP on {link}"))?;
            tokio::time::sleep(REFRESH).await;
        }
        Ok(())
    }
}

/// The link whose network contains the address.
fn link_towards(vip: Ipv4Addr) -> Option<String> {
    let near = own_addresses().filter(|(_, address, mask)| address & mask == vip & mask);
    near.max_by_key(|(_, _, mask)| *mask).map(|(link, ..)| link)
}

/// Adds the address, or renews its lifetime. As a /32 it is never the source of a connection.
async fn add(vip: Ipv4Addr, link: &str) -> anyhow::Result<()> {
    let mut lifetime = CacheInfo::default();
    lifetime.ifa_preferred = LIFETIME_S;
    lifetime.ifa_valid = LIFETIME_S;
    let label = format!("{}{VIP_LABEL}", &link[..link.floor_char_boundary(LINK_NAME_MAX)]);
    let (connection, handle, _) = rtnetlink::new_connection()?;
    let mut request = handle.address().add(if_nametoindex(link)?, vip.into(), 32).replace();
    let attributes = [AddressAttribute::CacheInfo(lifetime), AddressAttribute::Label(label)];
    request.message_mut().attributes.extend(attributes);
    tokio::select! {
        () = connection => anyhow::bail!("netlink has closed"),
        added = request.execute() => Ok(added?),
    }
}

/// An address that cannot be removed is not there, or soon expires.
async fn remove(vip: Ipv4Addr, link: &str) {
    let Ok(index) = if_nametoindex(link) else { return };
    let Ok((connection, handle, _)) = rtnetlink::new_connection() else { return };
    let address = AddressMessageBuilder::<Ipv4Addr>::new().index(index).address(vip, 32).build();
    tokio::select! {
        () = connection => {}
        _ = handle.address().del(address).execute() => {}
    }
}

fn announce(socket: &OwnedFd, vip: Ipv4Addr, link: &str) -> anyhow::Result<()> {
    let mut on_link = getifaddrs()?.filter(|interface| interface.interface_name == link);
    let device = on_link.find_map(|interface| interface.address?.as_link_addr().copied());
    let device = device.context("the link has no hardware address")?;
    let frame = gratuitous_arp(device.addr().unwrap_or_default(), vip);
    nix::sys::socket::sendto(socket.as_raw_fd(), &frame, &device, MsgFlags::empty())?;
    Ok(())
}

/// An Ethernet frame with the ARP announcement of RFC 5227: a request for the sender's own address.
fn gratuitous_arp(mac: [u8; 6], ip: Ipv4Addr) -> Vec<u8> {
    const ETHERTYPE_ARP: [u8; 2] = [0x08, 0x06];
    // Ethernet, IPv4, the lengths of their addresses, and the operation.
    const REQUEST: [u8; 8] = [0, 1, 0x08, 0, 6, 4, 0, 1];
    let broadcast = [0xff; 6];
    let unknown = [0; 6];
    let ip = ip.octets();
    [&broadcast[..], &mac, &ETHERTYPE_ARP, &REQUEST, &mac, &ip, &unknown, &ip].concat()
}
