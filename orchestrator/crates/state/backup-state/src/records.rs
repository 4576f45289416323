//! The records about backups in the cluster's store, as JSON.

use std::collections::BTreeMap;

use anyhow::Context as _;
use serde::Serialize;
use serde::de::DeserializeOwned;

use store_client::{Entry, Range, Store, Txn};

/// The prefix of their keys.
pub const ROOT: &str = "/orchestrator/backups/";
const PAGE: i64 = 1000;

/// A record, and the revision of its last change; 0 if there is none.
pub async fn get<T: DeserializeOwned>(
    store: &Store,
    key: &str,
) -> anyhow::Result<(Option<T>, i64)> {
    match store.get(key.to_owned()).await? {
        Some(entry) => Ok((Some(parse(&entry)?), entry.mod_revision)),
        None => Ok((None, 0)),
    }
}

/// The records below `prefix`, by the rest of their keys.
pub async fn list<T: DeserializeOwned>(
    store: &Store,
    prefix: &str,
) -> anyhow::Result<BTreeMap<String, T>> {
    let mut records = BTreeMap::new();
    for entry in read_all(store, Range::prefix(prefix.to_owned())).await? {
        let name = String::from_utf8_lossy(&entry.key[prefix.len()..]).into_owned();
        records.insert(name, parse(&entry)?);
    }
    Ok(records)
}

/// Reads a range of any size at one revision, page by page.
#[tasks::boxed]
pub async fn read_all(store: &Store, range: Range) -> anyhow::Result<Vec<Entry>> {
    let mut range = Range { limit: PAGE, ..range };
    let mut entries = Vec::new();
    loop {
        let page = store.page(&mut range).await?;
        entries.extend(page.entries);
        match entries.last() {
            Some(last) if page.more => range.key = [&last.key[..], b"\0"].concat().into(),
            _ => return Ok(entries),
        }
        if range.revision == 0 {
            range.revision = page.revision;
        }
    }
}

pub async fn put(store: &Store, key: &str, record: &impl Serialize) -> anyhow::Result<()> {
    store.txn(Txn::new().put(key.to_owned(), serde_json::to_vec(record)?)).await?;
    Ok(())
}

/// Replaces a record that was read at `revision`. Returns its new revision, or `None` if another
/// writer was first.
pub async fn swap(
    store: &Store,
    key: &str,
    revision: i64,
    record: &impl Serialize,
) -> anyhow::Result<Option<i64>> {
    let unchanged = Txn::new().when_modified_at(key.to_owned(), revision);
    let done = store.txn(unchanged.put(key.to_owned(), serde_json::to_vec(record)?)).await?;
    Ok(done.succeeded.then_some(done.revision))
}

fn parse<T: DeserializeOwned>(entry: &Entry) -> anyhow::Result<T> {
    let key = String::from_utf8_lossy(&entry.key);
    serde_json::from_slice(&entry.value).with_context(|| format!("{key} in the store is malformed"))
}
