//! The kernel's settings below `/proc/sys/net`, in the network namespace of the calling thread.

use std::io;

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

/// The settings of the bridge, and of the vxlan device.
pub(crate) fn configure_bridge(bridge: &str) -> io::Result<()> {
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
