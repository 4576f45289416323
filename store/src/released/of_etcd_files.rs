//! What the library exports of `store-etcd-files`.

/// The image: the whole store as one file that etcd can open.
pub mod image {
    pub use store_etcd_files::{
        Bucket, Entry, Export, HashKv, Image, ImportError, Imported, LogError, LogSummary,
        NewCluster, Options, ReadError, STORAGE_VERSION, Sink, SmallBuckets, Source, Status, Stop,
        SummaryError, check_digest, hash_kv, import, read_etcd_log, status,
    };

    #[deprecated(note = "renamed to `SmallBuckets`")]
    pub type Small = SmallBuckets;
}
