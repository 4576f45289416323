//! Limits on API clients, each with the response to a client that exceeds it.

use std::time::Duration;

// One request.

/// Bytes of a body, as upstream: twice the store's largest request, because JSON is wordier. 413.
pub const BODY_BYTES_MAX: usize = 3 << 20;
/// Bytes of the request line and headers. 431. A URL alone, and so a selector, may have 64 KiB. 414.
pub const HEADERS_BYTES_MAX: u32 = 256 << 10;
/// Nesting of objects and lists: what `serde_json` reads, in requests and in the store. 400.
pub const DEPTH_MAX: usize = 127;
/// Nesting of messages in protobuf. 400.
pub const PROTOBUF_DEPTH_MAX: usize = 96;
/// Values that the aliases of one YAML document may expand to; their text may fill one more body. 400.
pub const YAML_REPLAYED_MAX: usize = 100_000;
/// Operations of one JSON patch, as upstream. 413.
pub const PATCH_OPERATIONS_MAX: usize = 10_000;
/// Bytes that one JSON patch may copy, or move to a deeper place. 422.
pub const PATCH_COPIED_BYTES_MAX: usize = BODY_BYTES_MAX;
/// Memory that the copies of one JSON patch may take. 422.
pub const PATCH_COPIED_MEMORY_MAX: usize = 16 << 20;
/// Memory that the defaults of its schema may add to one custom object. 422.
pub const DEFAULTS_MEMORY_MAX: usize = 8 << 20;
/// Versions of one CustomResourceDefinition, each of which is a kind with its own documents. 422.
pub const VERSIONS_MAX: usize = 100;
/// Bytes of a webhook's response, which for a conversion is a page of objects. The call fails.
pub const WEBHOOK_ANSWER_BYTES_MAX: usize = 64 << 20;
/// Time for a request that is no watch and no stream, its upload included. 504.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

// All requests together. Beyond these the response is 429 with `Retry-After`.

/// Gets and lists in flight, as upstream. With priority and fairness, the priority levels divide
/// the sum of this and [`WRITES_MAX`] instead.
pub const READS_MAX: usize = 400;
/// Writes in flight, as upstream.
pub const WRITES_MAX: usize = 200;
/// Without priority and fairness, further requests of `system:masters`, who must be able to repair
/// an overloaded cluster.
pub const RESERVED_MAX: usize = 100;
/// Watches, followed logs, streams and proxied requests.
pub const LONG_RUNNING_MAX: usize = 10_000;
/// KiB of all request bodies: some thirty of the largest.
pub const BODIES_KIB_MAX: usize = 96 << 10;

// Beyond these a request waits.

/// The size from which a body counts as large and slow to process: far more than most objects.
pub const LARGE_BODY_BYTES: usize = 64 << 10;
/// Large bodies processed concurrently. More would only compete for CPU.
pub const LARGE_BODIES_MAX: usize = 2;
/// KiB of large bodies whose requests have begun. Decoded, they take many times as much.
pub const DECODED_KIB_MAX: usize = 12 << 10;
/// Connections to one kubelet, and so its streams and followed logs.
pub const KUBELET_CONNECTIONS_MAX: usize = 1024;

// Each node that shows its certificate. Its connections and watches count against no shared limit,
// so that thousands of nodes fit, and it cannot use up a shared pool by itself.

/// Connections. It needs two; the oldest is closed, since it is the likeliest to be dead.
pub const NODE_CONNECTIONS_MAX: usize = 16;
/// Watches: one for each ConfigMap and Secret that its pods use, and a dozen more. 429.
pub const NODE_LONG_RUNNING_MAX: usize = 2000;
/// Reads in flight, until their responses are taken, and as many writes. Further ones wait.
pub const NODE_REQUESTS_MAX: usize = 24;
/// Requests for its Lease, which do not wait behind those.
pub const NODE_HEARTBEATS_MAX: usize = 2;
/// Requests on one HTTP/2 connection, announced in the handshake.
pub const NODE_STREAMS_MAX: u32 = 2250;
/// Connections that one API server has through its tunnel. Further ones wait.
pub const TUNNEL_STREAMS_MAX: u32 = 1024;

// Lists and watches. A list may have any length, since it is never whole in memory.

/// Lists of several frames that are written at one time, a megabyte each. Others wait.
pub const LISTS_MAX: usize = 64;
/// How long a client may leave a frame of a list unread. It is cut off then.
pub const LIST_STALL: Duration = Duration::from_secs(10);
/// Bytes of all watch caches. The kind that exceeds it is read from the store.
pub const CACHE_BYTES_MAX: usize = 512 << 20;
/// Bytes of changes that a watch cache keeps. A watcher that is further behind gets 410.
pub const HISTORY_BYTES_MAX: usize = 32 << 20;

// Connections. Beyond these they are closed.

/// Connections that have not authenticated, some ten kilobytes each. The oldest is evicted.
pub const UNAUTHENTICATED_MAX: usize = 1024;
/// Authenticated connections. Further ones count as unauthenticated.
pub const CONNECTIONS_MAX: usize = 4096;
/// Requests in flight on one HTTP/2 connection, announced in the handshake.
pub const STREAMS_MAX: u32 = 250;
/// Time for the TLS handshake.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a connection may be idle, or take to send a request's headers.
pub const IDLE_TIMEOUT: Duration = Duration::from_secs(90);
/// Milliseconds for which a client may leave its socket unread: long enough for a stopped terminal.
pub const UNREAD_MS_MAX: u32 = 900_000;
/// Time for a client to read the rest of a stream that has ended. A socket that is closed earlier
/// answers the next ping with a reset, and what is still on its way is lost.
pub const LINGER: Duration = Duration::from_secs(120);
/// Bytes of one WebSocket message, as upstream.
pub const MESSAGE_BYTES_MAX: usize = 32 << 20;
/// Bytes of a SPDY control frame, and of its header block once inflated.
pub const CONTROL_BYTES_MAX: usize = 16 << 10;
