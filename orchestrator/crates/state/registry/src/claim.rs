//! Checks at start that the store can be used for this cluster.
//!
//! One key names our storage format: an empty store is marked with it, and a store with a format
//! outside [`FORMATS`] is refused. A store that kube-apiserver wrote is taken over, because its objects are
//! compatible. It is refused while a kube-apiserver still runs on it, since our components would
//! act on that cluster, and if its objects cannot be read, as when they are encrypted. A refused
//! store is not modified.

use std::ops::RangeInclusive;

use super::{codec, key};
use store_client::{Range, Store, StoreError, Txn};

/// The formats that this version reads and writes. A store begins with the first, and is raised to
/// a later one once all masters have it in their range (`join::version`).
pub const FORMATS: RangeInclusive<u32> = 1..=1;

/// Why a store is not ours to use.
#[derive(Debug, thiserror::Error)]
pub enum ClaimError {
    /// Another API server uses it.
    #[error(
        "a kube-apiserver is running on the store ({0}): stop it and its cluster first, or use \
         another store; a killed one counts as running until its lease ends, so wait and try again"
    )]
    InUse(String),
    /// It holds objects that cannot be read.
    #[error(
        "the store holds objects of another API server that cannot be read ({0}): use an empty \
         store, or the one this cluster was made with"
    )]
    Foreign(String),
    /// It was written by a version with another format.
    #[error(
        "the store has format {0}, and this version reads formats {first} to {last}: use the \
         version that the masters last ran, or restore a snapshot from before the upgrade",
        first = FORMATS.start(),
        last = FORMATS.end()
    )]
    Format(String),
    /// The store did not answer.
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// Makes sure that the store is ours: marks one that is empty or can be taken over.
#[tasks::boxed]
pub async fn claim(store: &Store) -> Result<(), ClaimError> {
    if let Some(entry) = store.get(key::FORMAT).await? {
        return check(&entry.value);
    }
    let first = |prefix: &'static str| async move {
        let range = Range { limit: 1, ..Range::prefix(prefix) };
        Ok::<_, StoreError>(store.range(&range).await?.entries.pop())
    };
    let name = |key: &[u8]| String::from_utf8_lossy(key).into_owned();
    if let Some(running) = first(key::MASTER_LEASES).await? {
        return Err(ClaimError::InUse(name(&running.key)));
    }
    // Every cluster has namespaces; other prefixes may hold values that are not objects.
    let namespace = first(key::NAMESPACES).await?;
    match namespace.or(first(key::REGISTRY).await?) {
        Some(entry) if codec::decode(&entry).is_err() => {
            return Err(ClaimError::Foreign(name(&entry.key)));
        }
        Some(_) => logging::info!("taking over the objects of another API server"),
        None => {}
    }
    let mark = Txn::new()
        .when_absent(key::FORMAT)
        .put(key::FORMAT, FORMATS.start().to_string())
        .else_read(&Range::key(key::FORMAT));
    let response = store.txn(mark).await?;
    match response.entry(0) {
        Some(entry) if !response.succeeded => check(&entry.value),
        _ => Ok(()),
    }
}

fn check(mark: &[u8]) -> Result<(), ClaimError> {
    let mark = String::from_utf8_lossy(mark);
    match mark.parse() {
        Ok(format) if FORMATS.contains(&format) => Ok(()),
        _ => Err(ClaimError::Format(mark.into_owned())),
    }
}
