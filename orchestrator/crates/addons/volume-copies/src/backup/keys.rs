//! The passwords of the repositories.
//!
//! ```text
//! root      = the cluster's secret, or with a passphrase scrypt(passphrase, salt = the secret)
//! password  = hex(HMAC-SHA256(root, "repository " + the volume's name))
//! ```
//!
//! The secret is a key of the store. So all masters have it, every snapshot holds it, and no
//! rotation changes it.

use std::path::Path;

use anyhow::{Context as _, ensure};
use ring::hmac;
use serde::{Deserialize, Serialize};

use bucket::Location;
use registry::key::VOLUME_BACKUP_SECRET;
use store_client::{Range, Store, Txn};

use crate::backup::Refused;
use crate::restic;

const CHECK_FILE: &str = "passphrase.json";
/// scrypt's parameter N. It takes 32 MiB of memory, as restic's default does.
const SCRYPT_COST: u32 = 1 << 15;

/// The cluster's secret. The first caller makes it.
pub(crate) async fn secret(store: &Store) -> anyhow::Result<Vec<u8>> {
    if let Some(entry) = store.get(VOLUME_BACKUP_SECRET).await? {
        return Ok(entry.value.to_vec());
    }

    // If another master creates the secret first, the transaction reads that one.
    let new = hex::encode(restic::random::<32>()?);
    let create =
        Txn::new().when_absent(VOLUME_BACKUP_SECRET).put(VOLUME_BACKUP_SECRET, new.clone());
    let created = store.txn(create.else_read(&Range::key(VOLUME_BACKUP_SECRET))).await?;
    Ok(created.entry(0).map_or_else(|| new.into_bytes(), |entry| entry.value.to_vec()))
}

/// The content of the file, without the line break at its end.
pub(crate) fn read_passphrase(path: &Path) -> anyhow::Result<Vec<u8>> {
    let text = std::fs::read(path)
        .with_context(|| format!("cannot read the passphrase {}", path.display()))?;
    ensure!(!text.trim_ascii_end().is_empty(), "the passphrase {} is empty", path.display());
    Ok(text.trim_ascii_end().to_vec())
}

fn derive(key: &[u8], label: &str) -> String {
    hex::encode(hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), label.as_bytes()))
}

/// The name of the cluster's own folder, which keeps clusters apart that share a place.
pub(crate) fn cluster_id(secret: &[u8]) -> String {
    derive(secret, "cluster")[..16].to_owned()
}

/// The file by which a wrong passphrase is noticed before anything is written with it.
#[derive(Serialize, Deserialize)]
pub(crate) struct Check {
    pub(crate) has_passphrase: bool,
    check: String,
}

impl Check {
    /// Reads the file in the cluster's folder; `None` if the cluster has used no key there yet.
    pub(crate) async fn read(cluster: &Location) -> anyhow::Result<Option<Self>> {
        let Some(text) = cluster.get(CHECK_FILE).await? else { return Ok(None) };
        let damaged = || format!("{} is damaged; delete it", cluster.url(CHECK_FILE));
        serde_json::from_slice(&text).with_context(damaged)
    }
}

/// The root key from which the password of each repository is derived.
#[derive(Clone)]
pub(crate) struct Keys {
    root: Vec<u8>,
    has_passphrase: bool,
}

impl Keys {
    /// Derives the root key. With a passphrase this runs scrypt, which blocks.
    pub(crate) fn new(secret: &[u8], passphrase: Option<&[u8]>) -> anyhow::Result<Self> {
        let root = match passphrase {
            Some(passphrase) => restic::stretch(passphrase, secret, SCRYPT_COST)?.to_vec(),
            None => secret.to_vec(),
        };
        Ok(Self { root, has_passphrase: passphrase.is_some() })
    }

    pub(crate) fn password(&self, repository: &str) -> String {
        derive(&self.root, &format!("repository {repository}"))
    }

    fn check(&self) -> Check {
        Check { has_passphrase: self.has_passphrase, check: derive(&self.root, "check") }
    }

    /// Fails unless the passphrase is the one that the cluster's folder was begun with.
    pub(crate) fn verify(&self, stored: &Check, place: &str) -> Result<(), Refused> {
        let problem = match (stored.has_passphrase, self.has_passphrase) {
            _ if stored.check == self.check().check => return Ok(()),
            (true, true) => "have another passphrase than this machine's file",
            (true, false) => {
                "have a passphrase; give it with --backup-passphrase-file or \
                 --volume-backup-passphrase-file"
            }
            (false, _) => {
                "have no passphrase; to have one, name a new folder with --backup-url, or else \
                 give --backup-passphrase-file none"
            }
        };
        Err(Refused(format!("the backups in {place} {problem}")))
    }

    /// Writes the [`Check`] into the cluster's folder, unless another master was first.
    pub(crate) async fn record(&self, cluster: &Location) -> anyhow::Result<()> {
        cluster.create(CHECK_FILE, serde_json::to_vec(&self.check())?.into()).await.map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(passphrase: Option<&str>) -> anyhow::Result<Keys> {
        let file = tempfile::NamedTempFile::new()?;
        std::fs::write(&file, passphrase.unwrap_or_default())?;
        let read = passphrase.map(|_| read_passphrase(file.path())).transpose()?;
        Keys::new(b"secret", read.as_deref())
    }

    /// The values are those of Python's `hmac` and `hashlib.scrypt`. They must never change.
    #[test]
    fn passwords_derive_as_the_manual_has_it() -> anyhow::Result<()> {
        let (plain, mixed) = (keys(None)?, keys(Some("open sesame\n"))?);
        assert_eq!(
            plain.password("pvc-1"),
            "3b5a4bbc61ea1109e3ca42917d5f823cd4659c7376b9f43de2b1fb5ac6aae577"
        );
        assert_eq!(
            mixed.password("pvc-1"),
            "23bb56b756a3b6fdcdbd82dd5a868bd60a7c04de80d6b85c5b84bbcec97db636"
        );
        assert_eq!(cluster_id(b"secret"), "0fd5900d4e54ccac");
        assert!(keys(Some("\n")).is_err_and(|error| error.to_string().ends_with("is empty")));
        Ok(())
    }

    #[tokio::test]
    async fn a_wrong_missing_or_surplus_passphrase_is_named() -> anyhow::Result<()> {
        let (none, right, wrong) = (keys(None)?, keys(Some("right"))?, keys(Some("wrong"))?);
        for (first, then, expected) in [
            (&right, &wrong, "have another passphrase"),
            (&right, &none, "have a passphrase; give"),
            (&none, &right, "have no passphrase"),
        ] {
            let dir = tempfile::tempdir()?;
            let cluster = Location::folder(dir.path());
            assert!(Check::read(&cluster).await?.is_none());
            first.record(&cluster).await?;
            let stored = Check::read(&cluster).await?.expect("it was recorded");
            first.verify(&stored, "here")?;
            let error = then.verify(&stored, "here").expect_err("it differs").to_string();
            assert!(error.contains(expected), "{error}");
        }
        Ok(())
    }
}
