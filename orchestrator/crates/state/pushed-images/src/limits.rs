//! The limits of the registry, each with the answer to a client that exceeds it.

use std::time::Duration;

/// Requests at once, shared out by team. 429.
pub(crate) const REQUESTS_MAX: usize = 1024;
/// Open uploads on one master, shared out by namespace. 429.
pub(crate) const UPLOADS_MAX: usize = 256;
/// An upload that gets no request for so long is dropped. 404.
pub(crate) const UPLOAD_IDLE_MAX: Duration = Duration::from_mins(10);
/// The same, once its namespace has all of its share.
pub(crate) const UPLOAD_IDLE_WHEN_FULL: Duration = Duration::from_secs(30);
/// A body that brings nothing for so long is given up. 408.
pub(crate) const SILENCE_MAX: Duration = Duration::from_mins(1);
/// How long the body of a refused request is still read.
pub(crate) const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// Bytes of a manifest or an index, as the specification asks. 413.
pub(crate) const MANIFEST_BYTES_MAX: u64 = 4 << 20;
/// Blobs or manifests that it may name. 400.
pub(crate) const DESCRIPTORS_MAX: usize = 1024;
/// Manifests that are parsed at once. Others wait.
pub(crate) const MANIFESTS_AT_ONCE: usize = 2;
/// A manifest up to this size is parsed for a node without that wait.
pub(crate) const SMALL_MANIFEST_BYTES: u64 = 32 << 10;

/// Bytes of a namespace's content, unless it has [`BYTES_ANNOTATION`]. 403.
pub(crate) const NAMESPACE_BYTES: u64 = 50 << 30;
pub(crate) const BYTES_ANNOTATION: &str = "orchestrator.local/pushed-images-limit";
/// Bytes of a namespace's records in the store: some 2,000 images. 403.
pub(crate) const RECORD_BYTES_MAX: usize = 4 << 20;

/// The part of a master's disk that stays free, so that no push gets pods evicted: twice the default
/// threshold of eviction. 507.
pub(crate) fn free_bytes_min(disk_bytes: u64) -> u64 {
    (disk_bytes / 10).min(4 << 30)
}

/// How long a majority of masters may take to copy a blob. 503.
pub(crate) const REPLICATION_TIMEOUT: Duration = Duration::from_mins(30);
/// Rounds that a write may lose to other writes. 409.
pub(crate) const ATTEMPTS_MAX: usize = 16;
