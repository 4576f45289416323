//! Relays the ports of Ingresses to the masters, if they ask for that, and tells them each client's
//! address by the PROXY protocol. The kernel's translation would hide it.
//!
//! A relay goes from this node's address on the pod network to the master's. No pod and no machine
//! outside the cluster can send from there, so the master believes the header.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd, OwnedFd};
use std::time::Duration;

use nix::sys::socket::{Backlog, listen, setsockopt, sockopt};
use tokio::io::{AsyncWriteExt as _, copy};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::timeout;

/// Of one port, as at a master. Further ones wait in the backlog.
const CONNECTIONS_MAX: usize = 16_384;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const KEEP_ALIVE_S: u32 = 60;

/// Where a port leads.
#[derive(Debug, Clone, Default)]
pub(super) struct Masters {
    pub(super) ready: Vec<Master>,
    /// The last resort.
    pub(super) others: Vec<Master>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Master {
    pub(super) address: SocketAddr,
    /// Whether it has asked for the client's address.
    pub(super) reads_header: bool,
}

#[derive(Default)]
pub(super) struct Relays {
    by_port: BTreeMap<u16, (watch::Sender<Masters>, AbortHandle)>,
    tasks: JoinSet<!>,
}

impl Relays {
    /// Relays these ports, each at the socket that reserves it, and no others.
    pub(super) fn set(&mut self, ports: BTreeMap<u16, (&OwnedFd, Masters)>) {
        while self.tasks.try_join_next().is_some() {}
        let ended = self.by_port.extract_if(.., |port, _| !ports.contains_key(port));
        ended.for_each(|(_, (_, task))| task.abort());
        for (port, (socket, masters)) in ports {
            if let Some((current, _)) = self.by_port.get(&port) {
                current.send_replace(masters);
                continue;
            }
            match listener(socket) {
                Ok(listener) => {
                    let (sender, masters) = watch::channel(masters);
                    self.by_port.insert(port, (sender, self.tasks.spawn(serve(listener, masters))));
                }
                Err(error) => logging::warn!(%error, port, "cannot relay a port to the masters"),
            }
        }
    }

    pub(super) fn has(&self, port: u16) -> bool {
        self.by_port.contains_key(&port)
    }
}

fn listener(reserved: &OwnedFd) -> io::Result<TcpListener> {
    let listener = std::net::TcpListener::from(reserved.try_clone()?);
    listen(&listener, Backlog::MAXCONN)?;
    configure(&listener)?;
    listener.set_nonblocking(true)?;
    TcpListener::from_std(listener)
}

/// Accepted sockets inherit the options.
fn configure(socket: &impl AsFd) -> nix::Result<()> {
    setsockopt(socket, sockopt::TcpNoDelay, &true)?;
    setsockopt(socket, sockopt::KeepAlive, &true)?;
    setsockopt(socket, sockopt::TcpKeepIdle, &KEEP_ALIVE_S)
}

async fn serve(listener: TcpListener, masters: watch::Receiver<Masters>) -> ! {
    let mut turn = 0_usize;
    base::accept::serve(&listener, CONNECTIONS_MAX, |client, source| {
        let Masters { mut ready, others } = masters.borrow().clone();
        turn = turn.wrapping_add(1);
        let first = turn.checked_rem(ready.len()).unwrap_or(0);
        ready.rotate_left(first);
        relay(client, source, [ready, others].concat())
    })
    .await
}

/// Relays to the first master that accepts, until that one closes.
async fn relay(mut client: TcpStream, from: SocketAddr, masters: Vec<Master>) -> io::Result<()> {
    let header = header(from, client.local_addr()?);
    for Master { address, reads_header } in masters {
        let Ok(Ok(mut master)) = timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await else {
            continue;
        };
        configure(&master)?;
        if reads_header {
            master.write_all(header.as_bytes()).await?;
        }

        let (mut from_client, mut to_client) = client.split();
        let (mut from_master, mut to_master) = master.split();
        // The master may have answered and closed before the client's last bytes.
        let upload = async {
            let _ = copy(&mut from_client, &mut to_master).await;
            let _ = to_master.shutdown().await;
            std::future::pending().await
        };
        return tokio::select! {
            ended = copy(&mut from_master, &mut to_client) => ended.map(drop),
            never = upload => never,
        };
    }
    Ok(())
}

/// The header of the PROXY protocol. A socket of both families shows IPv4 addresses as IPv6 ones.
fn header(from: SocketAddr, to: SocketAddr) -> String {
    let source = from.ip().to_canonical();
    let destination = to.ip().to_canonical();
    let protocol = if source.is_ipv4() { "TCP4" } else { "TCP6" };
    format!("PROXY {protocol} {source} {destination} {} {}\r\n", from.port(), to.port())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_header_names_the_family_of_the_client() {
        for (address, expected) in [
            ("[::ffff:192.0.2.1]:80", "PROXY TCP4 192.0.2.1 192.0.2.1 80 80\r\n"),
            ("[fd00::1]:80", "PROXY TCP6 fd00::1 fd00::1 80 80\r\n"),
        ] {
            let address = address.parse().expect("an address");
            assert_eq!(header(address, address), expected);
        }
    }
}
