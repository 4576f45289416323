//! Loopback ports for servers that are told their port, and may be restarted on it.
//!
//! The store's own tests include this file by its path.

use std::net::TcpListener;
use std::ops::Range;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};

use nix::sys::resource::{Resource, getrlimit, setrlimit};

/// Below the range that the kernel gives to outgoing connections.
const PORTS: Range<u16> = 20_000..32_000;

/// A loopback port that nobody listens on, and that no other test gets while this process lives.
///
/// # Panics
/// When none is free.
pub fn free_port() -> u16 {
    // Each reservation keeps a descriptor, and `cargo test` runs hundreds of tests in one process.
    let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE).expect("the limit is known");
    setrlimit(Resource::RLIMIT_NOFILE, hard, hard).expect("the soft limit can be raised");

    // Far from the ports of a test that has just ended, whose connections may linger.
    let offset = std::process::id() as usize * 101 % PORTS.len();
    let mut ports = PORTS.cycle().skip(offset).take(PORTS.len());
    let port = ports.find(|port| reserve(*port) && TcpListener::bind(("127.0.0.1", *port)).is_ok());
    port.expect("a port between 20000 and 32000 is free")
}

/// Takes an abstract socket name as a lock, which the kernel releases when the process ends.
fn reserve(port: u16) -> bool {
    let name = SocketAddr::from_abstract_name(format!("tests-port-{port}"));
    name.and_then(|name| UnixDatagram::bind_addr(&name)).map(std::mem::forget).is_ok()
}
