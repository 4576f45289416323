//! gRPC's keepalive enforcement policy: disconnects clients that ping too often.
//!
//! A client may check with HTTP/2 PINGs that its server lives. Constant pings keep radios,
//! balancers and servers awake for nothing, so gRPC has a rule that clients are written against: a
//! client that breaks it gets GOAWAY with `too_many_pings`, and a well-made one then pings half as
//! often. The rule, as grpc-go enforces it for etcd:
//!
//! - A ping is a *strike* if the one before it was less than `--grpc-keepalive-min-time` ago; while
//!   no call is open, if it was less than two hours ago.
//! - The first ping after the server has sent HEADERS or DATA is no strike, and clears earlier
//!   strikes. Clients measure their bandwidth that way.
//! - The third strike ends the connection.
//!
//! `h2` acknowledges pings by itself and does not report them. But all that the rule needs is in
//! the frame headers ([`frames`]), so [`PingLimiter`] is shown all bytes of a connection, under
//! `h2`. It is pure: the caller supplies the time. [`watched`] connects it to a transport.

mod frames;
pub(crate) mod watched;

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::Instant;

use self::frames::{FrameHeader, FrameScanner, Kind};

/// The HTTP/2 client preface. Connections that start otherwise are not limited.
pub(crate) const PREFACE: &[u8; 24] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// The strikes that are overlooked.
const STRIKES_MAX: u8 = 2;

/// How often a client may ping that has no call open.
const MIN_TIME_IDLE: Duration = Duration::from_secs(2 * 60 * 60);

/// The debug data of the GOAWAY frame.
const REASON: &[u8; 14] = b"too_many_pings";

/// HTTP/2's code for "you do too much of this".
const ENHANCE_YOUR_CALM: u32 = 0xb;

/// The ping strikes and open streams of one connection.
#[derive(Debug)]
pub(crate) struct PingLimiter {
    min_time: Duration,
    incoming: Incoming,
    outgoing: FrameScanner,
    /// Calls that are open. As many as the HTTP/2 library above has streams, which it bounds.
    open: BTreeSet<u32>,
    /// The newest call; clients count upwards.
    newest: u32,
    strikes: u8,
    pinged: Option<Instant>,
    /// Something was sent for a call since the last ping.
    answered: bool,
}

#[derive(Debug)]
enum Incoming {
    /// This many bytes of the preface have been received.
    Preface(usize),
    Frames(FrameScanner),
    /// The connection is not HTTP/2.
    Other,
}

/// What to do with a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// Nothing.
    Allow,
    /// End it with this frame.
    TooManyPings([u8; PingLimiter::GOAWAY_BYTES]),
}

impl PingLimiter {
    /// The frame header, the last stream id, the error code, the debug data.
    const GOAWAY_BYTES: usize = FrameHeader::BYTES + 4 + 4 + REASON.len();

    pub(crate) fn new(min_time: Duration) -> Self {
        Self {
            min_time,
            incoming: Incoming::Preface(0),
            outgoing: FrameScanner::default(),
            open: BTreeSet::new(),
            newest: 0,
            strikes: 0,
            pinged: None,
            answered: false,
        }
    }

    /// Looks at what the client sent. The time is asked for at pings only.
    pub(crate) fn received(&mut self, bytes: &[u8], now: impl Fn() -> Instant) -> Verdict {
        let mut bytes = self.skip_preface(bytes);
        loop {
            let Incoming::Frames(scanner) = &mut self.incoming else { return Verdict::Allow };
            let Some(head) = scanner.next(&mut bytes) else { return Verdict::Allow };
            match head.kind {
                Kind::Headers if head.stream > self.newest => {
                    self.newest = head.stream;
                    self.open.insert(head.stream);
                }
                Kind::Reset => {
                    self.open.remove(&head.stream);
                }
                Kind::Ping if !head.is_ack() => {
                    self.ping(now());
                    if self.strikes > STRIKES_MAX {
                        return Verdict::TooManyPings(self.goaway());
                    }
                }
                Kind::Ping | Kind::Headers | Kind::Data | Kind::Other => {}
            }
        }
    }

    /// Looks at what was sent to the client.
    pub(crate) fn sent(&mut self, mut bytes: &[u8]) {
        if matches!(self.incoming, Incoming::Other) {
            return;
        }
        while let Some(head) = self.outgoing.next(&mut bytes) {
            match head.kind {
                Kind::Headers | Kind::Data => {
                    self.answered = true;
                    if head.ends_stream() {
                        self.open.remove(&head.stream);
                    }
                }
                Kind::Reset => {
                    self.open.remove(&head.stream);
                }
                Kind::Ping | Kind::Other => {}
            }
        }
    }

    /// The bytes still to send of the current outgoing frame, or of its header if that is
    /// incomplete. At zero another frame may begin.
    pub(crate) fn unfinished(&self) -> usize {
        self.outgoing.unfinished()
    }

    /// Takes what belongs to the preface and returns the rest.
    fn skip_preface<'a>(&mut self, bytes: &'a [u8]) -> &'a [u8] {
        let Incoming::Preface(known) = &mut self.incoming else { return bytes };
        let expected = &PREFACE[*known..];
        let length = expected.len().min(bytes.len());
        let (greeting, rest) = bytes.split_at(length);
        if *greeting != expected[..length] {
            self.incoming = Incoming::Other;
            return &[];
        }
        *known += length;
        if *known == PREFACE.len() {
            self.incoming = Incoming::Frames(FrameScanner::default());
        }
        rest
    }

    fn ping(&mut self, now: Instant) {
        let before = self.pinged.replace(now);
        if std::mem::take(&mut self.answered) {
            self.strikes = 0;
            return;
        }
        let min_time = if self.open.is_empty() { MIN_TIME_IDLE } else { self.min_time };
        if before.is_some_and(|before| now < before + min_time) {
            self.strikes += 1;
        }
    }

    /// The GOAWAY frame. It names the newest stream, because all streams were processed.
    fn goaway(&self) -> [u8; Self::GOAWAY_BYTES] {
        const PAYLOAD: u8 = 22;
        const GOAWAY: u8 = 7;
        const { assert!(FrameHeader::BYTES + PAYLOAD as usize == Self::GOAWAY_BYTES) };
        let mut frame = [0; Self::GOAWAY_BYTES];
        frame[2] = PAYLOAD;
        frame[3] = GOAWAY;
        frame[9..13].copy_from_slice(&self.newest.to_be_bytes());
        frame[13..17].copy_from_slice(&ENHANCE_YOUR_CALM.to_be_bytes());
        frame[17..].copy_from_slice(REASON);
        frame
    }
}

#[cfg(test)]
mod tests;
