//! The kernel's settings below `/proc/sys/net`, in the network namespace of the calling thread.

use std::io;

use object_model::IpFamily;

use crate::Families;

/// A setting's value; `None` if the kernel has no such setting.
pub(crate) fn get(name: &str) -> Option<String> {
    let value = std::fs::read_to_string(format!("/proc/sys/net/{name}")).ok()?;
    Some(value.trim().to_owned())
}

/// Changes a setting, unless it has this value already.
pub(crate) fn set(name: &str, value: &str) -> io::Result<()> {
    if get(name).as_deref() == Some(value) {
        return Ok(());
    }
    let path = format!("/proc/sys/net/{name}");
    let written = std::fs::write(&path, value);
    written.map_err(|error| io::Error::new(error.kind(), format!("{path}: {error}")))
}

/// The IPv6 settings of a link that pods can send to, on the node or in a pod.
pub(crate) fn configure_ipv6(link: &str, families: Families) -> io::Result<()> {
    let turn_off = |setting| set(&format!("ipv6/conf/{link}/{setting}"), "0");

    // No pod may make itself the router of others, even in an IPv4 cluster, whose kernel may lack
    // these settings: https://github.com/kubernetes/kubernetes/issues/91507
    let guarded = ["accept_ra", "accept_redirects"].into_iter().try_for_each(turn_off);
    if families.get(IpFamily::V6).is_none() {
        return Ok(());
    }
    guarded?;

    // Duplicate address detection would hold back the link-local address for a second or two.
    ["accept_dad", "disable_ipv6"].into_iter().try_for_each(turn_off)
}

/// The settings of the bridge, and of the devices that lead to other nodes.
pub(crate) fn configure_bridge(bridge: &str, families: Families) -> io::Result<()> {
    configure_ipv6(bridge, families)?;
    if families.get(IpFamily::V4).is_none() {
        return Ok(());
    }

    // Replies from a Service return by another path than the request took, so `rp_filter` must be
    // loose. The kernel uses the higher of the link's own setting and that for all links.
    let filter = |link: &str| format!("ipv4/conf/{link}/rp_filter");
    if ["all", bridge].iter().any(|link| get(&filter(link)).as_deref() == Some("1")) {
        set(&filter(bridge), "2")?;
    }
    // The node's own programs reach node ports at 127.0.0.1: their packets cross the bridge under that
    // address before they get another. The packet filter keeps everybody else's out.
    set(&format!("ipv4/conf/{bridge}/route_localnet"), "1")
}
