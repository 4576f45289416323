//! The shared address of the API: an elected master holds it, for people and their tools.
//!
//! The holder adds the address to its link, and tells the neighbours by gratuitous ARP, or with IPv6
//! by a neighbour advertisement. Both steps are repeated every second, and the address has a
//! lifetime, so the kernel removes it from a master that is killed or frozen. A master that has no
//! quorum or stands down loses the election, and with it the address.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::time::Duration;

use anyhow::Context as _;
use nix::ifaddrs::getifaddrs;
use nix::net::if_::if_nametoindex;
use nix::sys::socket::{AddressFamily, MsgFlags, SockFlag, SockType};
use rtnetlink::packet_route::address::{AddressAttribute, AddressCacheInfo, AddressHeaderFlags};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use api::HasFamily as _;
use host::addresses::{VIP_LABEL, own_addresses};
use host::discovery::ALL_NODES;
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
    pub(super) async fn run(mut self) -> Result<(), !> {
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

    async fn stand(&self, vip: IpAddr, over: &CancellationToken) {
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

    async fn hold(&self, vip: IpAddr, link: &str) -> anyhow::Result<()> {
        let lease = self.store.session().lease().await;
        let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
        let socket = nix::sys::socket::socket(AddressFamily::Packet, SockType::Raw, flags, None)?;
        // A process that thaws gets here before it learns that its term has ended.
        while lease.is_valid() {
            add(vip, link).await.with_context(|| format!("cannot add it to {link}"))?;
            announce(&socket, vip, link)
                .with_context(|| format!("cannot announce it on {link}"))?;
            tokio::time::sleep(REFRESH).await;
        }
        Ok(())
    }
}

/// The link whose network contains the address.
fn link_towards(vip: IpAddr) -> Option<String> {
    let near = own_addresses().filter(|own| own.network.contains(vip));
    near.max_by_key(|own| own.network.prefix_length()).map(|own| own.link)
}

/// Adds the address, or renews its lifetime. It must never be the source of a connection: for IPv4
/// the /32 ensures that, and an IPv6 address is deprecated from the start.
async fn add(vip: IpAddr, link: &str) -> anyhow::Result<()> {
    let (connection, handle, _) = rtnetlink::new_connection()?;
    let mut request = handle.address().replace_ip(if_nametoindex(link)?, vip, vip.family().bits());

    // `host::addresses` tells it from the machine's own addresses by this label or these flags.
    let message = request.message_mut();
    let mut lifetime = AddressCacheInfo::default();
    lifetime.ifa_valid = LIFETIME_S;
    if vip.is_ipv4() {
        lifetime.ifa_preferred = LIFETIME_S;
        let label = format!("{}{VIP_LABEL}", &link[..link.floor_char_boundary(LINK_NAME_MAX)]);
        message.attributes.push(AddressAttribute::Label(label));
    } else {
        // The last holder may still have it, so duplicate address detection would fail.
        message.header.flags |= AddressHeaderFlags::NoDad;
    }
    message.attributes.push(AddressAttribute::CacheInfo(lifetime));

    tokio::select! {
        _ = connection => anyhow::bail!("netlink has closed"),
        added = request.execute() => Ok(added?),
    }
}

/// An address that cannot be removed is not there, or soon expires.
async fn remove(vip: IpAddr, link: &str) {
    let Ok(index) = if_nametoindex(link) else { return };
    let Ok((connection, handle, _)) = rtnetlink::new_connection() else { return };
    tokio::select! {
        _ = connection => {}
        _ = handle.address().del_ip(index, vip, vip.family().bits()).execute() => {}
    }
}

fn announce(socket: &OwnedFd, vip: IpAddr, link: &str) -> anyhow::Result<()> {
    let mut on_link = getifaddrs()?.filter(|interface| interface.interface_name == link);
    let device = on_link.find_map(|interface| interface.address?.as_link_addr().copied());
    let device = device.context("the link has no hardware address")?;
    let mac = device.addr().unwrap_or_default();
    let frame = match vip {
        IpAddr::V4(vip) => gratuitous_arp(mac, vip),
        IpAddr::V6(vip) => neighbour_advertisement(mac, vip),
    };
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

/// An Ethernet frame with the unsolicited neighbour advertisement of RFC 4861, section 7.2.6.
fn neighbour_advertisement(mac: [u8; 6], ip: Ipv6Addr) -> Vec<u8> {
    const ALL_NODES_MAC: [u8; 6] = [0x33, 0x33, 0, 0, 0, 1];
    const ETHERTYPE_IPV6: [u8; 2] = [0x86, 0xdd];
    const ICMPV6: u8 = 58;
    const LENGTH: u8 = 32;
    // Receivers drop it unless the hop limit is 255.
    const IP_HEADER: [u8; 8] = [0x60, 0, 0, 0, 0, LENGTH, ICMPV6, 255];
    // The type, the code, room for the checksum, and the flag Override.
    const ADVERTISEMENT: [u8; 8] = [136, 0, 0, 0, 0x20, 0, 0, 0];
    const TARGET_MAC_OPTION: [u8; 2] = [2, 1];

    let addresses = [ip.octets(), ALL_NODES.octets()].concat();
    let mut message = [&ADVERTISEMENT[..], &ip.octets(), &TARGET_MAC_OPTION, &mac].concat();
    let sum = checksum(&[&addresses[..], &[0, LENGTH, 0, ICMPV6], &message].concat());
    message[2..4].copy_from_slice(&sum.to_be_bytes());
    [&ALL_NODES_MAC[..], &mac, &ETHERTYPE_IPV6, &IP_HEADER, &addresses, &message].concat()
}

/// The Internet checksum (RFC 1071) of an even number of bytes.
fn checksum(bytes: &[u8]) -> u16 {
    let (words, _) = bytes.as_chunks::<2>();
    !words.iter().fold(0_u16, |sum, word| {
        let (sum, carry) = sum.overflowing_add(u16::from_be_bytes(*word));
        sum + u16::from(carry)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_advertisement_has_the_checksum_that_the_kernel_accepts() {
        let frame = neighbour_advertisement([2, 0, 0, 0, 0, 7], "fd00::9".parse().expect("valid"));
        assert_eq!(frame.len(), 86);
        assert_eq!(frame[56..58], [0x5a, 0x85]);
    }
}
