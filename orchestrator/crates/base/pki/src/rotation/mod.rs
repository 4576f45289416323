//! The rotation of the cluster's keys, in the directory of one master.
//!
//! One master makes the [`NewKeys`], the others fetch them, and each goes through the same
//! [`Phase`]s. A phase replaces several files that must match. So they are first written to a
//! journal, which [`Pki::open`](crate::Pki::open) replays after a crash.

mod plan;
mod generate;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::path::Path;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use time::OffsetDateTime;

pub use self::plan::{Files, Phase, Scope};
use self::plan::{Plan, joined};
use crate::issue::{self, Ca, CertSpec};
pub use crate::jwt::digest;
use crate::machine::Fingerprint;
use crate::{CLUSTER_CA, Error, SHARED_FILES, lock, read_optional, read_required, replace};
use object_model::x509;

/// Each CA of the API, signed by the one before it, newest first.
const CHAIN: &str = "ca-chain.pem";
const FORMER_CA_CERT: &str = "former-ca.crt";
const FORMER_CA_KEY: &str = "former-ca.key";
/// The fingerprints of the API's earlier CAs, by which old tokens and snapshots name this cluster.
const FORMER_PINS: &str = "former-pins";
/// See [`Rotated::admin_ids`].
const ADMIN_IDS: &str = "admin-ids";
/// Lines of `TAG SEED`, from which the masters derive the keys of Secrets.
const SEEDS: &str = "encryption-seeds";
/// The number of rotations so far.
const GENERATION: &str = "generation";
/// Shared by all masters as [`SHARED_FILES`] are, but made only by a rotation.
pub const FILES: [&str; 7] =
    [CHAIN, FORMER_CA_CERT, FORMER_CA_KEY, FORMER_PINS, ADMIN_IDS, SEEDS, GENERATION];
/// The id of what was made before the first rotation.
pub const NO_ID: &str = "-";

const PENDING: &str = "rotation.json";
const JOURNAL: &str = "journal.json";

/// The keys that a rotation leads to.
#[derive(Clone, Serialize, Deserialize)]
pub struct NewKeys {
    /// The machine keys of the masters that may have them, by name.
    pub masters: BTreeMap<String, Fingerprint>,
    plan: Plan,
    /// Gives equal plans different ids.
    nonce: u64,
}

impl NewKeys {
    /// Makes successors for the keys in `dir`.
    pub fn generate(
        dir: &Path,
        scope: Scope,
        masters: BTreeMap<String, Fingerprint>,
        now: OffsetDateTime,
    ) -> Result<Self, Error> {
        let _lock = lock(dir)?;
        replay(dir)?;
        let plan = generate::plan(dir, &shared_files(dir)?, scope, now)?;
        Ok(Self { masters, plan, nonce: rand::random() })
    }

    /// Their digest, which names the rotation.
    pub fn id(&self) -> String {
        digest(&to_json(self))
    }
}

/// The rotation that a directory is in.
#[derive(Serialize, Deserialize)]
pub struct Pending {
    pub keys: NewKeys,
    pub phase: Phase,
}

impl Pending {
    pub fn read(dir: &Path) -> Result<Option<Self>, Error> {
        read_json(&dir.join(PENDING))
    }

    /// Brings the shared files to this phase. The next `Pki::open` issues the certificates.
    pub fn write(&self, dir: &Path) -> Result<(), Error> {
        let mut files = self.keys.plan.files(self.phase);
        files.insert(PENDING.to_owned(), to_json(self));
        write_all(dir, &files)
    }

    /// Ends the rotation, and leaves the shared files as they are.
    pub fn remove(dir: &Path) -> Result<(), Error> {
        write_all(dir, &[(PENDING.to_owned(), String::new())].into())
    }
}

/// What rotations have added to a directory.
#[derive(Clone, Default)]
pub struct Rotated {
    /// Certificates that lead from the API's CA to its predecessors, in PEM.
    pub chain: String,
    /// The [`digest`]s of the valid admin tokens. An admin certificate has one as its organizational
    /// unit, or else counts as [`NO_ID`]. Empty before the first rotation.
    pub admin_ids: Vec<String>,
    /// The API server's certificate from the former CA, and its key.
    pub former_identity: Option<(String, String)>,
}

impl std::fmt::Debug for Rotated {
    /// Without the key: it must not reach a log.
    fn fmt(&self, to: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        to.debug_struct("Rotated").finish_non_exhaustive()
    }
}

impl Rotated {
    pub(crate) fn open(
        dir: &Path,
        api_server: &CertSpec,
        now: OffsetDateTime,
    ) -> Result<Self, Error> {
        let former_identity = read_optional(&dir.join(FORMER_CA_KEY))?.map(|key| {
            let path = dir.join(FORMER_CA_CERT);
            let ca = Ca::parse(CLUSTER_CA, read_required(&path)?, &key)
                .map_err(|reason| Error::Authority { path, reason })?;
            issue::leaf(api_server, &ca, None, now)
                .map_err(|error| Error::Issue { name: "apiserver", reason: error.to_string() })
        });
        Ok(Self {
            chain: read(dir, CHAIN)?,
            admin_ids: read(dir, ADMIN_IDS)?.lines().map(str::to_owned).collect(),
            former_identity: former_identity.transpose()?,
        })
    }
}

/// The CAs by which people and pods verify an API server: `ca.crt`, and the former CA.
pub fn server_ca(dir: &Path) -> Result<String, Error> {
    let current = read_required(&dir.join("ca.crt"))?;
    let former = read(dir, FORMER_CA_CERT)?;
    Ok(if current.contains(&former) { current } else { joined(&current, &former) })
}

/// Whether a former CA is not retired yet.
pub fn has_former_ca(dir: &Path) -> bool {
    dir.join(FORMER_CA_CERT).exists()
}

/// Whether a rotation has replaced the CA with this key.
pub fn is_former_pin(dir: &Path, pin: &Fingerprint) -> bool {
    read(dir, FORMER_PINS).is_ok_and(|pins| pins.contains(&pin.to_string()))
}

/// Remembers the CA in a node's directory, if `new_ca` is about to replace it.
pub fn keep_pin(dir: &Path, new_ca: &str) -> Result<(), Error> {
    let Some(old) = pin(dir).filter(|old| Some(old) != Fingerprint::of_pem(new_ca).as_ref()) else {
        return Ok(());
    };
    let pins = joined(&read(dir, FORMER_PINS)?, &old.to_string());
    replace(&dir.join(FORMER_PINS), pins.as_bytes(), 0o600)
}

/// Gives `restored` the keys of `current`, if rotations have led from the one to the other.
/// Returns whether it has.
pub fn keep_newer(current: &Path, restored: &Path) -> Result<bool, Error> {
    let is_same_cluster =
        pin(restored).is_some_and(|old| is_former_pin(current, &old) || Some(old) == pin(current));
    if !is_same_cluster || progress(current) <= progress(restored) {
        return Ok(false);
    }
    replay(current)?;
    write_all(restored, &shared_files(current)?)?;
    Pending::remove(restored).map(|()| true)
}

/// Orders the directories of one cluster by the age of their keys. A generation begins with `Issue`.
fn progress(dir: &Path) -> (u64, u8) {
    let within = match Pending::read(dir).ok().flatten().map(|pending| pending.phase) {
        Some(Phase::Issue) => 0,
        Some(Phase::Drop | Phase::Share) | None => 1,
        Some(Phase::Trust) => 2,
    };
    (generation(dir), within)
}

/// The name of the CA that has signed the first certificate of a PEM text.
pub fn issuer(pem: &str) -> Option<String> {
    let blocks = x509::blocks(pem.as_bytes()).ok()?;
    x509::common_name(x509::certificate(&blocks.first()?.contents)?.issuer())
}

/// Each block of a PEM text, verbatim: a rewritten CA file must keep what a parser would skip.
pub(crate) fn blocks(pem: &str) -> impl Iterator<Item = String> {
    const BEGIN: &str = "-----BEGIN";
    pem.split(BEGIN).skip(1).map(|rest| format!("{BEGIN}{rest}"))
}

fn pin(dir: &Path) -> Option<Fingerprint> {
    Fingerprint::of_pem(&read(dir, "ca.crt").ok()?)
}

/// The number of rotations that a directory has gone through.
pub fn generation(dir: &Path) -> u64 {
    read(dir, GENERATION).ok().and_then(|text| text.trim().parse().ok()).unwrap_or(0)
}

fn shared_files(dir: &Path) -> Result<Files, Error> {
    let required = SHARED_FILES.map(|name| (name, read_required(&dir.join(name))));
    let all = required.into_iter().chain(FILES.map(|name| (name, read(dir, name))));
    all.map(|(name, text)| Ok((name.to_owned(), text?))).collect()
}

fn write_all(dir: &Path, files: &Files) -> Result<(), Error> {
    let _lock = lock(dir)?;
    replay(dir)?;
    replace(&dir.join(JOURNAL), to_json(files).as_bytes(), 0o600)?;
    replay(dir)
}

/// Writes the files of the journal, if there is one. The caller holds the lock.
pub(crate) fn replay(dir: &Path) -> Result<(), Error> {
    let Some(files) = read_json::<Files>(&dir.join(JOURNAL))? else { return Ok(()) };
    // The seeds come before `store-ca.key`, which is the seed while they are missing.
    for name in FILES.into_iter().chain(SHARED_FILES).chain([PENDING]) {
        let path = dir.join(name);
        let mode = if name.ends_with(".crt") { 0o644 } else { 0o600 };
        match files.get(name) {
            Some(text) if *text == read(dir, name)? => {}
            Some(text) if text.is_empty() => remove(&path)?,
            Some(text) => replace(&path, text.as_bytes(), mode)?,
            None => {}
        }
    }
    remove(&dir.join(JOURNAL))
}

fn remove(path: &Path) -> Result<(), Error> {
    let removed = std::fs::remove_file(path).and_then(|()| base::file::sync_parent(path));
    removed.map_err(|source| Error::File { path: path.to_owned(), source })
}

fn read(dir: &Path, name: &str) -> Result<String, Error> {
    read_optional(&dir.join(name)).map(Option::unwrap_or_default)
}

fn read_json<T: DeserializeOwned>(path: &Path) -> Result<Option<T>, Error> {
    let parsed = read_optional(path)?.map(|text| serde_json::from_str(&text)).transpose();
    parsed.map_err(|error| Error::File { path: path.to_owned(), source: error.into() })
}

fn to_json(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("all keys of its maps are strings")
}
