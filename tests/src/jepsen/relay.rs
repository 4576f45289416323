//! A relay in front of a member's peer port, which delays what passes it.
//!
//! It runs in the member's namespace and listens on the member's own address, so the packet filter and the
//! other members see no difference. The member itself listens on loopback.

use std::io;
use std::net::SocketAddr;
use std::thread::JoinHandle;

use tokio::io::AsyncWriteExt as _;
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;

use super::delay::{DelayLine, Delays};
use super::network::{Network, PEER_PORT, address, member_at};

/// Where a member behind a relay listens.
pub(super) const BEHIND_RELAY: &str = "127.0.0.1";

/// Dropping it closes the port and all connections, as the end of the member's process would.
pub(super) struct Relay {
    running: Option<(oneshot::Sender<()>, JoinHandle<()>)>,
}

impl Relay {
    pub(super) fn start(network: &Network, member: usize, delays: Delays) -> Self {
        let (stop, stopped) = oneshot::channel();
        let thread = network.spawn(member, move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            runtime.expect("a runtime can be made").block_on(async {
                tokio::select! {
                    failed = accept(member, delays) => failed.expect("the namespace is ours"),
                    _ = stopped => {}
                }
            });
        });
        Self { running: Some((stop, thread)) }
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.running.take() {
            drop(stop);
            // A thread that panicked has printed why, and its member was out of reach.
            let _ = thread.join();
        }
    }
}

async fn accept(member: usize, delays: Delays) -> io::Result<()> {
    let listener = TcpListener::bind((address(member), PEER_PORT)).await?;
    loop {
        let (stream, from) = listener.accept().await?;
        tokio::spawn(relay(stream, from, member, delays.clone()));
    }
}

async fn relay(mut near: TcpStream, from: SocketAddr, to: usize, delays: Delays) -> io::Result<()> {
    let mut far = TcpStream::connect((BEHIND_RELAY, PEER_PORT)).await?;
    near.set_nodelay(true)?;
    far.set_nodelay(true)?;
    let (from, near, far) = (member_at(from.ip()), near.split(), far.split());
    tokio::try_join!(
        carry(delays.line((from, to), near.0), far.1),
        carry(delays.line((to, from), far.0), near.1)
    )?;
    Ok(())
}

async fn carry(mut from: DelayLine<ReadHalf<'_>>, mut to: WriteHalf<'_>) -> io::Result<()> {
    loop {
        let packet = from.next().await?;
        if packet.is_empty() {
            return to.shutdown().await;
        }
        to.write_all(&packet).await?;
    }
}
