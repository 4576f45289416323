//! Whether the direct path to one peer works, and the search for one that does. Pure.
//!
//! ```text
//!             a handshake
//! searching ──────────────▶ connected
//!           ◀──────────────
//!           probes unanswered
//! ```
//!
//! Both ends must be in the same state, and they get there without a message. A handshake is seen by
//! both. A node that gives a path up discards its session, so the peer's probes fail too.
//!
//! Each turn of the search removes the peer and adds it again. That makes WireGuard send a handshake
//! at once, where it would wait 15 s for an answer on a dead session, and 5 s between its tries.
//!
//! Release 0.3.0 keeps a path until its handshake is too old. With such a peer, so does this node.

use std::net::SocketAddr;
use std::time::Duration;

use super::device::{KEEPALIVE_S, PeerState};
use super::endpoints::Candidates;

/// A session lasts 180 s at most. The next keep-alive renews it, and may need two retries.
const HANDSHAKE_AGE_MAX: Duration = Duration::from_secs(180 + KEEPALIVE_S as u64 + 10);
const PROBE_PERIOD: Duration = Duration::from_millis(1500);
/// The period after a probe without an answer.
const REPROBE_PERIOD: Duration = Duration::from_millis(500);
/// So many probes in a row must be unanswered. A count, so that a stall of this process is no loss.
const UNANSWERED_MAX: u32 = 6;

/// How long an endpoint is tried for a master, and for any peer in the first turns.
const QUICK_TURN: Duration = Duration::from_secs(2);
const QUICK_TURNS: usize = 8;
/// Long enough for one of WireGuard's own tries.
const SLOW_TURN: Duration = Duration::from_secs(7);
/// Added at one end of each pair. Handshakes that cross both fail, and must not do so every time.
const STAGGER: Duration = Duration::from_millis(500);

/// One moment, on both clocks.
#[derive(Debug, Clone, Copy)]
pub(super) struct Now {
    pub(super) monotonic: Duration,
    /// Since the Unix epoch.
    pub(super) wall: Duration,
}

/// What decides the pace of a search.
#[derive(Debug, Clone, Copy)]
pub(super) struct Pace {
    /// The peer judges paths by probes too.
    pub(super) is_probed: bool,
    pub(super) is_master: bool,
    /// True at one end of each pair.
    pub(super) is_staggered: bool,
}

/// The beginning of a turn of the search.
#[derive(Debug)]
pub(super) struct Turn {
    pub(super) endpoint: Option<SocketAddr>,
    pub(super) discards_session: bool,
}

/// The state of the direct path to a peer. Times are on the monotonic clock.
#[derive(Debug, Default)]
pub(super) struct Session {
    /// As the device reported it last.
    last_handshake: Duration,
    /// When the path counts as lost, unless there is another handshake.
    expires: Duration,
    /// The endpoint of the last path.
    worked: Option<SocketAddr>,
    last_probe: Duration,
    unanswered: u32,
    search: Search,
}

#[derive(Debug, Default)]
struct Search {
    candidates: Candidates,
    turns: usize,
    next_turn: Duration,
}

impl Session {
    /// The wall clock can jump, so it dates only a handshake from before this process.
    pub(super) fn adopt(state: &PeerState, now: Now) -> Self {
        let last_handshake = state.last_handshake;
        let age = now.wall.saturating_sub(last_handshake);
        let expires = now.monotonic + HANDSHAKE_AGE_MAX.saturating_sub(age);
        Self { last_handshake, expires, ..Self::default() }
    }

    /// Takes in the state of the device, and gives up a path whose last probe has had its time.
    pub(super) fn observe(&mut self, state: &PeerState, now: Duration) {
        if state.last_handshake != self.last_handshake {
            self.last_handshake = state.last_handshake;
            self.expires = now + HANDSHAKE_AGE_MAX;
            self.unanswered = 0;
        }
        if self.unanswered >= UNANSWERED_MAX && self.is_probe_due(now) {
            self.expires = now;
        }

        // The device follows a peer that moves.
        if self.is_connected(now) {
            self.worked = state.endpoint;
            self.search = Search::default();
        }
    }

    pub(super) fn is_connected(&self, now: Duration) -> bool {
        !self.last_handshake.is_zero() && now < self.expires
    }

    pub(super) fn is_probe_due(&self, now: Duration) -> bool {
        now >= self.last_probe + if self.is_suspect() { REPROBE_PERIOD } else { PROBE_PERIOD }
    }

    pub(super) fn is_suspect(&self) -> bool {
        self.unanswered > 0
    }

    pub(super) fn last_probe(&self) -> Duration {
        self.last_probe
    }

    pub(super) fn probe_sent(&mut self, now: Duration) {
        self.last_probe = now;
        self.unanswered += 1;
    }

    /// A late answer counts too: the path is slow, but it works.
    pub(super) fn probe_answered(&mut self) {
        self.unanswered = 0;
    }

    /// The turn that begins now, if any. New `candidates` start the search anew.
    pub(super) fn next_turn(
        &mut self,
        candidates: &Candidates,
        pace: Pace,
        state: &PeerState,
        port: u16,
        now: Duration,
    ) -> Option<Turn> {
        if self.is_connected(now) {
            return None;
        }
        let search = &mut self.search;
        if search.candidates != *candidates {
            *search = Search { candidates: candidates.clone(), ..Search::default() };
        }
        if now < search.next_turn {
            return None;
        }

        let endpoint = candidates.endpoint(search.turns, self.worked, port);
        let is_quick = pace.is_probed && (pace.is_master || search.turns < QUICK_TURNS);
        let stagger = if pace.is_staggered { STAGGER } else { Duration::ZERO };
        search.next_turn = now + stagger + if is_quick { QUICK_TURN } else { SLOW_TURN };
        search.turns += 1;

        // A turn may spoil a handshake that the peer has just begun, so it needs a reason.
        let has_reason = endpoint != state.endpoint || (is_quick && endpoint.is_some());
        has_reason.then_some(Turn { endpoint, discards_session: pace.is_probed })
    }
}
