//! The interface that the kernel's WireGuard and `wireguard-go` have in common. All calls block.

use std::io::{self, ErrorKind};

use super::device::{Device, PeerUpdate, PrivateKey, PublicKey};
use super::netlink::Kernel;
use super::userspace::Userspace;

/// A connection to one device.
pub(super) trait Control {
    fn read(&mut self) -> io::Result<Device>;

    /// Sets the port and the key, and removes all peers.
    fn reset(&mut self, port: u16, private_key: &PrivateKey) -> io::Result<()>;

    fn update(&mut self, peer: PublicKey, update: &PeerUpdate) -> io::Result<()>;
}

/// Connects to the process that carries the link, or to the kernel if there is none.
pub(super) fn connect(link: &str) -> io::Result<Box<dyn Control>> {
    match Userspace::connect(link) {
        Ok(process) => Ok(Box::new(process)),
        Err(error) => match error.kind() {
            ErrorKind::NotFound | ErrorKind::ConnectionRefused => Ok(Box::new(Kernel::open(link)?)),
            _ => Err(error),
        },
    }
}
