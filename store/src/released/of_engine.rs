//! What the library exports of `store-engine`.

/// The bounds that shape the store, in one place, each with its reason.
pub mod limits {
    pub use store_engine::limits::{
        ABANDONED_WAITERS_MAX, APPLY_DELAY_MAX, BUCKET_KEYS_MAX, BUCKETS_PER_STORE, CACHE_BYTES,
        CATCH_UP_BYTES, CATCH_UP_CHECKS_MAX, CATCH_UP_REVISIONS, CATCH_UPS_MAX, CHECKPOINT_AGE,
        CHECKPOINT_IDLE, CLIENT_VERSIONS_MAX, COMPACT_BATCH_VERSIONS, COMPACT_GATHER_VERSIONS,
        COMPACT_REST, COMPACT_SLICE_VERSIONS, CONFIG_FILE_BYTES_MAX, CONNECTIONS_MAX,
        DATA_DIRECTORY_LOCK_TIMEOUT, DEFRAGMENT_SPARED_BYTES, ENTRIES_IN_FLIGHT_MAX,
        ETCD_RECORD_BYTES_MAX, FILES_RESERVED, GATEWAY_REQUEST_DEADLINE, HASH_KV_CACHE_MAX,
        IMAGE_BRANCH_BYTES_MAX, IMAGE_DEPTH_MAX, IMAGE_LEAF_BYTES_MAX, JSON_BYTES_PER_WIRE_BYTE,
        JSON_DEPTH_MAX, LEASE_BYTES_OVERHEAD, LEASE_REVOKES_IN_FLIGHT_MAX,
        LEASE_REVOKES_PER_SECOND, LEASE_TTL_SECONDS_MAX, LOAD_BATCH_BYTES, LOAD_BATCH_VERSIONS,
        LOGINS_WAITING_MAX, MEMTABLE_BYTES, MEMTABLE_OVERGROWTH_PERCENT, MEMTABLES_FROZEN_MAX,
        OUTBOX_BYTES_MAX, OUTBOX_MESSAGES_MAX, PEER_CONNECTIONS_RESERVED, PROPOSAL_BYTES_PER_ENTRY,
        PROPOSAL_BYTES_WAITING_MAX, PROPOSALS_PER_ENTRY_MAX, PROPOSALS_WAITING_MAX,
        QUEUED_REQUEST_BYTES_MAX, QUOTA_BYTES_DEFAULT, REFUSED_BYTES_MAX, REFUSED_DEADLINE,
        REPLACED_BYTES_MAX, REQUEST_BYTES_MAX, REQUEST_BYTES_SLACK, RUN_BYTES, RUN_KEY_BYTES,
        RUN_VERSIONS, SLOW_LINES_PER_SECOND, SLOW_LINES_THEN_EACH, SLOW_READS_MAX,
        SNAPSHOT_BLOB_BYTES, SNAPSHOT_BLOBS_WAITING_MAX, SNAPSHOT_COUNT_DEFAULT, SNAPSHOTS_MAX,
        SPILL_AGE, SPILL_LAST_DEADLINE, TLS_HANDSHAKE_DEADLINE, TOKENS_MAX, TRANSFER_CHUNK_BYTES,
        TXN_DEPTH_MAX, TXN_OPS_MAX, UNREAD_RESPONSE_BYTES_MAX, UNSENT_CALLS_MAX,
        VERSION_BYTES_OVERHEAD, VOLATILE_RUN_BYTES, VOLATILE_SEGMENT_BYTES, WATCH_RESPONSE_BYTES,
        WATCHERS_PER_STREAM_MAX,
    };

    // The bounds of format 3, which are without effect.
    pub const CHECKPOINT_HURRY_MAX: u8 = 16;
    pub const CHECKPOINT_REST_MAX: std::time::Duration = std::time::Duration::from_millis(5);
    pub const CHECKPOINT_SYNC_BYTES: u64 = 512 * 1024;
    pub const DEFRAGMENT_LAST_VERSIONS: i64 = 5_000;
    pub const DEFRAGMENT_ROUNDS_MAX: usize = 16;
    pub const DEFRAGMENT_STEP_ROWS: usize = 1_000;
    pub const ENTRY_DELAY_MAX: std::time::Duration = std::time::Duration::from_millis(500);
    pub const GATHERED_KEY_BYTES_MAX: usize = 8 * 1024 * 1024;
    pub const RUN_IO_BYTES: usize = 256 * 1024;
    pub const VALUE_INLINE_BYTES_MAX: usize = 512;

    #[deprecated(note = "renamed to `DATA_DIRECTORY_LOCK_TIMEOUT`")]
    pub const DATA_DIRECTORY_PATIENCE: std::time::Duration = DATA_DIRECTORY_LOCK_TIMEOUT;
    #[deprecated(note = "renamed to `WATCH_RESPONSE_BYTES`")]
    pub const WATCH_ANSWER_BYTES: usize = WATCH_RESPONSE_BYTES;
}

/// The commands in the Raft log, and their results. Pure.
pub mod command {
    pub use store_engine::command::{
        Access, Alarm, AlarmKind, AuthOp, AuthRefusal, Command, Compare, CompareResult,
        CompareTarget, DecodeError, DeleteRange, DeleteResult, Event, EventKind, KeyRange,
        KeyValue, LeaseId, Login, Member, MemberId, Op, OpResult, Outcome, PasswordHash,
        Permission, Put, PutResult, ROOT, RangeQuery, RangeResult, Refusal, Response, Revision,
        RevisionEvents, Sender, SortOrder, SortTarget, Txn, TxnResult, User, decode, decode_role,
        decode_user, encode, encode_role, encode_user,
    };

    #[deprecated(note = "renamed to `RangeResult`")]
    pub type RangeAnswer = RangeResult;
    #[deprecated(note = "renamed to `PutResult`")]
    pub type PutAnswer = PutResult;
    #[deprecated(note = "renamed to `DeleteResult`")]
    pub type DeleteAnswer = DeleteResult;
    #[deprecated(note = "renamed to `TxnResult`")]
    pub type TxnAnswer = TxnResult;
    #[deprecated(note = "renamed to `RevisionEvents`")]
    pub type Revised = RevisionEvents;
    #[deprecated(note = "renamed to `OpResult`")]
    #[doc(hidden)]
    pub use store_engine::command::OpResult as OpAnswer;
}

/// Failures that are not part of the deterministic result.
pub mod fault {
    pub use store_engine::fault::{Error, Fault, StopReason};
}

/// The commands and flags that a member's messages name. A program that embeds the store has
/// others than the `store` binary, and installs its own.
#[doc(hidden)]
pub mod remedy {
    pub use store_engine::remedy::{Remedies, install};
}

/// The state machine: what a committed command does.
#[doc(hidden)]
pub mod machine {
    pub use store_engine::machine::{Applied, Quota, State, apply, read_only_txn};

    use store_engine::command::{Revision, Txn, TxnResult};
    use store_engine::fault::Error;
    use store_engine::machine::rows::Rows;

    #[deprecated(note = "renamed to `read_only_txn`")]
    pub fn ask(
        rows: &impl Rows,
        compacted: Revision,
        current: Revision,
        txn: &Txn,
    ) -> Result<TxnResult, Error> {
        read_only_txn(rows, compacted, current, txn)
    }

    /// Users, roles and permissions: who may do what.
    pub mod auth {
        pub use store_engine::machine::auth::{Auth, Role};

        /// The permissions that a request requires.
        pub mod needs {
            pub use store_engine::machine::auth::needs::{
                KeyAccess, Requirement, Requirements, Visit,
            };

            #[deprecated(note = "renamed to `KeyAccess`")]
            #[doc(hidden)]
            pub use store_engine::machine::auth::needs::KeyAccess as Act;
            #[deprecated(note = "renamed to `Requirement`")]
            #[doc(hidden)]
            pub use store_engine::machine::auth::needs::Requirement as Need;
            #[deprecated(note = "renamed to `Requirements`")]
            #[doc(hidden)]
            pub use store_engine::machine::auth::needs::Requirements as Needs;
        }

        /// Sets of keys as spans, and whether several sets together hold a whole range.
        pub mod spans {
            pub use store_engine::machine::auth::spans::{Spans, cover};
        }
    }

    /// HashKV: a digest of all versions up to a revision, byte for byte etcd's.
    pub mod digest {
        pub use store_engine::machine::digest::{Digest, Hasher};
    }

    /// Leases as the log knows them: granted, checkpointed, attached to keys, revoked.
    pub mod lease {
        pub use store_engine::machine::lease::{Lease, LeaseChanges, Leases};

        #[deprecated(note = "renamed to `LeaseChanges`")]
        pub type Touched = LeaseChanges;
    }

    /// Back pointers between the versions of a key.
    pub mod links {
        pub use store_engine::machine::links::{PLAIN_DEPTH, after, towards};
    }

    /// Evaluates range queries.
    pub mod range {
        pub use store_engine::machine::range::{RowSink, Summary, execute, execute_into};

        use store_engine::command::{RangeQuery, RangeResult, Revision};
        use store_engine::fault::Error;
        use store_engine::machine::rows::Rows;

        #[deprecated(note = "renamed to `execute`")]
        pub fn answer(
            rows: &impl Rows,
            compacted: Revision,
            current: Revision,
            query: &RangeQuery,
        ) -> Result<RangeResult, Error> {
            execute(rows, compacted, current, query)
        }

        #[deprecated(note = "renamed to `execute_into`")]
        pub fn answer_into(
            rows: &impl Rows,
            compacted: Revision,
            current: Revision,
            query: &RangeQuery,
            sink: &mut impl RowSink,
        ) -> Result<Summary, Error> {
            execute_into(rows, compacted, current, query, sink)
        }
    }

    /// The MVCC rows that the state machine reads and writes: versions of keys.
    pub mod rows {
        pub use store_engine::machine::rows::{Links, Meta, Row, RowBytes, Rows, RowsMut, Version};

        #[deprecated(note = "renamed to `RowBytes`")]
        #[doc(hidden)]
        pub use store_engine::machine::rows::RowBytes as Piece;
    }

    /// How much the store holds, counted alike on all members.
    pub mod size {
        pub use store_engine::machine::size::{ChangeMeta, Sizes, cost};

        #[deprecated(note = "renamed to `ChangeMeta`")]
        pub type Trace = ChangeMeta;
    }
}

/// The storage engine: memtables over a history and a key index, checkpointed in the background.
#[doc(hidden)]
pub mod engine {
    pub use store_engine::engine::{
        Applied, Budget, ConsistentSnapshot, Devices, Durable, Engine, EngineConfig, History,
        Identity, Inspection, LoadedFacts, Loader, Reader, Retained, RunLimits, Storage,
        StoreSizes, View, inspect, inspect_image, set_reclaim_hook,
    };

    #[deprecated(note = "renamed to `maintenance`")]
    pub mod upkeep {
        pub use store_engine::engine::maintenance::{Checked, TABLES, check, dump, exists, shrink};
    }

    /// Transfers the whole store to a member that needs purged log entries.
    pub mod transfer {
        pub use store_engine::engine::transfer::{
            Head, Position, ReceiveError, Received, Receiving,
        };
    }

    /// Offline maintenance of a database: shrink it, check it, print it.
    pub mod maintenance {
        pub use store_engine::engine::maintenance::{Checked, TABLES, check, dump, exists, shrink};
    }
}

/// The write-ahead log: the only place where a write has to reach the disk before it is answered.
#[doc(hidden)]
pub mod wal {
    pub use store_engine::wal::{
        Config, Disk, Entry, Fault, LogId, RealDisk, Record, SEGMENT_BYTES, State, VolatileDisk,
        Vote, Wal,
    };

    #[deprecated(note = "renamed to `repair`")]
    pub mod mend {
        pub use store_engine::wal::repair::{Damage, Inspection, Lost, cut, inspect};
    }

    /// The disk abstraction below the log and the database: a directory of flat files.
    pub mod disk {
        pub use store_engine::wal::disk::{Disk, File, RealDisk, make_directory};
    }

    /// Prints a segment as text, for `store dump-log` and for examining a damaged log.
    pub mod dump {
        pub use store_engine::wal::dump::segment;
    }

    /// What the log holds, as a fold over its records.
    pub mod index {
        pub use store_engine::wal::index::{Index, Location, Segment};
    }

    /// The log on one thread: opening, writing, rolling, recycling. No queue and no thread of its own.
    pub mod log {
        pub use store_engine::wal::log::{Log, Preparation, lock, number_of};
    }

    /// Inspects a log without changing it, and truncates a damaged log on demand.
    pub mod repair {
        pub use store_engine::wal::repair::{Damage, Inspection, Lost, cut, inspect};
    }

    /// A disk in memory that can lose power and fail.
    pub mod memory {
        pub use store_engine::wal::memory::{Fault, MemoryDisk};
    }

    /// The record: the unit of the log, and the only thing whose bytes mean something.
    pub mod record {
        pub use store_engine::wal::record::{ALIGN, HEADER, Header, MAX_BODY, Record, span};
    }

    /// The segment: one file of the log, and the verdict on how it ends.
    pub mod segment {
        pub use store_engine::wal::segment::{
            BadHeader, End, HEADER_BYTES, START, SegmentHeader, Source, Tail, Window, scan,
        };
    }

    /// A disk that is memory and nothing else: `--storage memory`.
    pub mod volatile {
        pub use store_engine::wal::volatile::VolatileDisk;
    }

    /// The queue in front of the log, and the thread behind it.
    pub mod writer {
        pub use store_engine::wal::writer::{Counters, Done, Wal, check_size};
    }
}
