//! `orchestrator::etcd` as it was released.

pub use ::store_client::{
    Entry, EventKind, Fence, Lease, Range, RangeAnswer, RangeResponse, Session, SnapshotStream,
    Store, StoreError, Tls, Transformer, Txn, TxnAnswer, TxnResponse, WatchBatch, WatchEvent,
    WatchFrom, WatchStream, prefix_end,
};
