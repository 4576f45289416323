//! Late delivery: each direction of each connection gets a delay of its own.
//!
//! A partition holds back all connections between two members and heals them together. Here an old answer
//! on one connection may arrive seconds after it was sent, and still ahead of newer messages on another.
//! Nothing is lost, and each connection keeps its order.

use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

/// The most that one read takes from a connection.
const PACKET_BYTES_MAX: usize = 16 << 10;
/// Packets that one direction holds before its sender has to wait.
const PACKETS_MAX: usize = 1024;

/// From which member, and to which.
pub type Link = (usize, usize);

/// Which links are slow. Clones share it.
#[derive(Clone, Default)]
pub struct Delays(watch::Sender<SlowLinks>);

#[derive(Default)]
struct SlowLinks {
    links: Vec<Link>,
    range: Range<Duration>,
}

impl Delays {
    /// Makes these links slow, and no others: each connection draws its delay from the range.
    pub fn set(&self, links: &[Link], range: Range<Duration>) {
        self.0.send_replace(SlowLinks { links: links.to_vec(), range });
    }

    /// Delivers all that is held, and delays nothing any more.
    pub fn clear(&self) {
        self.0.send_replace(SlowLinks::default());
    }

    /// One direction of a connection over a link.
    pub fn line<R: AsyncRead + Unpin>(&self, link: Link, sender: R) -> DelayLine<R> {
        let mut slow = self.0.subscribe();
        slow.mark_changed();
        DelayLine { link, sender: Some(sender), slow, delay: Duration::ZERO, held: VecDeque::new() }
    }
}

/// Reads packets as they are sent, and hands each out when its delay has passed.
pub struct DelayLine<R> {
    link: Link,
    /// None after the end of the stream.
    sender: Option<R>,
    slow: watch::Receiver<SlowLinks>,
    delay: Duration,
    /// Each packet with the time at which it was sent.
    held: VecDeque<(Instant, Vec<u8>)>,
}

impl<R: AsyncRead + Unpin> DelayLine<R> {
    /// The next packet. An empty one is the end of the stream.
    ///
    /// # Errors
    /// When the connection breaks; the packets that are held are lost with it.
    pub async fn next(&mut self) -> io::Result<Vec<u8>> {
        loop {
            let delay = self.delay;
            let is_due = |(sent, _): &mut (Instant, _)| sent.elapsed() >= delay;
            if let Some((_, packet)) = self.held.pop_front_if(is_due) {
                return Ok(packet);
            }
            let due = self.held.front().map(|(sent, _)| *sent + delay);
            let sender = self.sender.as_mut().filter(|_| self.held.len() < PACKETS_MAX);
            tokio::select! {
                biased;
                Ok(()) = self.slow.changed() => self.delay = self.draw_delay(),
                Some(packet) = read_packet(sender) => {
                    let packet = packet?;
                    self.sender.take_if(|_| packet.is_empty());
                    self.held.push_back((Instant::now(), packet));
                }
                () = sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => {}
                else => return Ok(Vec::new()),
            }
        }
    }

    fn draw_delay(&self) -> Duration {
        let slow = self.slow.borrow();
        match slow.links.contains(&self.link) {
            true => rand::random_range(slow.range.clone()),
            false => Duration::ZERO,
        }
    }
}

async fn read_packet(sender: Option<impl AsyncRead + Unpin>) -> Option<io::Result<Vec<u8>>> {
    let mut packet = Vec::with_capacity(PACKET_BYTES_MAX);
    Some(sender?.read_buf(&mut packet).await.map(|_| packet))
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncWriteExt as _, duplex};
    use tokio::time::timeout;

    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    #[tokio::test]
    async fn a_slow_link_holds_its_packets_and_keeps_their_order() {
        let delays = Delays::default();
        delays.set(&[(1, 2)], HOUR..2 * HOUR);
        let ((mut there, sent), (mut back, answered)) = (duplex(64), duplex(64));
        let (mut slow, mut healthy) = (delays.line((1, 2), sent), delays.line((2, 1), answered));
        for packet in [b"one", b"two"] {
            there.write_all(packet).await.unwrap();
            assert!(timeout(Duration::ZERO, slow.next()).await.is_err());
        }
        drop(there);
        back.write_all(b"back").await.unwrap();
        assert_eq!(healthy.next().await.unwrap(), b"back");
        delays.clear();
        for packet in [&b"one"[..], b"two", b""] {
            assert_eq!(slow.next().await.unwrap(), packet);
        }
    }
}
