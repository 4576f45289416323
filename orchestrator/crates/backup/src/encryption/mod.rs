//! Encryption at rest of the values below one prefix, and the rotation of its keys.
//!
//! The key file is the only state that processes share. A [`KeyFile`] reads it again before each
//! write, and when a value does not decrypt, so a command can change the keys while `up` runs.
//! A change has these steps, and all values are readable after each of them:
//!
//! 1. A marker file records that a change is under way.
//! 2. The new keys replace the file. They include all the old ones.
//! 3. Every value in another form is rewritten, by compare-and-swap.
//! 4. The store's history, which holds the old forms, is compacted and defragmented.
//! 5. The keys before the previous one are removed from the file, and then the marker.
//!
//! After a crash the marker has the next start repeat the change. The previous key stays until
//! the next change, because a write that was encrypted before step 2 may arrive after step 3.
//!
//! A store that was taken over may hold *foreign* values, which kube-apiserver encrypted with keys
//! that were never here. They are passed on as they are stored, and no change touches them.

mod keys;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::{fs, io};

use anyhow::{Context as _, bail};
use bytes::Bytes;

pub use self::keys::{Form, Keys};
use etcd::{Entry, Range, Store, Transformer, Txn};

const FILE: &str = "encryption-config.json";
const MARKER: &str = "encryption-pending";
/// Values per read; each may have a megabyte.
const PAGE: i64 = 16;
/// A pass that finds nothing to rewrite ends step 3. Only a writer with other keys needs more.
const PASSES_MAX: usize = 5;

/// The file that holds the keys. Without it nothing is encrypted.
#[derive(Debug)]
pub struct KeyFile {
    path: PathBuf,
    /// The text last read, and its keys.
    loaded: Mutex<(Vec<u8>, Arc<Keys>)>,
}

impl KeyFile {
    /// The key file in `dir`. It is read when it is first needed.
    pub fn in_dir(dir: &Path) -> Self {
        Self { path: dir.join(FILE), loaded: Mutex::default() }
    }

    /// Where it is.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The keys that the file has now. If it has vanished, the keys last read stay in use: a
    /// mistake must not switch encryption off.
    pub fn load(&self) -> anyhow::Result<Arc<Keys>> {
        let unusable = || format!("cannot use {}", self.path.display());
        let mut loaded = self.loaded.lock().unwrap_or_else(PoisonError::into_inner);
        match fs::read(&self.path) {
            Ok(text) if text == loaded.0 && !text.is_empty() => {}
            Ok(text) => {
                let keys = Keys::parse(&text).with_context(unusable)?;
                *loaded = (text, Arc::new(keys));
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error).with_context(unusable),
        }
        Ok(Arc::clone(&loaded.1))
    }

    fn write(&self, keys: &Keys) -> anyhow::Result<()> {
        pki::write_atomic(&self.path, keys.to_json().as_bytes(), 0o600)
            .with_context(|| format!("cannot write {}", self.path.display()))
    }

    fn marker(&self) -> PathBuf {
        self.path.with_file_name(MARKER)
    }

    /// Whether a change was begun and not finished.
    pub fn is_pending(&self) -> bool {
        self.marker().exists()
    }

    /// Steps 1 and 2 of a change.
    fn begin(&self, keys: &Keys) -> anyhow::Result<()> {
        let marker = self.marker();
        pki::write_atomic(&marker, b"", 0o600)
            .with_context(|| format!("cannot write {}", marker.display()))?;
        self.write(keys)
    }

    /// `None` for a foreign value.
    fn decrypt(&self, key: &[u8], stored: &Bytes) -> anyhow::Result<Option<Bytes>> {
        let known = Arc::clone(&self.loaded.lock().unwrap_or_else(PoisonError::into_inner).1);
        let with_file = |_| {
            let keys = self.load()?;
            let is_ours = !keys.is_foreign(&Form::of(stored));
            is_ours.then(|| keys.decrypt(key, stored.clone())).transpose()
        };
        known.decrypt(key, stored.clone()).map(Some).or_else(with_file).with_context(|| {
            format!("cannot decrypt {} with {}", String::from_utf8_lossy(key), self.path.display())
        })
    }
}

impl Transformer for KeyFile {
    fn transform_to_storage(&self, key: &[u8], value: Bytes) -> Result<Bytes, String> {
        self.load().and_then(|keys| keys.encrypt(key, value)).map_err(|error| format!("{error:#}"))
    }

    fn transform_from_storage(&self, key: &[u8], stored: Bytes) -> Result<Bytes, String> {
        let value = self.decrypt(key, &stored).map_err(|error| format!("{error:#}"))?;
        Ok(value.unwrap_or(stored))
    }
}

/// How the values are stored.
#[derive(Debug, Default)]
pub struct Census {
    /// The number of readable values in each form.
    pub readable: BTreeMap<Form, usize>,
    /// The keys of the other values, with their revisions.
    pub unreadable: Vec<(Bytes, i64)>,
    /// Why the first of them that is not foreign cannot be read.
    pub first_error: Option<anyhow::Error>,
}

/// The values below one prefix, in their stored form.
#[derive(Debug)]
pub struct Values<'a> {
    store: Store,
    prefix: String,
    keys: &'a KeyFile,
}

impl<'a> Values<'a> {
    /// The values of `store` below `prefix`.
    pub fn new(store: &Store, prefix: String, keys: &'a KeyFile) -> Self {
        Self { store: store.without_transformer(), prefix, keys }
    }

    /// Decrypts every value, and counts.
    #[tasks::boxed]
    pub async fn census(&self) -> anyhow::Result<Census> {
        let (mut census, mut rest) = (Census::default(), Some(self.all()));
        while let Some(page) = self.next_page(&mut rest).await? {
            for Entry { key, value, mod_revision, .. } in page {
                match self.keys.decrypt(&key, &value) {
                    Ok(Some(_)) => *census.readable.entry(Form::of(&value)).or_default() += 1,
                    unreadable => {
                        census.first_error = census.first_error.or_else(|| unreadable.err());
                        census.unreadable.push((Bytes::copy_from_slice(&key), mod_revision));
                    }
                }
            }
        }
        Ok(census)
    }

    /// Changes the keys to `keys`, or finishes that change, and returns the number of values
    /// rewritten. The caller keeps other changes out.
    #[tasks::boxed]
    pub async fn change(&self, mut keys: Keys) -> anyhow::Result<usize> {
        self.keys.begin(&keys)?;
        let rewritten = self.rewrite_all(&keys).await?;
        let now = self.store.range(&Range::key(self.prefix.clone())).await?.revision;
        self.store.purge_history(now).await.context("cannot remove the store's history")?;
        keys.retire();
        self.keys.write(&keys)?;
        let marker = self.keys.marker();
        fs::remove_file(&marker).with_context(|| format!("cannot remove {}", marker.display()))?;
        logging::info!(rewritten, form = ?keys.form(), "the stored form of Secrets has changed");
        Ok(rewritten)
    }

    async fn rewrite_all(&self, keys: &Keys) -> anyhow::Result<usize> {
        let (wanted, mut rewritten) = (keys.form(), 0);
        for _ in 0..PASSES_MAX {
            let (mut found, mut rest) = (false, Some(self.all()));
            while let Some(page) = self.next_page(&mut rest).await? {
                for entry in page.into_iter().filter(|entry| Form::of(&entry.value) != wanted) {
                    let Some(value) = self.keys.decrypt(&entry.key, &entry.value)? else {
                        continue;
                    };
                    let stored = keys.encrypt(&entry.key, value)?;
                    let txn = Txn::new()
                        .when_modified_at(entry.key.clone(), entry.mod_revision)
                        .put_with_lease(entry.key, stored, entry.lease);
                    rewritten += usize::from(self.store.txn(txn).await?.succeeded);
                    found = true;
                }
            }
            if !found {
                return Ok(rewritten);
            }
        }
        bail!(
            "another process keeps writing Secrets in the old form; every API server must be of \
             this version and read {}",
            self.keys.path.display()
        )
    }

    fn all(&self) -> Range {
        Range { limit: PAGE, ..Range::prefix(self.prefix.clone()) }
    }

    /// Takes the next page off `rest`. Each is read at the newest revision, so that a compaction
    /// cannot end the scan.
    async fn next_page(&self, rest: &mut Option<Range>) -> anyhow::Result<Option<Vec<Entry>>> {
        let Some(mut range) = rest.take() else { return Ok(None) };
        let page = self.store.page(&mut range).await?;
        if let Some(last) = page.entries.last().filter(|_| page.more) {
            *rest = Some(Range { key: [&last.key, &b"\0"[..]].concat().into(), ..range });
        }
        Ok(Some(page.entries))
    }
}
