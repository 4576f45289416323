//! `orchestrator::etcd` as it was released.

pub use ::store_client::{
    Entry, EventKind, Fence, Lease, Range, RangeResponse as RangeAnswer, RangeResponse, Session,
    SnapshotStream, Store, StoreError, Tls, Transformer, Txn, TxnResponse as TxnAnswer,
    TxnResponse, WatchBatch, WatchEvent, WatchFrom, WatchStream, prefix_end,
};
