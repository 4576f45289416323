//! Tells a node's newest disk from its older copies, such as a clone or a VM that was rolled back.
//!
//! A node with volumes counts up a [`Generation`]: first on its disk, synced, and then in the cluster.
//! So after any crash the true disk is level with the cluster or ahead of it, and a disk that is
//! behind is a copy. No clock has a say.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::{fs, io};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::json;

/// Lies with the volumes, which may have a disk of their own.
const OWN_FILE: &str = "storage/.disk-generation.json";
/// Holds the newer generation for which the last start was refused.
const NEWER_FILE: &str = "disk-generation-newer.json";

/// Held from reading a generation to writing the next. A cancelled caller's thread may still write.
static UPDATING: Mutex<()> = Mutex::new(());

/// One state of a node's disk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Generation {
    /// Shared by a data directory and its copies. A new machine under the same name has another.
    lineage: String,
    number: u64,
    /// Differs between two copies that have each counted to the same number.
    nonce: String,
    /// The address of the machine that has counted it.
    pub address: IpAddr,
}

impl Generation {
    fn supersedes(&self, other: &Self) -> bool {
        self.lineage == other.lineage && self.number >= other.number && self.nonce != other.nonce
    }
}

/// The result of [`Disk::advance`].
#[derive(Debug, PartialEq, Eq)]
pub enum Step {
    /// Publish this new generation, which no copy has.
    Advanced(Generation),
    /// Publish this generation, which the cluster has missed, and advance again.
    Repeated(Generation),
    /// The disk is older than this generation.
    Superseded(Generation),
}

/// The generation in a data directory. All methods block.
#[derive(Debug, Clone)]
pub struct Disk {
    data_dir: PathBuf,
}

impl Disk {
    pub fn of(data_dir: &Path) -> Self {
        Self { data_dir: data_dir.to_owned() }
    }

    /// Whether the cluster's generation is that of a newer copy of this disk.
    pub fn is_older_than(&self, published: &Generation, has_volumes: bool) -> io::Result<bool> {
        // Volumes without a generation were copied before the node began to count.
        Ok(self.read()?.map_or(has_volumes, |own| published.supersedes(&own)))
    }

    /// Starts the lineage of a disk that has none. `nonce` must be unique.
    pub fn initialize(&self, nonce: &str, address: IpAddr) -> io::Result<()> {
        let _updating = UPDATING.lock();
        match self.read()? {
            Some(_) => Ok(()),
            None => self.write(OWN_FILE, &first(nonce, address)),
        }
    }

    /// Makes the generation durable that a disk with volumes publishes next. `nonce` must be unique.
    pub fn advance(
        &self,
        published: Option<&Generation>,
        nonce: &str,
        address: IpAddr,
    ) -> io::Result<Step> {
        let _updating = UPDATING.lock();
        if let Some(published) = published
            && self.is_older_than(published, true)?
        {
            return Ok(Step::Superseded(published.clone()));
        }

        // The number rises only once the cluster has the last one. Otherwise a copy could overtake the
        // original by failed attempts.
        let own = self.read()?.unwrap_or_else(|| first(nonce, address));
        if published != Some(&own) {
            // The process that wrote it may have died before the sync.
            self.write(OWN_FILE, &own)?;
            return Ok(Step::Repeated(own));
        }

        let number = own.number.saturating_add(1);
        let next = Generation { number, nonce: nonce.to_owned(), address, ..own };
        self.write(OWN_FILE, &next)?;
        // An earlier refusal is void once this disk is the newest.
        let _ = fs::remove_file(self.data_dir.join(NEWER_FILE));
        Ok(Step::Advanced(next))
    }

    /// Notes the generation that [`Self::accept`] would overrule.
    pub fn record_refusal(&self, newer: &Generation) -> io::Result<()> {
        self.write(NEWER_FILE, newer)
    }

    pub fn was_refused(&self) -> io::Result<bool> {
        self.data_dir.join(NEWER_FILE).try_exists()
    }

    /// Adopts the generation for which this disk was refused. If the newer disk runs again first, it
    /// counts past that, and this one is refused again.
    pub fn accept(&self) -> io::Result<()> {
        let refusal = self.data_dir.join(NEWER_FILE);
        self.write(OWN_FILE, &serde_json::from_slice(&fs::read(&refusal)?)?)?;
        fs::remove_file(refusal)
    }

    /// A damaged file counts as missing.
    fn read(&self) -> io::Result<Option<Generation>> {
        match fs::read(self.data_dir.join(OWN_FILE)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            text => Ok(serde_json::from_slice(&text?).ok()),
        }
    }

    fn write(&self, name: &str, generation: &Generation) -> io::Result<()> {
        let text = json!(generation).to_string();
        let path = self.data_dir.join(name);
        base::file::create_dir_synced(path.parent().unwrap_or(&self.data_dir), 0o755)?;
        base::file::write_atomic(&path, text.as_bytes(), 0o600)
    }
}

fn first(nonce: &str, address: IpAddr) -> Generation {
    Generation { lineage: nonce.to_owned(), number: 0, nonce: nonce.to_owned(), address }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn advance(disk: &Disk, published: Option<&Generation>, nonce: &str) -> Generation {
        match disk.advance(published, nonce, [192, 0, 2, 1].into()).expect("is written") {
            Step::Advanced(next) | Step::Repeated(next) => next,
            Step::Superseded(newer) => panic!("superseded by {newer:?}"),
        }
    }

    fn is_older(disk: &Disk, published: &Generation) -> bool {
        disk.is_older_than(published, true).expect("is read")
    }

    #[test]
    fn only_a_copy_falls_behind_and_consent_covers_one_generation() {
        let folders = [(); 3].map(|()| tempfile::tempdir().expect("a folder"));
        let [original, copy, other] = folders.each_ref().map(|folder| Disk::of(folder.path()));
        let start = advance(&original, None, "a");
        copy.write(OWN_FILE, &start).expect("is written");

        // The power fails before the cluster learns of a generation, or the cluster is restored.
        let second = advance(&original, Some(&start), "b");
        assert!(!is_older(&original, &start) && !is_older(&original, &second));
        assert_eq!(advance(&original, Some(&start), "c"), second);

        // The copy has counted to the same number, and has lost the race to publish it.
        assert!(is_older(&copy, &second));
        advance(&copy, Some(&start), "d");
        assert!(is_older(&copy, &second));

        copy.record_refusal(&second).and_then(|()| copy.accept()).expect("is accepted");
        assert!(!is_older(&copy, &second));
        assert!(is_older(&copy, &advance(&original, Some(&second), "e")));

        // A disk from before the counting has volumes, and a new machine has none.
        assert!(is_older(&other, &second));
        assert!(!other.is_older_than(&second, false).expect("is read"));
        other.initialize("f", second.address).expect("is written");
        assert!(!is_older(&other, &second));
    }
}
