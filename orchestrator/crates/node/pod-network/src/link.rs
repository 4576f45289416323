//! The rtnetlink side: making, wiring and removing links and their addresses.
//!
//! A netlink socket belongs to the network namespace of the thread that opened it. What happens on
//! the node runs where the caller runs; what happens in a pod runs on a thread made for it, which
//! enters the namespace and ends.

use std::collections::BTreeSet;
use std::future::{Future, ready};
use std::io;
use std::net::IpAddr;
use std::os::fd::{AsRawFd, OwnedFd};

use futures_util::{FutureExt as _, Stream, StreamExt as _, TryStreamExt as _};
use nix::sched::{CloneFlags, setns};
use rtnetlink::packet_route::address::{AddressAttribute, AddressHeaderFlags, AddressMessage};
use rtnetlink::packet_route::link::{InfoData, InfoVeth, LinkAttribute, LinkMessage};
use rtnetlink::proto::NetlinkProtoError;
use rtnetlink::{Handle, LinkBridgePort, LinkMessageBuilder, LinkUnspec, LinkVeth, new_connection};

use super::{NetworkError, SHARED_BRIDGE, kernel, recovery, routes, sysctl};
use object_model::{HasFamily, IpRanges, Ips};

/// A dump fails if this many attempts in a row are interrupted.
const DUMP_ATTEMPTS: usize = 50;

/// Runs `operation` with a netlink connection of its own.
pub(super) async fn with_netlink<T, F: Future<Output = Result<T, NetworkError>>>(
    operation: impl FnOnce(Handle) -> F,
) -> Result<T, NetworkError> {
    let (connection, handle, _messages) = new_connection().map_err(kernel("netlink"))?;
    tokio::select! {
        ended = connection => Err(kernel("netlink")(match ended {
            Ok(()) => io::ErrorKind::ConnectionAborted.into(),
            Err(error) => io::Error::other(error),
        })),
        outcome = operation(handle) => outcome,
    }
}

pub(super) fn failed(context: impl Into<String>) -> impl FnOnce(rtnetlink::Error) -> NetworkError {
    move |error| kernel(context)(to_io(error))
}

fn to_io(error: rtnetlink::Error) -> io::Error {
    match error {
        rtnetlink::Error::NetlinkError(message) => message.to_io(),
        other => io::Error::other(other.to_string()),
    }
}

pub(super) fn is(error: &rtnetlink::Error, errno: nix::Error) -> bool {
    matches!(error, rtnetlink::Error::NetlinkError(message)
        if message.to_io().raw_os_error() == Some(errno as i32))
}

pub(super) async fn index_of(handle: &Handle, name: &str) -> Result<Option<u32>, NetworkError> {
    let mut links = handle.link().dump().match_name(name).execute();
    match links.try_next().await {
        Ok(link) => Ok(link.map(|link| link.header.index)),
        Err(error) if is(&error, nix::Error::ENODEV) => Ok(None),
        Err(error) => Err(failed(name)(error)),
    }
}

/// Collects the readable messages of a dump, and begins again if a change interrupts it. Each
/// attempt has its own socket, because the kernel refuses a dump beside the unread rest of another.
pub(super) async fn dump<T, S: Stream<Item = Result<T, rtnetlink::Error>>>(
    context: &str,
    request: impl Fn(Handle) -> S,
) -> Result<Vec<T>, NetworkError> {
    for _ in 0..DUMP_ATTEMPTS {
        let readable = |handle| request(handle).filter(|reply| ready(!is_malformed(reply)));
        match with_netlink(|handle| readable(handle).try_collect().map(Ok)).await? {
            Err(rtnetlink::Error::IncompleteDump) => {}
            collected => return collected.map_err(failed(context)),
        }
    }
    Err(failed(context)(rtnetlink::Error::IncompleteDump))
}

/// A link of another program may be unreadable, as with a name that is not UTF-8.
fn is_malformed<T>(reply: &Result<T, rtnetlink::Error>) -> bool {
    matches!(
        reply,
        Err(rtnetlink::Error::NetlinkProtoError(NetlinkProtoError::MalformedMessage { .. }))
    )
}

pub(super) async fn all() -> Result<Vec<LinkMessage>, NetworkError> {
    dump("links", |handle| handle.link().dump().execute()).await
}

/// The addresses of all links.
pub(super) async fn addresses() -> Result<Vec<AddressMessage>, NetworkError> {
    dump("addresses", |handle| handle.address().dump().execute()).await
}

/// The name of the node's end of a pod's veth pair: short, and derivable from the uid alone.
pub(super) fn host_link(uid: &str) -> String {
    let hex: String = uid.chars().filter(char::is_ascii_hexdigit).collect();
    // The tail of a random uid is as unique as its head, and differs for made-up uids in tests.
    format!("ve{}", &hex[hex.len().saturating_sub(12)..])
}

/// Whether the name is one that [`host_link`] makes.
pub(super) fn is_host_link(name: &str) -> bool {
    let hex = name.strip_prefix("ve").unwrap_or_default();
    hex.len() == 12 && hex.chars().all(|digit| digit.is_ascii_hexdigit())
}

/// A MAC address derived from the IP address, so that stale neighbour entries are never wrong.
pub(super) fn hardware_address(address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => [&[0x0a, 0x58][..], &address.octets()].concat(),
        IpAddr::V6(address) => {
            // The end of the /64 prefix tells nodes apart, and the end of the address their pods.
            let octets = address.octets();
            [&[0x0e][..], &octets[5..8], &octets[14..]].concat()
        }
    }
}

/// Whether the message is about this address of the host.
pub(super) fn has_address(message: &AddressMessage, address: IpAddr) -> bool {
    // IPv6 has the attribute `Local` only where `Address` is that of a point-to-point peer.
    let local = message.attributes.iter().find_map(|attribute| match attribute {
        AddressAttribute::Local(local) => Some(*local),
        _ => None,
    });
    match local {
        Some(local) => local == address,
        None => message.attributes.contains(&AddressAttribute::Address(address)),
    }
}

/// Gives the link `name` an address that is usable at once, without duplicate address detection.
pub(super) async fn add_address(
    handle: &Handle,
    index: u32,
    name: &str,
    address: IpAddr,
    prefix_length: u8,
) -> Result<(), NetworkError> {
    let mut request = handle.address().replace_ip(index, address, prefix_length);
    request.message_mut().header.flags.set(AddressHeaderFlags::NoDad, address.is_ipv6());
    request.execute().await.map_err(failed(format!("{name}: address {address}")))
}

/// Makes a pod's veth pair with one end in `netns`, and plugs the other into the bridge.
pub(super) async fn connect(
    bridge: &str,
    uid: &str,
    address: Ips,
    netns: &OwnedFd,
    mtu: u32,
) -> Result<(), NetworkError> {
    let name = host_link(uid);
    with_netlink(async |handle| {
        let bridge = index_of(&handle, bridge)
            .await?
            .ok_or_else(|| kernel(bridge)(io::ErrorKind::NotFound.into()))?;
        if let Some(stale) = index_of(&handle, &name).await? {
            delete(&handle, stale, &name).await?;
        }

        let inside = LinkMessageBuilder::<LinkUnspec>::new()
            .name("eth0")
            .mtu(mtu)
            .append_attribute(LinkAttribute::NetNsFd(netns.as_raw_fd()))
            .build();
        let pair = LinkMessageBuilder::<LinkVeth>::new(&name, "eth0")
            .set_info_data(InfoData::Veth(vec![InfoVeth::Peer(inside)]))
            .controller(bridge)
            .mtu(mtu)
            .up()
            .build();
        handle.link().add(pair).execute().await.map_err(failed(name.clone()))?;

        // A port needs no link-local address, and Chromium on this machine drops all its requests when
        // one appears. A kernel without IPv6 has neither the setting nor the address.
        let _ = sysctl::set(&format!("ipv6/conf/{name}/disable_ipv6"), "1");

        let index = index_of(&handle, &name)
            .await?
            .ok_or_else(|| kernel(name.clone())(io::ErrorKind::NotFound.into()))?;
        recovery::set_holder(&handle, index, uid, address).await?;
        set_hairpin(&handle, index, &name).await
    })
    .await
}

pub(super) async fn set_hairpin(
    handle: &Handle,
    port: u32,
    name: &str,
) -> Result<(), NetworkError> {
    let port = LinkBridgePort::new(port).hairpin(true).build();
    handle.link().set_port(port).execute().await.map_err(failed(format!("{name}: hairpin")))
}

/// Sets up the inside of a pod's namespace: loopback, the addresses of `eth0`, the default routes.
pub(super) async fn configure(
    netns: OwnedFd,
    addresses: Ips,
    ranges: IpRanges,
    gateways: Ips,
) -> Result<(), NetworkError> {
    in_namespace(netns, move || async move {
        // Pods inherit this from a Kubernetes node, and VPN servers in pods rely on it.
        sysctl::set("ipv4/ip_forward", "1").map_err(kernel("the pod's network"))?;
        sysctl::configure_ipv6("eth0", addresses.families()).map_err(kernel("eth0"))?;

        with_netlink(async |handle| {
            set_loopback_up(&handle).await?;

            let index = index_of(&handle, "eth0")
                .await?
                .ok_or_else(|| kernel("eth0")(io::ErrorKind::NotFound.into()))?;
            let mac = hardware_address(addresses.primary());
            let link = LinkUnspec::new_with_ifindex(index).address(mac).up().build();
            handle.link().set(link).execute().await.map_err(failed("eth0"))?;

            for (address, range) in addresses.iter().zip(ranges.iter()) {
                add_address(&handle, index, "eth0", address, range.prefix_length()).await?;
            }
            for gateway in gateways.iter() {
                let mut route = routes::of_family(gateway.family()).output_interface(index).build();
                route.attributes.push(routes::gateway(gateway));
                let added = handle.route().replace(route).execute().await;
                added.map_err(failed(format!("default route by {gateway}")))?;
            }
            Ok(())
        })
        .await
    })
    .await
}

/// Sets loopback up in a pod whose other links are left to a plugin.
pub(super) async fn start_loopback(netns: OwnedFd) -> Result<(), NetworkError> {
    in_namespace(netns, || with_netlink(async |handle| set_loopback_up(&handle).await)).await
}

async fn set_loopback_up(handle: &Handle) -> Result<(), NetworkError> {
    // Loopback is the first link of every namespace.
    let lo = LinkUnspec::new_with_ifindex(1).up().build();
    handle.link().set(lo).execute().await.map_err(failed("lo"))
}

/// Runs a future on a thread of its own that has entered `netns`.
pub async fn in_namespace<T: Send + 'static, F: Future<Output = Result<T, NetworkError>>>(
    netns: OwnedFd,
    operation: impl FnOnce() -> F + Send + 'static,
) -> Result<T, NetworkError> {
    let (done, outcome) = tokio::sync::oneshot::channel();
    std::thread::Builder::new()
        .name("pod-netns".to_owned())
        .spawn(move || {
            let run = || {
                setns(&netns, CloneFlags::CLONE_NEWNET)
                    .map_err(|errno| kernel("entering the pod's network")(errno.into()))?;
                tokio::runtime::Builder::new_current_thread()
                    .enable_io()
                    .build()
                    .map_err(kernel("a runtime for netlink"))?
                    .block_on(operation())
            };
            // Nobody waits any more if the caller was cancelled.
            let _ = done.send(run());
        })
        .map_err(kernel("a thread for the pod's network"))?;

    outcome.await.unwrap_or_else(|_| {
        Err(kernel("the pod's network")(io::Error::other("its thread ended early")))
    })
}

/// Removes the node's end of a pod's pair, and the pod's with it.
pub(super) async fn disconnect(uid: &str) -> Result<(), NetworkError> {
    let name = host_link(uid);
    with_netlink(async |handle| match index_of(&handle, &name).await? {
        Some(index) => delete(&handle, index, &name).await,
        None => Ok(()),
    })
    .await
}

/// Removes the bridge and the links on it. The bridge that several clusters may share loses only the
/// links of `uids`, and stays while there are others on it.
pub(super) async fn remove_bridge(bridge: &str, uids: &[String]) -> Result<(), NetworkError> {
    with_netlink(async |handle| {
        let Some(index) = index_of(&handle, bridge).await? else { return Ok(()) };
        let links = all().await?;
        let own: BTreeSet<String> = uids.iter().map(|uid| host_link(uid)).collect();

        let mut others = Vec::new();
        for link in &links {
            if !link.attributes.contains(&LinkAttribute::Controller(index)) {
                continue;
            }
            match name_of(link) {
                Some(name) if bridge == SHARED_BRIDGE && !own.contains(name) => others.push(name),
                _ => delete(&handle, link.header.index, bridge).await?,
            }
        }

        if others.is_empty() {
            return delete(&handle, index, bridge).await;
        }
        let others =
            format!("pods of another cluster still use it, with the links {}", others.join(", "));
        Err(kernel(bridge)(io::Error::new(io::ErrorKind::ResourceBusy, others)))
    })
    .await
}

pub(super) async fn delete(handle: &Handle, index: u32, context: &str) -> Result<(), NetworkError> {
    match handle.link().del_ifindex(index).execute().await {
        Err(error) if !is(&error, nix::Error::ENODEV) => Err(failed(context)(error)),
        _ => Ok(()),
    }
}

/// A link's name.
pub(super) fn name_of(link: &LinkMessage) -> Option<&str> {
    link.attributes.iter().find_map(|attribute| match attribute {
        LinkAttribute::IfName(name) => Some(name.as_str()),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn link_names_fit_the_kernel_and_differ() {
        let one = host_link("6f1c2a34-5b6c-4d7e-8f90-a1b2c3d4e5f6");
        let two = host_link("6f1c2a34-5b6c-4d7e-8f90-a1b2c3d4e5f7");
        assert!(one.len() <= 15 && one != two, "{one} {two}");
        assert!(is_host_link(&one) && !is_host_link("veth1a2b3c4"));
    }

    #[test]
    fn mac_addresses_differ_between_pods_and_between_nodes() {
        let mac = |address: &str| hardware_address(address.parse().expect("an address"));
        assert_eq!(mac("10.244.1.2"), [0x0a, 0x58, 10, 244, 1, 2]);
        assert_eq!(mac("fd00:0:1:203::405"), [0x0e, 1, 2, 3, 4, 5]);
    }
}
