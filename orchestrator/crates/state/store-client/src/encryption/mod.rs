//! Encryption at rest of the values below some prefixes, and the rotation of its keys.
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
//! With several masters each has its own file, and a value may arrive before any news of its key.
//! So their keys are *shared*: derived, by HMAC, from the key's name and the key of the store's
//! CA, which all masters hold and the store does not.
//!
//! A store that was taken over may hold *foreign* values, which kube-apiserver encrypted with keys
//! that were never here. They are passed on as they are stored, and no change touches them.

mod keys;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use anyhow::{Context as _, bail};
use bytes::Bytes;
use parking_lot::Mutex;

pub use self::keys::{Form, Keys};
use crate::{Entry, Range, Store, Transformer, Txn};

const FILE: &str = "encryption-config.json";
const MARKER: &str = "encryption-pending";
/// The file beside it from which shared keys are derived.
const SEED: &str = "store-ca.key";
/// Takes its place once the CA is rotated: lines of `TAG SEED`, of which the first makes new keys.
/// A key's name ends with `@TAG`, unless the tag is [`NO_TAG`].
const SEEDS: &str = "encryption-seeds";
const NO_TAG: &str = "-";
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
        let mut loaded = self.loaded.lock();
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
        base::file::write_atomic(&self.path, keys.to_json().as_bytes(), 0o600)
            .with_context(|| format!("cannot write {}", self.path.display()))
    }

    fn seeds(&self) -> anyhow::Result<String> {
        let read = |name| {
            let path = self.path.with_file_name(name);
            fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))
        };
        // In this order, because a rotation writes them in the other.
        let first = read(SEED);
        if self.path.with_file_name(SEEDS).try_exists().unwrap_or(true) {
            return read(SEEDS);
        }
        Ok(format!("{NO_TAG} {}", String::from_iter(first?.split_ascii_whitespace())))
    }

    /// The seed of the shared key of this name.
    fn seed(&self, name: &str) -> anyhow::Result<Vec<u8>> {
        let tag = name.split_once('@').map_or(NO_TAG, |(_, tag)| tag);
        let seeds = self.seeds()?;
        let seed = seeds.lines().find_map(|line| line.strip_prefix(tag)?.strip_prefix(' '));
        Ok(seed.with_context(|| format!("{SEEDS} lacks the seed of the key {name}"))?.into())
    }

    /// Enables encryption in `keys` with a new key that every master can derive.
    pub fn add_shared_key(&self, keys: &mut Keys, now: jiff::Timestamp) -> anyhow::Result<()> {
        let mut name = Keys::new_shared_name(now)?;
        if let Some((tag, _)) = self.seeds()?.split_once(' ').filter(|(tag, _)| *tag != NO_TAG) {
            name = format!("{name}@{tag}");
        }
        keys.activate(&name, || self.seed(&name))
    }

    /// Follows another master's change: has values written with this key, or else in plain text.
    pub fn activate(&self, name: Option<&str>) -> anyhow::Result<()> {
        let before = self.load()?;
        let mut keys = Keys::clone(&before);
        match name {
            Some(name) => keys.activate(name, || self.seed(name))?,
            None => keys.disable(),
        }
        if keys.form() == before.form() {
            return Ok(());
        }
        // Only keys that can be derived again may go: the other master is still rewriting values.
        if name.is_some_and(Keys::is_shared) {
            keys.retire();
        }
        self.write(&keys)
    }

    /// The file's text for a joining master; `None` without keys.
    pub fn export(&self) -> anyhow::Result<Option<String>> {
        let keys = self.load()?;
        let has_keys = keys.names().next().is_some();
        Ok(has_keys.then(|| keys.to_json()))
    }

    /// Replaces the keys by those that a master has exported.
    pub fn import(&self, text: Option<&str>) -> anyhow::Result<()> {
        match text {
            Some(text) => self.write(&Keys::parse(text.as_bytes())?),
            None => self.activate(None),
        }
    }

    /// Adds the keys of `other` that it lacks, as for a restore of values from before they were
    /// retired. The active key stays.
    pub fn add_missing(&self, other: &Keys) -> anyhow::Result<()> {
        let mut keys = Keys::clone(&*self.load()?);
        keys.add_missing(other);
        self.write(&keys)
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
        base::file::write_atomic(&marker, b"", 0o600)
            .with_context(|| format!("cannot write {}", marker.display()))?;
        self.write(keys)
    }

    /// `None` for a foreign value.
    fn decrypt(&self, key: &[u8], stored: &Bytes) -> anyhow::Result<Option<Bytes>> {
        let known = Arc::clone(&self.loaded.lock().1);
        let with_file = |_| {
            let mut keys = self.load()?;
            if let Form::AesGcm(name) = Form::of(stored)
                && Keys::is_shared(&name)
            {
                Arc::make_mut(&mut keys).activate(&name, || self.seed(&name))?;
            }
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

/// The values below some prefixes, in their stored form.
#[derive(Debug)]
pub struct Values<'a> {
    store: Store,
    prefixes: Vec<String>,
    keys: &'a KeyFile,
}

impl<'a> Values<'a> {
    /// The values of `store` below `prefixes`, of which there is at least one.
    pub fn new(store: &Store, prefixes: Vec<String>, keys: &'a KeyFile) -> Self {
        Self { store: store.without_transformer(), prefixes, keys }
    }

    /// Decrypts every value, and counts.
    #[tasks::boxed]
    pub async fn census(&self) -> anyhow::Result<Census> {
        let mut census = Census::default();
        let mut rest = self.all();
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
        let now = self.store.range(&Range::key(self.prefixes[0].clone())).await?.revision;
        self.store.purge_history(now).await.context("cannot remove the store's history")?;
        keys.retire();
        self.keys.write(&keys)?;
        let marker = self.keys.marker();
        fs::remove_file(&marker).with_context(|| format!("cannot remove {}", marker.display()))?;
        logging::info!(rewritten, form = ?keys.form(), "the stored form of Secrets has changed");
        Ok(rewritten)
    }

    async fn rewrite_all(&self, keys: &Keys) -> anyhow::Result<usize> {
        let wanted = keys.form();
        let mut rewritten = 0;
        for _ in 0..PASSES_MAX {
            let mut found = false;
            let mut rest = self.all();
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

    fn all(&self) -> Vec<Range> {
        self.prefixes
            .iter()
            .map(|prefix| Range { limit: PAGE, ..Range::prefix(prefix.clone()) })
            .collect()
    }

    /// Takes the next page off `rest`. Each is read at the newest revision, so that a compaction
    /// cannot end the scan.
    async fn next_page(&self, rest: &mut Vec<Range>) -> anyhow::Result<Option<Vec<Entry>>> {
        let Some(mut range) = rest.pop() else { return Ok(None) };
        let page = self.store.page(&mut range).await?;
        if page.more
            && let Some(last) = page.entries.last()
        {
            rest.push(Range { key: [&last.key, &b"\0"[..]].concat().into(), ..range });
        }
        Ok(Some(page.entries))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn master(seed: &str) -> (tempfile::TempDir, KeyFile) {
        let dir = tempfile::tempdir().expect("a directory");
        fs::write(dir.path().join(SEED), seed).expect("ours");
        let file = KeyFile::in_dir(dir.path());
        (dir, file)
    }

    /// Adds a shared key, and returns its name and a value that it has encrypted.
    fn rotate(file: &KeyFile) -> (String, Bytes) {
        let mut keys = Keys::clone(&file.load().expect("keys"));
        file.add_shared_key(&mut keys, jiff::Timestamp::UNIX_EPOCH).expect("a seed");
        keys.retire();
        file.write(&keys).expect("ours");
        let name = keys.names().next().expect("a key").to_owned();
        (name, file.transform_to_storage(b"/a", "value".into()).expect("encrypted"))
    }

    #[test]
    fn after_a_rotation_of_the_ca_old_values_are_read_and_new_keys_need_the_new_seed() {
        let [(_a, removed), (dir, kept)] = ["old", "another CA"].map(master);
        fs::write(dir.path().join(SEEDS), "1f new\n- old\n").expect("ours");
        assert_eq!(kept.transform_from_storage(b"/a", rotate(&removed).1), Ok("value".into()));
        assert!(removed.transform_from_storage(b"/a", rotate(&kept).1).is_err());
    }

    #[test]
    fn a_master_reads_values_of_keys_that_it_has_not_heard_of_and_a_stranger_does_not() {
        let [(_a, first), (_b, second), (_c, outsider)] = ["seed", "seed\n", "other"].map(master);
        let mut keys = Keys::default();
        keys.add_key(jiff::Timestamp::UNIX_EPOCH).expect("random numbers");
        first.write(&keys).expect("ours");
        second.import(first.export().expect("keys").as_deref()).expect("ours");
        let late = second.transform_to_storage(b"/a", "value".into()).expect("encrypted");

        let rotations = [(); 3].map(|()| rotate(&first));
        for (_, stored) in &rotations {
            for file in [&first, &second] {
                assert_eq!(file.transform_from_storage(b"/a", stored.clone()), Ok("value".into()));
            }
            assert!(outsider.transform_from_storage(b"/a", stored.clone()).is_err());
        }
        assert_eq!(first.transform_from_storage(b"/a", late), Ok("value".into()));
        second.activate(Some(&rotations[2].0)).expect("derived");
        assert_eq!(second.load().expect("keys").form(), first.load().expect("keys").form());
    }
}
