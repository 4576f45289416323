//! The bounds that shape the store, in one place, each with its reason.
//!
//! A bound that an operator may choose is a default here and a flag in `config`; the others are
//! part of how the store is built. What matters inside one file only (the size of a buffer, a
//! deadline of one exchange) stands at the head of that file.

use std::time::Duration;

/// How deep transactions may be nested. etcd bounds the number of steps only; this keeps recursion
/// over them within a small stack, and no client is known to nest more than a few levels.
pub const TXN_DEPTH_MAX: usize = 64;

/// Steps and compares of one transaction, at any level: `--max-txn-ops` of etcd.
pub const TXN_OPS_MAX: usize = 128;

/// The largest request: `--max-request-bytes` of etcd.
pub const REQUEST_BYTES_MAX: usize = 1_536 * 1024;

/// What gRPC may receive beyond the largest request, as in etcd: headers and framing.
pub const REQUEST_BYTES_SLACK: usize = 512 * 1024;

/// The longest time to live that a lease may ask for, in seconds; etcd's bound.
pub const LEASE_TTL_SECONDS_MAX: i64 = 9_000_000_000;

/// What the store may hold when `--quota-backend-bytes` is not given; etcd's default.
pub const QUOTA_BYTES_DEFAULT: u64 = 2 * 1024 * 1024 * 1024;

/// Log entries between two checkpoints when `--snapshot-count` is 0; etcd's default.
pub const SNAPSHOT_COUNT_DEFAULT: u64 = 10_000;

/// What a put counts beside its key and value when it is admitted; as in etcd. The running totals in
/// files and snapshots count as much for each version.
pub const VERSION_BYTES_OVERHEAD: u64 = 256;

/// What a retained version counts towards the quota beside its key and value. etcd's take more: 36
/// bytes for a tombstone, and at least 41 for a value.
pub const QUOTA_BYTES_PER_VERSION: u64 = 32;

/// What granting a lease counts when the quota is asked; as in etcd.
pub const LEASE_BYTES_OVERHEAD: u64 = 64;

/// When a memtable is frozen and written. A busy store has two or three at a time: the active one, one
/// being written, and the events of the one before. Smaller ones cost more syncs and more merges.
pub const MEMTABLE_BYTES: usize = 4 * 1024 * 1024;

/// Bytes of replaced values that the events of one revision keep in memory for watchers. Where
/// there are more, as when a whole prefix is deleted, watchers read them from the history. More
/// than a request holds by default, so that a single write reaches all watchers at once.
pub const REPLACED_BYTES_MAX: usize = 2 * 1024 * 1024;

/// Frozen memtables that may wait to be written; beyond that, apply waits.
pub const MEMTABLES_FROZEN_MAX: usize = 4;

/// Sizes large deletes; see the next constant.
pub const RUN_VERSIONS: usize = 512_000;

/// A delete of this part of [`RUN_VERSIONS`], or more, bypasses the memtable. A smaller one takes about a
/// kilobyte of memory for each key: up to 125 MiB.
pub(crate) const LARGE_DELETES_PER_RUN: usize = 4;

/// Bytes of the keys in one memtable.
pub const RUN_KEY_BYTES: usize = 32 * 1024 * 1024;

/// The largest file of the history, by its versions' costs. Compaction needs up to so much free disk, and
/// holds a file's marks in memory: at most a million.
pub const RUN_BYTES: u64 = 256 * 1024 * 1024;

/// The same as [`RUN_BYTES`] for a volatile store, which has it all in memory.
pub const VOLATILE_RUN_BYTES: u64 = 8 * 1024 * 1024;

/// The longest a change stays in the log only while others go on: bounds the replay after a crash of
/// a store that is written to little by little.
pub const SPILL_AGE: Duration = Duration::from_secs(60);

/// How long after a start the scrub begins. It repeats after 720 times as long: once a day.
pub const CHECKPOINT_AGE: Duration = Duration::from_secs(120);

/// How long nothing must change before the memtable is written, so that an idle store takes little
/// memory and starts at once.
pub const CHECKPOINT_IDLE: Duration = Duration::from_secs(1);

/// How long a member that was told to stop writes what is in memory, so that the next start has
/// nothing to replay. It takes milliseconds unless the disk is in trouble; supervisors wait ten
/// seconds at least, and what is left is in the log.
pub const SPILL_LAST_DEADLINE: Duration = Duration::from_secs(3);

/// How long a start waits for another process to release the data: a little longer than a store
/// takes to stop, for scripts that stop it and start it again without waiting for its end.
pub const DATA_DIRECTORY_LOCK_TIMEOUT: Duration = Duration::from_secs(7);

/// Memory for pages of the index and blocks of the history; the rest is left to the system's page cache.
pub const CACHE_BYTES: usize = 64 * 1024 * 1024;

/// The same for a member that is started as one of several: enough for the branch pages of ten million
/// keys. Reading a block by system call costs little beside a round of messages.
pub const CLUSTER_CACHE_BYTES: usize = 8 * 1024 * 1024;

/// Rows that a merge of runs takes between two pauses, while no memtable waits: a few milliseconds.
pub const COMPACT_SLICE_VERSIONS: usize = 20_000;

/// Watch messages that may wait for one stream. A watcher whose stream is fuller than this reads
/// history later instead, so this bounds memory and costs a slow client nothing but the reading.
pub const OUTBOX_MESSAGES_MAX: usize = 1024;

/// Bytes of events that may wait for one stream, each counted whole although streams share them.
pub const OUTBOX_BYTES_MAX: usize = 8 * 1024 * 1024;

/// Watchers on one stream. etcd has no bound; Kubernetes holds one per stream.
pub const WATCHERS_PER_STREAM_MAX: usize = 200_000;

/// Bytes of history that one catch-up step reads for a stream.
pub const CATCH_UP_BYTES: usize = 2 * 1024 * 1024;

/// Revisions that one catch-up step reads for a stream; as in etcd.
pub const CATCH_UP_REVISIONS: usize = 1_000;

/// Streams whose catch-up steps read history at a time; others wait their turn, some milliseconds.
pub const CATCH_UPS_MAX: usize = 4;

/// Revisions times watchers that one catch-up step looks at: a millisecond or so, during which no
/// applied change reaches any watcher.
pub const CATCH_UP_CHECKS_MAX: usize = 100_000;

/// Events merged into one watch response, when several revisions wait: saves messages under load
/// and keeps a response well below what clients receive by default (4 MiB).
pub const WATCH_RESPONSE_BYTES: usize = 512 * 1024;

/// Commands waiting to be packed into a log entry. At a microsecond each this is milliseconds of
/// work; beyond it clients get `too many requests`.
pub const PROPOSALS_WAITING_MAX: usize = 16_384;

/// Bytes of those commands: the last one may exceed it. Far more than clients have under way while
/// the disk works, and what is held in memory while it does not.
pub const PROPOSAL_BYTES_WAITING_MAX: usize = 256 * 1024 * 1024;

/// Commands in one log entry: bounds the time apply spends on one entry.
pub const PROPOSALS_PER_ENTRY_MAX: usize = 512;

/// Bytes of commands in one log entry, unless a single command is larger.
pub const PROPOSAL_BYTES_PER_ENTRY: usize = 2 * 1024 * 1024;

/// Log entries proposed and not yet answered. More than one keeps the disk busy while an entry is
/// applied; few, so that waiting commands gather into large entries.
pub const ENTRIES_IN_FLIGHT_MAX: usize = 4;

/// Expired leases revoked per second; as in etcd. A mass expiry must not starve clients.
pub const LEASE_REVOKES_PER_SECOND: usize = 1_000;

/// Revocations proposed and not yet applied; as in etcd.
pub const LEASE_REVOKES_IN_FLIGHT_MAX: usize = 16;

/// Callers that hung up while they waited for a lock or an election, and whose keys are still to be
/// removed: all calls of several busy connections that break at once, at some hundred bytes each.
/// Beyond it a key goes with its lease.
pub const ABANDONED_WAITERS_MAX: usize = 65_536;

/// Client connections at a time; beyond it new ones wait in the listener's backlog.
pub const CONNECTIONS_MAX: usize = 32_768;

/// Open files that connections leave for the log and the database, which cannot do without; as in
/// etcd. Where fewer than twice as many may be open, connections have half of them.
pub const FILES_RESERVED: usize = 150;

/// Of those, connections of other members: two of each, and as many that are about to time out.
pub const PEER_CONNECTIONS_RESERVED: usize = 32;

/// Bytes of responses that one connection's client has not taken, sent or not: above it no large
/// response is made until the client has taken some, and no further call of this connection is
/// begun at all where many responses make it up (each counted as 1 MiB at most). Sixteen of the
/// stream windows that clients usually give; the last response may exceed it, and so may those of
/// writes that were under way.
pub const UNREAD_RESPONSE_BYTES_MAX: usize = 16 * 1024 * 1024;

/// What the calls that wait for that may hold: their headers, and a share for each. Calls beyond it
/// are refused with HTTP/2's REFUSED_STREAM, which clients retry by themselves.
pub const QUEUED_REQUEST_BYTES_MAX: usize = 16 * 1024 * 1024;

/// Requests taken from a connection since its socket took all that was sent, before nothing is read
/// from it either: a response may be nothing but headers, which have to be kept, too.
pub const UNSENT_CALLS_MAX: usize = 4096;

/// How long a client may take over its TLS handshake.
pub const TLS_HANDSHAKE_DEADLINE: Duration = Duration::from_secs(10);

/// Reads of history or of the disk at a time; others wait their turn.
pub const SLOW_READS_MAX: usize = 4;

/// How deep the JSON of a gateway request may be nested: what the JSON reader bears on a small
/// stack, and more than the deepest transaction that gRPC takes.
pub const JSON_DEPTH_MAX: usize = 128;

/// How much longer than its wire form a gateway request may be: base64 takes a third more, field
/// names and numbers in digits the rest.
pub const JSON_BYTES_PER_WIRE_BYTE: usize = 2;

/// How long a client may take over the first object of a gateway request.
pub const GATEWAY_REQUEST_DEADLINE: Duration = Duration::from_secs(30);

/// The size of a configuration file: a hundred times a long one.
pub const CONFIG_FILE_BYTES_MAX: usize = 1024 * 1024;

/// Live keys in one bucket of the count index before it is split: what a count may have to walk at
/// each end of a range, some tens of microseconds.
pub const BUCKET_KEYS_MAX: u64 = 512;

/// In a store with more keys than this many full buckets, buckets grow instead of becoming more:
/// applying copies four bytes for each, once per entry that creates or deletes keys.
pub const BUCKETS_PER_STORE: u64 = 2_048;

/// How long applying one entry is held up at most, and when the active memtable has grown to the
/// hard bound because others wait to be written: writes slow down gradually instead of stopping.
pub const APPLY_DELAY_MAX: Duration = Duration::from_millis(40);

/// How far the active memtable may outgrow its size before `apply` waits, in percent.
pub const MEMTABLE_OVERGROWTH_PERCENT: usize = 200;

/// Marks of compacted versions that are gathered before they are written: 24 bytes each, 12 MB.
pub const COMPACT_GATHER_VERSIONS: usize = 500_000;

/// Versions that removal of compacted history removes before it rests: `--compaction-batch-limit`
/// of etcd, with its default.
pub const COMPACT_BATCH_VERSIONS: usize = 1_000;

/// How long it rests then: `--compaction-sleep-interval` of etcd, with its default.
pub const COMPACT_REST: Duration = Duration::from_millis(10);

/// What optional work leaves free on the disk: as much as it takes, and at most this, which is room for a
/// file of the history and a segment of the log. So the store can go on whatever becomes of a copy.
pub const DEFRAGMENT_SPARED_BYTES: u64 = RUN_BYTES + 64 * 1024 * 1024;

/// A segment of the log of a volatile store: still several times the largest entry.
pub const VOLATILE_SEGMENT_BYTES: u64 = 16 * 1024 * 1024;

/// Logins and password changes that may wait for their turn to be hashed. At some tens of
/// milliseconds each on a core this is seconds of work; beyond it clients get `too many requests`.
pub const LOGINS_WAITING_MAX: usize = 256;

/// Simple tokens at a time, about 100 bytes each. A client needs one; beyond it the one that would die
/// first, which is the one that was unused for longest, makes room.
pub const TOKENS_MAX: usize = 100_000;

/// What is read of a gateway request that is refused already, and for how long, so that its client
/// can read the response.
pub const REFUSED_BYTES_MAX: usize = 64 * 1024 * 1024;
/// How long such a refused request is read; see [`REFUSED_BYTES_MAX`].
pub const REFUSED_DEADLINE: Duration = Duration::from_secs(5);

/// Distinct API versions that the client metrics have labels for; clients choose these strings.
pub const CLIENT_VERSIONS_MAX: usize = 16;

/// Equal lines that etcd logs in one second. Released, and without effect: our log counts repeats.
pub const SLOW_LINES_PER_SECOND: u64 = 100;

/// Beyond it one line of etcd's stands for so many. Without effect too.
pub const SLOW_LINES_THEN_EACH: u64 = 100;

/// Bytes of one message of a snapshot; as in etcd.
pub const SNAPSHOT_BLOB_BYTES: usize = 32 * 1024;

/// Snapshot messages that may wait for one client: enough to keep a fast one busy.
pub const SNAPSHOT_BLOBS_WAITING_MAX: usize = 16;

/// Digests that HashKV remembers for after a compaction to their revision, as many as etcd.
pub const HASH_KV_CACHE_MAX: usize = 10;

/// Snapshots being sent at a time, each with a thread; beyond it clients get `too many requests`.
/// One that is held open keeps old pages of the database from being used again.
pub const SNAPSHOTS_MAX: usize = 4;

/// Rows that a chunk of a snapshot for another member has at least, in bytes, unless it is the last of
/// its table; the last row may exceed it. What each side holds in memory at a time.
pub const TRANSFER_CHUNK_BYTES: usize = 256 * 1024;

/// A leaf page of a file that is read as an image: a few of the largest values that etcd can be told
/// to take, which it keeps in one page. Bounds what a damaged length can make us allocate.
pub const IMAGE_LEAF_BYTES_MAX: usize = 256 << 20;

/// A branch page of such a file: keys only, which bbolt bounds at 32 KiB.
pub const IMAGE_BRANCH_BYTES_MAX: usize = 16 << 20;

/// How deep such a file's trees may be, buckets within buckets included. A tree of 2⁶⁴ keys with the
/// smallest pages is shallower; each level costs stack.
pub const IMAGE_DEPTH_MAX: usize = 40;

/// Bytes of versions that an import writes at once: large enough that neighbouring keys share pages,
/// small enough to hold twice.
pub const LOAD_BATCH_BYTES: usize = 32 * 1024 * 1024;

/// Versions that an import writes at once.
pub const LOAD_BATCH_VERSIONS: usize = 100_000;

/// The entries of etcd's log that a take-over keeps although they are applied. They spare a snapshot
/// to a member whose etcd was stopped earlier; writing them prolongs the pause.
pub const TAKEOVER_APPLIED_BYTES_MAX: usize = 32 * 1024 * 1024;

/// A record of etcd's log: one entry, which etcd bounds by its `--max-request-bytes`. Bounds what a
/// damaged length can make us allocate.
pub const ETCD_RECORD_BYTES_MAX: u64 = 1 << 30;
