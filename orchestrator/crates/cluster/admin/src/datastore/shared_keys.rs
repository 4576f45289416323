//! Keeps the masters of a cluster encrypting Secrets with the same key.
//!
//! Any master can derive a shared key from its name (see [`store_client::encryption`]), so none
//! ever waits for a key. The store holds only the name of the active one, and each master makes its
//! key file follow that name, and reports when it has.

use std::path::Path;
use std::time::Duration;

use anyhow::ensure;
use jiff::Timestamp;
use tokio::time::{Instant, sleep};

use host::data_dir::PKI;
use join::version::{self, ENCRYPTION_REPORTS};
use registry::key::{self, ACTIVE_ENCRYPTION_KEY, ADOPTED_ENCRYPTION_KEYS};
use store_client::encryption::{Form, KeyFile, Keys};
use store_client::{Entry, Range, Store, StoreError, Txn};

use crate::datastore::backend::changed;
use crate::datastore::maintenance;
use crate::datastore::secrets_encrypt::key_file;

const RETRY: Duration = Duration::from_secs(1);
const POLL: Duration = Duration::from_millis(100);
/// How long the other masters may take to adopt a key. A dead one's lease ends well before that.
const ADOPTION_TIMEOUT: Duration = Duration::from_secs(20);

/// A change of the active key, of which only one is published if two masters begin at once.
pub(crate) struct Change<'a> {
    store: &'a Store,
    file: &'a KeyFile,
    data_dir: &'a Path,
    /// The published name, when the change began.
    before: Option<Entry>,
    /// Whether other masters must be able to follow.
    is_shared: bool,
}

impl<'a> Change<'a> {
    /// Brings the file up to date. The caller holds the maintenance lock.
    pub(crate) async fn begin(
        store: &'a Store,
        file: &'a KeyFile,
        data_dir: &'a Path,
    ) -> anyhow::Result<Self> {
        let before = store.get(ACTIVE_ENCRYPTION_KEY).await?;
        if let Some(published) = &before {
            adopt(file, published)?;
        }

        // A master that rejoins is a member before its name is bound again.
        let is_embedded = maintenance::uses_embedded_store(data_dir);
        let is_shared = before.is_some()
            || join::masters(store).await?.len() > 1
            || (is_embedded && store.member_list(true).await?.len() > 1);
        Ok(Self { store, file, data_dir, before, is_shared })
    }

    /// Makes a new key the active one of `keys`.
    pub(crate) fn add_key(&self, keys: &mut Keys) -> anyhow::Result<()> {
        match self.is_shared {
            true => self.file.add_shared_key(keys, Timestamp::now()),
            false => keys.add_key(Timestamp::now()),
        }
    }

    /// Tells the other masters the active key of `keys`.
    pub(crate) async fn publish(&self, keys: &Keys) -> anyhow::Result<()> {
        let name = match keys.form() {
            Form::AesGcm(name) if Keys::is_shared(&name) => name,
            Form::Plain if self.is_shared => String::new(),
            // A key created while the cluster had one master. The others got it when they joined.
            _ => return Ok(()),
        };

        let unchanged = match &self.before {
            Some(entry) => Txn::new().when_modified_at(ACTIVE_ENCRYPTION_KEY, entry.mod_revision),
            None => Txn::new().when_absent(ACTIVE_ENCRYPTION_KEY),
        };
        let published = self.store.txn(unchanged.put(ACTIVE_ENCRYPTION_KEY, name)).await?;
        ensure!(published.succeeded, "another master has just changed the keys; try again");
        Ok(())
    }

    /// Waits until the running masters write with the published key. Returns those that do not.
    pub(crate) async fn await_adoption(&self) -> anyhow::Result<Vec<String>> {
        let deadline = Instant::now() + ADOPTION_TIMEOUT;
        loop {
            let lagging = Box::pin(self.lagging_masters()).await?;
            if lagging.is_empty() || Instant::now() >= deadline {
                return Ok(lagging);
            }
            sleep(POLL).await;
        }
    }

    /// The running masters that have not reported the published key.
    pub(crate) async fn lagging_masters(&self) -> anyhow::Result<Vec<String>> {
        let Some(published) = self.store.get(ACTIVE_ENCRYPTION_KEY).await? else {
            return Ok(Vec::new());
        };

        // This master reads the file that the caller writes.
        let own = pki::node_name(&self.data_dir.join(PKI));
        let mut lagging = Vec::new();
        for (master, version) in version::of_masters(self.store).await? {
            if own.as_ref() == Some(&master) || !version.features.contains(ENCRYPTION_REPORTS) {
                continue;
            }

            // A stopped master adopts the key before it serves again.
            let servers = Range::prefix(key::api_server(&format!("{master}:")));
            let is_running = !self.store.range(&servers).await?.entries.is_empty();
            let adopted = self.store.get(report_key(&master)).await?;
            if is_running && adopted.is_none_or(|adopted| adopted.value != published.value) {
                lagging.push(master);
            }
        }
        Ok(lagging)
    }
}

/// Activates the published key in the key file. An empty name means plain text.
fn adopt(file: &KeyFile, published: &Entry) -> anyhow::Result<()> {
    let name = String::from_utf8_lossy(&published.value);
    file.activate(Some(&*name).filter(|name| !name.is_empty()))
}

/// Makes the key file follow the published name once. Returns that name, and the revision of
/// the reading.
pub(crate) async fn catch_up(
    store: &Store,
    data_dir: &Path,
) -> anyhow::Result<(Option<Entry>, i64)> {
    let published = Range::key(ACTIVE_ENCRYPTION_KEY);
    let mut read = store.range(&published).await?;
    if !read.entries.is_empty() {
        let _lock = maintenance::lock(data_dir).await?;
        // The holder of the lock may have changed it.
        read = store.range(&published).await?;
        read.entries.iter().try_for_each(|entry| adopt(&key_file(data_dir), entry))?;
    }
    Ok((read.entries.pop(), read.revision))
}

async fn catch_up_and_report(store: &Store, data_dir: &Path, master: &str) -> anyhow::Result<i64> {
    let (adopted, revision) = catch_up(store, data_dir).await?;
    let Some(adopted) = adopted else { return Ok(revision) };

    // A full store refuses every write, also one that changes nothing.
    let reported = store.get(report_key(master)).await?;
    if reported.is_none_or(|reported| reported.value != adopted.value) {
        store.txn(Txn::new().put(report_key(master), adopted.value)).await?;
    }
    Ok(revision)
}

fn report_key(master: &str) -> String {
    format!("{ADOPTED_ENCRYPTION_KEYS}{master}")
}

/// Makes the key file follow the published name.
#[tasks::boxed]
pub async fn follow(store: &Store, data_dir: &Path, master: &str) -> ! {
    loop {
        match catch_up_and_report(store, data_dir, master).await {
            Ok(revision) => changed(store, &Range::key(ACTIVE_ENCRYPTION_KEY), revision).await,
            Err(error) => {
                if is_store_outage(&error) {
                    logging::debug!("cannot read the active key of Secrets: {error:#}");
                } else {
                    tasks::retrying!(
                        "cannot adopt the active encryption key of Secrets",
                        error,
                        RETRY
                    );
                }
                sleep(RETRY).await;
            }
        }
    }
}

/// Whether only the store is unreachable, so that no Secret is written with an outdated key either.
fn is_store_outage(error: &anyhow::Error) -> bool {
    error.downcast_ref::<StoreError>().is_some_and(StoreError::is_unavailable)
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::*;

    #[test]
    fn only_an_outage_of_the_store_goes_without_a_warning() {
        assert!(is_store_outage(&StoreError::Unavailable("no leader".into()).into()));
        assert!(!is_store_outage(&StoreError::Denied("no role".into()).into()));
        assert!(!is_store_outage(&io::Error::from(io::ErrorKind::StorageFull).into()));
    }
}
