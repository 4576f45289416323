//! The tunnel by which a master reaches a node that accepts no connections, as behind NAT.
//!
//! ```text
//! node ── TLS with its certificate: GET /orchestrator/v1/tunnel, Upgrade ──▶ master
//! node ◀─ HTTP/2 on that connection: CONNECT 10.244.3.7:8443, many at once ── master
//! ```
//!
//! A node keeps one tunnel to each master, so no master forwards for another. HTTP/2 brings flow
//! control for each stream, and pings. A stream is plain TCP: TLS to a kubelet or a webhook runs
//! through it from end to end. The node decides which [`Targets`] it connects to.

mod master;
mod node;
mod targets;

use std::time::Duration;

use tokio_util::sync::DropGuard;

pub use self::master::Tunnel;
pub use self::node::run;
pub use self::targets::Targets;
use object_model::limits::TUNNEL_STREAMS_MAX;
use tasks::Tasks;

/// The path of the API server at which a node asks for a tunnel.
pub const PATH: &str = "/orchestrator/v1/tunnel";
/// The protocol in the `Upgrade` header.
pub const PROTOCOL: &str = "orchestrator-tunnel/1";
/// The longest pause between a node's attempts to reach a master.
pub const RETRY_MAX: Duration = Duration::from_secs(2);

/// How long a ping may stay unanswered.
const PING_TIMEOUT: Duration = Duration::from_secs(5);
/// Bytes that a stream may have unread.
const STREAM_WINDOW: u32 = 256 << 10;
/// The windows of all streams together, so that a stalled stream blocks no other.
const CONNECTION_WINDOW: u32 = STREAM_WINDOW * TUNNEL_STREAMS_MAX;
/// The most bytes of a node's reason for a refusal.
const REFUSAL_BYTES_MAX: usize = 1024;

/// Runs background work, such as hyper's, until a guard is dropped.
#[derive(Clone)]
struct Executor(Tasks);

impl Executor {
    fn new() -> (Self, DropGuard) {
        let tasks = Tasks::new();
        let guard = tasks.token().drop_guard();
        (Self(tasks), guard)
    }
}

impl<F: Future<Output = ()> + Send + 'static> hyper::rt::Executor<F> for Executor {
    fn execute(&self, work: F) {
        self.0.spawn_transient(Box::pin(work));
    }
}
