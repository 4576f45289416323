//! The network: every connection passes a relay that delays, holds back or breaks it, as TCP would on
//! a link that loses packets.
//!
//! Addresses are Unix sockets in the folder of the run. Member 2 is known as `n2.peer`, and listens on
//! `n2.peer.own`; when process 1 connects, it is led to the relay's `n2.peer.1`.

use std::collections::BTreeMap;
use std::io;
use std::ops::RangeInclusive;
use std::time::Duration;

use rand::RngExt as _;
use tests::jepsen::delay::{Delays, Link};
use tests::jepsen::network::Loss;
use tokio::io::AsyncWriteExt as _;
use tokio::net::unix::{ReadHalf, WriteHalf};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::watch;
use tokio::time::sleep;

use crate::scheduler::random;

/// The end of an address that a member listens on.
pub(crate) const OWN: &str = ".own";
/// After how long a lost packet is sent again.
const RETRANSMISSION: Duration = Duration::from_millis(200);
/// One in so many lost packets breaks its connection.
const RESET: u32 = 8;

/// One way between members that are far apart: a round trip is longer than the heartbeat interval.
const WIDE_MS: u64 = 52;

/// Where a connection of a process goes. Only the relay reaches members themselves.
pub(crate) fn route(from: usize, to: &str) -> Option<String> {
    if to.ends_with(OWN) {
        (from == 0).then(|| to.to_owned())
    } else {
        Some(format!("{to}.{from}"))
    }
}

/// Clones share it.
#[derive(Clone)]
pub(crate) struct Network {
    losses: watch::Sender<BTreeMap<Link, Loss>>,
    pub(crate) delays: Delays,
    /// For each process: sent when it ends.
    ends: Vec<watch::Sender<()>>,
    /// The longest that a healthy link takes.
    latency_ms: u64,
    /// What comes on top of that between members.
    distance_ms: u64,
}

impl Network {
    pub(crate) fn new(members: usize, is_wide: bool) -> Self {
        Self {
            losses: watch::Sender::default(),
            delays: Delays::default(),
            ends: (0..=members).map(|_| watch::Sender::default()).collect(),
            latency_ms: random(|random| random.random_range(0..8)),
            distance_ms: if is_wide { WIDE_MS } else { 0 },
        }
    }

    /// Relays to an address of a member, until that ends.
    pub(crate) fn open(&self, to: usize, address: &str) {
        let own = format!("{address}{OWN}");
        // A member that was killed has left them behind; before its first start there are none.
        let _ = std::fs::remove_file(&own);
        for from in 0..self.ends.len() {
            let path = route(from, address).expect("it is not the member's own");
            let _ = std::fs::remove_file(&path);
            let listener = UnixListener::bind(path).expect("the folder is ours");
            let (network, own) = (self.clone(), own.clone());
            self.spawn((0, to), async move {
                loop {
                    let (stream, _) = listener.accept().await.expect("there are files left");
                    network
                        .spawn((from, to), network.clone().relay((from, to), stream, own.clone()));
                }
            });
        }
    }

    /// Breaks the connections of a member, and refuses new ones.
    pub(crate) fn close(&self, member: usize) {
        self.ends[member].send_replace(());
    }

    /// Replaces the losses of the links whose higher end is one of these processes.
    pub(crate) fn set_losses(&self, of: RangeInclusive<usize>, losses: BTreeMap<Link, Loss>) {
        self.losses.send_modify(|all| {
            all.retain(|(from, to), _| !of.contains(from.max(to)));
            all.extend(losses);
        });
    }

    /// Runs a task for as long as both ends of a link live.
    fn spawn(&self, (from, to): Link, task: impl Future<Output = io::Result<()>> + Send + 'static) {
        let (mut from, mut to) = (self.ends[from].subscribe(), self.ends[to].subscribe());
        tokio::spawn(async move {
            tokio::select! {
                biased;
                _ = from.changed() => {}
                _ = to.changed() => {}
                _ = task => {}
            }
        });
    }

    async fn relay(self, (from, to): Link, mut near: UnixStream, own: String) -> io::Result<()> {
        let mut far = UnixStream::connect(own).await?;
        let (near, far) = (near.split(), far.split());
        tokio::try_join!(
            self.carry((from, to), near.0, far.1),
            self.carry((to, from), far.0, near.1)
        )?;
        Ok(())
    }

    /// One direction. What was sent into a cut link arrives when it is healed, however late that is.
    async fn carry(&self, link: Link, from: ReadHalf<'_>, mut to: WriteHalf<'_>) -> io::Result<()> {
        let (mut losses, mut from) = (self.losses.subscribe(), self.delays.line(link, from));
        let distance = if link.0 == 0 || link.1 == 0 { 0 } else { self.distance_ms };
        loop {
            let packet = from.next().await?;
            match distance + random(|random| random.random_range(0..=self.latency_ms)) {
                0 => {}
                millis => sleep(Duration::from_millis(millis)).await,
            }
            loop {
                let loss = losses.borrow_and_update().get(&link).copied();
                match loss {
                    Some(Loss::All) => losses.changed().await.map_err(io::Error::other)?,
                    // Small packets behind it wait too: a connection keeps its order.
                    Some(Loss::LargerThan(bytes)) if packet.len() > bytes.into() => {
                        losses.changed().await.map_err(io::Error::other)?;
                    }
                    Some(Loss::Percent(lost))
                        if random(|random| random.random_ratio(lost.into(), 100)) =>
                    {
                        sleep(RETRANSMISSION).await;
                    }
                    _ => break,
                }
                if random(|random| random.random_ratio(1, RESET)) {
                    return Err(io::ErrorKind::ConnectionReset.into());
                }
            }
            if packet.is_empty() {
                return to.shutdown().await;
            }
            to.write_all(&packet).await?;
        }
    }
}
