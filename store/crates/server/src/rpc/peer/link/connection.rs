//! The life of one link: the handshake on the thread that made the connection, and all else on the
//! Raft thread.
//!
//! Keepalives also feed Raft's watchdog. On the control lane they carry the member's vitals. On the
//! lane for entries they are padded, so that it falls silent where large packets are lost, even in an
//! idle cluster. A slow link still delivers bytes, and is not mistaken for a lossy one.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::StreamExt as _;
use http::HeaderMap;
use proto::peer::{Hello, Lane, LinkRequest, LinkResponse, frame::Body};
use tokio::io::AsyncWriteExt as _;
use tokio::sync::oneshot;
use tokio::time::{MissedTickBehavior, interval};
use tokio_rustls::TlsStream;
use tokio_util::either::Either;

use super::super::{PROTOCOL_NEWEST, PeerService, address, admit, history, number, sender};
use super::callee::Callee;
use super::caller::Link;
use super::frames::{Flush, FrameReader, encode};
use super::{LinkId, UNARY_PROTOCOL, drain};
use crate::rpc::Member;
use crate::socket::{self, Stream};
use crate::tasks::Tasks;
use store_engine::logging;

/// A link is closed after this many keepalive intervals without a byte: two election timeouts.
const SILENT_INTERVALS_MAX: u32 = 4;
/// If both members have dialed, the second link for entries is closed after this many intervals:
/// its keepalives would hide that a large entry blocks the first. A dead first link is gone by then.
const SPARE_INTERVALS_MAX: u32 = SILENT_INTERVALS_MAX + 3;

/// Headers of a hello that older releases ignore.
const VITALS: &str = "store-vitals";
const PADDING: &str = "store-padding";

/// With its other headers, a keepalive fills an Ethernet frame.
const KEEPALIVE_PADDING_BYTES: usize = 1400;
/// A handshake fills a jumbo frame: a link that a large entry has blocked must not seem to work again.
const HANDSHAKE_PADDING_BYTES: usize = 9000;

pub(crate) type PeerStream = Either<Stream, TlsStream<Stream>>;

/// A connection whose ends have admitted each other.
pub(super) struct Connection {
    member: Arc<Member>,
    id: LinkId,
    process: Option<u64>,
    /// The newest protocol that both ends speak.
    protocol: u64,
    stream: PeerStream,
    reader: FrameReader,
    keepalive: Duration,
}

impl Connection {
    /// Exchanges hellos. `dialed` are the peer and the lane, if this member has connected.
    pub(super) async fn handshake(
        member: Arc<Member>,
        mut stream: PeerStream,
        dialed: Option<(u64, Lane)>,
    ) -> io::Result<Self> {
        if let Some((peer, lane)) = dialed {
            write(&mut stream, hello(&member, peer, lane, HANDSHAKE_PADDING_BYTES)).await?;
        }

        let mut reader = FrameReader::default();
        let Some(Body::Hello(theirs)) = reader.next(&mut stream).await?.body else {
            return Err(io::Error::other("the peer's first frame is not a handshake"));
        };
        let headers = admit_hello(&member, &theirs)?;
        let peer =
            sender(&headers).ok_or_else(|| io::Error::other("the peer sent no member ID"))?;
        let process = number(&headers, history::PROCESS);
        let protocol =
            number(&headers, PROTOCOL_NEWEST).unwrap_or(0).min(member.cluster.versions.newest);
        let lane = theirs.lane();

        match dialed {
            None => write(&mut stream, hello(&member, peer, lane, HANDSHAKE_PADDING_BYTES)).await?,
            Some(wanted) if wanted == (peer, lane) => {}
            Some(_) => return Err(io::Error::other("another member has answered")),
        }

        let dialer = if dialed.is_some() { member.ids.member.0 } else { peer };
        let id = LinkId { peer, lane, dialer };
        let keepalive =
            Duration::from_millis(keepalive_ms(&member).max(theirs.keepalive_ms).into());
        Ok(Self { member, id, process, protocol, stream, reader, keepalive })
    }

    /// Moves the link to the Raft thread. The receiver completes when it is closed.
    pub(super) fn spawn(self) -> oneshot::Receiver<()> {
        let (open, closed) = oneshot::channel();
        let runtime = self.member.raft.runtime().clone();
        let own = Arc::clone(&self.member);
        let drains = self.member.drains.subscribe();
        let counted = drains.borrow().open.token();

        let _raft_thread = runtime.enter();
        Tasks::new().spawn("link", async move {
            let links = self.member.links.clone();
            let id = self.id;
            let link = Arc::new(Link::new(self.process, self.protocol >= UNARY_PROTOCOL));
            let Some(inserted) = links.insert(id, &link) else { return };
            let _open = (open, counted);

            let error = tokio::select! {
                biased;
                Err(error) = self.serve(&link) => error,
                error = drain::drained(&own, id, &link, drains) => error,
            };
            let member = format!("{:x}", id.peer);
            let lane = id.lane;
            logging::info!(member, ?lane, %error, "lost a link to another member");

            drop(inserted);
            if is_reset(&error) {
                own.raft.connection_reset(id.peer);
            }
        });
        closed
    }

    /// Reads and writes the link's frames and sends keepalives, until it fails or falls silent.
    async fn serve(self, link: &Link) -> io::Result<!> {
        let Self { member, id, mut stream, mut reader, keepalive, .. } = self;
        socket::move_to_current_runtime(match &mut stream {
            Either::Left(plain) => plain,
            Either::Right(secure) => secure.get_mut().0,
        })?;
        let (mut from, to) = tokio::io::split(stream);
        let sent = 0.into();
        let mut writing = pin!(link.writer.run(to, &sent));
        let service = PeerService(Arc::clone(&member));
        let mut callee = Callee::new(&service, id.peer, &link.writer);

        // Ticks are counted, not time: after a pause of this process the peer is not at fault.
        let mut ticks = interval(keepalive);
        let mut silent_ticks = 0;
        let mut spare_ticks = 0;
        let mut had_hello = true;
        let watchdog = member.raft.watchdog();
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);

        while silent_ticks < SILENT_INTERVALS_MAX {
            tokio::select! {
                biased;
                _ = ticks.tick() => {
                    spare_ticks = if member.links.is_spare(id) { spare_ticks + 1 } else { 0 };
                    if spare_ticks == SPARE_INTERVALS_MAX {
                        return Err(io::Error::other("another link is used instead"));
                    }

                    let hello = hello(&member, id.peer, id.lane, KEEPALIVE_PADDING_BYTES);
                    link.writer.send(0, hello, Flush::Now);

                    // The peer's keepalive may be queued behind megabytes of entries.
                    if id.lane == Lane::Entries && !had_hello && reader.received > 0 {
                        watchdog.heard_entries(id.peer);
                    }
                    had_hello = false;
                    silent_ticks = if reader.received == 0 { silent_ticks + 1 } else { 0 };

                    let stats = member.peers.stats(&member.raft.peer_address(id.peer));
                    stats.sent_bytes.fetch_add(sent.swap(0, Relaxed), Relaxed);
                    stats.received_bytes.fetch_add(std::mem::take(&mut reader.received), Relaxed);
                }
                Some(()) = callee.requests.next() => {}
                Some(()) = callee.unary_calls.next() => {}
                error = &mut writing => return Err(error),
                frame = reader.next(&mut from) => {
                    let frame = frame?;
                    match frame.body {
                        Some(Body::Hello(hello)) if drain::is_announced(&hello) => {
                            member.links.withdraw(link);
                        }
                        Some(Body::Hello(hello)) => {
                            // The peer may have been removed meanwhile.
                            admit_hello(&member, &hello)?;
                            had_hello = true;
                            let vitals = hello.headers.get(VITALS).map(String::as_str);
                            match id.lane {
                                Lane::Control => watchdog.heard_control(id.peer, vitals),
                                Lane::Entries => watchdog.heard_entries(id.peer),
                            }
                        }
                        Some(Body::Request(LinkRequest { call: Some(call) })) => {
                            callee.accept(frame.id, call)?;
                        }
                        Some(Body::Response(LinkResponse { reply: Some(reply) })) => {
                            link.deliver(frame.id, reply);
                        }
                        _ => return Err(io::Error::other("it has sent an unknown kind of frame")),
                    }
                }
            }
        }
        Err(io::ErrorKind::TimedOut.into())
    }
}

/// Whether the other end has ended the connection.
fn is_reset(error: &io::Error) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionAborted, ConnectionReset, UnexpectedEof};
    matches!(error.kind(), UnexpectedEof | ConnectionReset | ConnectionAborted | BrokenPipe)
}

async fn write(stream: &mut PeerStream, hello: Body) -> io::Result<()> {
    let mut bytes = Vec::new();
    encode(0, hello, &mut bytes);
    stream.write_all(&bytes).await?;
    stream.flush().await
}

fn keepalive_ms(member: &Member) -> u32 {
    u32::try_from(member.election_timeout.as_millis().div_ceil(2)).unwrap_or(u32::MAX)
}

/// Builds a hello, the frame of both the handshake and the keepalives.
pub(super) fn hello(member: &Member, to: u64, lane: Lane, padding: usize) -> Body {
    let mut headers = HeaderMap::new();
    address(&mut headers, member.cluster.versions, member.ids, to, Some(member.peers.history()));
    let text = |value: &http::HeaderValue| value.to_str().expect("they are numbers").to_owned();
    let headers = headers.iter().map(|(name, value)| (name.to_string(), text(value)));

    let extra = match lane {
        Lane::Control => (VITALS.to_owned(), member.raft.watchdog().vitals()),
        Lane::Entries => (PADDING.to_owned(), "0".repeat(padding)),
    };
    let headers = headers.chain([extra]).collect();
    Body::Hello(Hello { headers, lane: lane.into(), keepalive_ms: keepalive_ms(member) })
}

/// Applies the rules of a gRPC call to a hello, and returns its headers.
fn admit_hello(member: &Member, hello: &Hello) -> io::Result<HeaderMap> {
    let mut call = http::Request::new(());
    *call.headers_mut() = HeaderMap::try_from(&hello.headers).map_err(io::Error::other)?;
    admit(
        &call,
        member.ids,
        member.cluster.versions,
        member.peers.history(),
        &member.links,
        |id| member.raft.is_removed(id),
    )
    .map_err(io::Error::other)?;
    Ok(call.into_parts().0.headers)
}
