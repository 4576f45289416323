//! Tells systemd how the cluster is (`sd_notify`), if a unit of `Type=notify` runs it.

use std::io;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};

/// Whether systemd runs this process, and no person at a terminal.
pub fn is_service() -> bool {
    std::env::var_os("NOTIFY_SOCKET").is_some_and(|name| !name.is_empty())
}

/// The start is over; `status` is what `systemctl status` shows.
pub fn ready(status: &str) {
    send(&format!("READY=1\nSTATUS={}", status.replace('\n', " ")));
}

/// The process is about to end.
pub fn stopping() {
    send("STOPPING=1\nSTATUS=Stopping");
}

fn send(message: &str) {
    let name = std::env::var("NOTIFY_SOCKET").unwrap_or_default();
    let deliver = || -> io::Result<usize> {
        let socket = name
            .strip_prefix('@')
            .map_or_else(|| SocketAddr::from_pathname(&name), SocketAddr::from_abstract_name)?;
        UnixDatagram::unbound()?.send_to_addr(message.as_bytes(), &socket)
    };
    if is_service()
        && let Err(error) = deliver()
    {
        logging::warn!(%error, "cannot notify systemd");
    }
}
