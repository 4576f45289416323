//! A machine's key and what it was granted, in its data directory.
//!
//! | file | on | |
//! |---|---|---|
//! | `machine/machine.key` | every machine | made before the first request, and never sent |
//! | `machine/next.key` | a node that joins again | replaces the key once a master has bound it |
//! | `machine/{ca,client,serving}.crt` | nodes | |
//! | `machine/granted/` | a joining master | the files of `pki/`, until the membership is written |
//!
//! The membership is written last. Without it the directory has not joined, whatever else is there.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::ops::Range;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;
use std::{fs, io};

use time::OffsetDateTime;

use crate::protocol::ENCRYPTION_KEYS;
use crate::{Membership, Role};
use pki::machine::{Fingerprint, MachineKey, NodeCertificates};

/// The machine's folder in the data directory.
pub const MACHINE_FOLDER: &str = "machine";
const KEY: &str = "machine.key";
const NEXT_KEY: &str = "next.key";
const CA: &str = "ca.crt";
const CLIENT: &str = "client.crt";
const SERVING: &str = "serving.crt";
const GRANTED: &str = "granted";
pub(crate) const PKI: &str = "pki";

/// What a joined node shows and trusts, in PEM.
#[derive(Clone)]
pub struct Credentials {
    /// The cluster's CA.
    pub ca: String,
    /// For the API.
    pub client_certificate: String,
    /// For the kubelet's server.
    pub serving_certificate: String,
    /// The key of both certificates.
    pub key: String,
}

impl Credentials {
    /// Reads those of a data directory.
    pub fn read(data_dir: &Path) -> io::Result<Self> {
        let read = |name| {
            let path = data_dir.join(MACHINE_FOLDER).join(name);
            let text = fs::read_to_string(&path).map_err(|error| {
                io::Error::new(error.kind(), format!("{}: {error}", path.display()))
            })?;
            match api::x509::blocks(text.as_bytes()) {
                Ok(blocks) if !blocks.is_empty() => Ok(text),
                // A renewal replaces these.
                _ if [CLIENT, SERVING].contains(&name) => Ok(text),
                _ => Err(base::file::damaged(&path, "it is not in PEM")),
            }
        };
        Ok(Self {
            ca: read(CA)?,
            client_certificate: read(CLIENT)?,
            serving_certificate: read(SERVING)?,
            key: read(KEY)?,
        })
    }

    /// The time in which they need no renewal, which ends well before they expire.
    pub fn good_for(&self) -> Range<OffsetDateTime> {
        self.certificates().good_for()
    }

    /// Whether a certificate cannot be read, so that the node cannot start without a renewal.
    pub fn is_damaged(&self) -> bool {
        let certificates = [&self.client_certificate, &self.serving_certificate];
        certificates.iter().any(|pem| Fingerprint::of_pem(pem).is_none())
    }

    /// Whether the serving certificate names all these addresses.
    pub fn covers(&self, addresses: &[IpAddr]) -> bool {
        self.certificates().covers(addresses)
    }

    /// The name that the node joined under.
    pub fn node_name(&self) -> Option<String> {
        self.certificates().node_name()
    }

    fn certificates(&self) -> NodeCertificates {
        NodeCertificates {
            ca: self.ca.clone(),
            client: self.client_certificate.clone(),
            serving: self.serving_certificate.clone(),
        }
    }
}

/// The key of the CA that a data directory belongs to, if it belongs to one.
pub fn authority(data_dir: &Path) -> io::Result<Option<Fingerprint>> {
    let is_node =
        Membership::read(data_dir)?.is_some_and(|membership| membership.role == Role::Node);
    let path = data_dir.join(if is_node { MACHINE_FOLDER } else { PKI }).join(CA);
    let damaged = || base::file::damaged(&path, "it holds no certificate");
    match fs::read_to_string(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        text => Fingerprint::of_pem(&text?).map(Some).ok_or_else(damaged),
    }
}

/// Whether `pin` was the [`authority`] before a rotation.
pub fn was_authority(data_dir: &Path, pin: &Fingerprint) -> bool {
    [MACHINE_FOLDER, PKI]
        .iter()
        .any(|folder| pki::rotation::is_former_pin(&data_dir.join(folder), pin))
}

/// The machine's key, which is made if it is missing.
pub(crate) fn open_key(data_dir: &Path) -> Result<MachineKey, pki::Error> {
    MachineKey::open(&data_dir.join(MACHINE_FOLDER).join(KEY))
}

/// The key with which a node joins again. Binding the old one anew would undo its revocation.
pub(crate) fn open_next_key(data_dir: &Path) -> Result<MachineKey, pki::Error> {
    MachineKey::open(&data_dir.join(MACHINE_FOLDER).join(NEXT_KEY))
}

pub(crate) fn adopt_next_key(data_dir: &Path) -> io::Result<()> {
    let folder = data_dir.join(MACHINE_FOLDER);
    fs::rename(folder.join(NEXT_KEY), folder.join(KEY))?;
    fs::File::open(folder)?.sync_all()
}

pub(crate) fn write_certificates(data_dir: &Path, new: &NodeCertificates) -> io::Result<()> {
    pki::rotation::keep_pin(&data_dir.join(MACHINE_FOLDER), &new.ca).map_err(io::Error::other)?;
    for (name, text) in [(CA, &new.ca), (SERVING, &new.serving), (CLIENT, &new.client)] {
        base::file::write_atomic(
            &data_dir.join(MACHINE_FOLDER).join(name),
            text.as_bytes(),
            0o600,
        )?;
    }
    Ok(())
}

/// Writes a master's keys aside: with some of them in `pki/` and no membership, a later start would
/// found a second cluster under the same CA.
pub(crate) fn stage_keys(data_dir: &Path, files: &BTreeMap<String, String>) -> io::Result<()> {
    let staged = data_dir.join(MACHINE_FOLDER).join(GRANTED);
    discard(&staged)?;
    fs::DirBuilder::new().mode(0o700).create(&staged)?;
    for name in pki::SHARED_FILES.into_iter().chain([ENCRYPTION_KEYS]).chain(pki::rotation::FILES) {
        match files.get(name) {
            Some(text) => base::file::write_atomic(&staged.join(name), text.as_bytes(), 0o600)?,
            None if !pki::SHARED_FILES.contains(&name) => {}
            None => return Err(io::Error::other(format!("the master sent no {name}"))),
        }
    }
    fs::File::open(data_dir.join(MACHINE_FOLDER))?.sync_all()
}

/// Moves a master's keys into `pki/` if its join got as far as the membership, and else removes them.
pub fn finish_join(data_dir: &Path) -> io::Result<()> {
    let staged = data_dir.join(MACHINE_FOLDER).join(GRANTED);
    if staged.try_exists()?
        && Membership::read(data_dir)?.is_some_and(|membership| membership.role == Role::Master)
    {
        let pki = data_dir.join(PKI);
        fs::DirBuilder::new().recursive(true).mode(0o700).create(&pki)?;
        for entry in fs::read_dir(&staged)? {
            let entry = entry?;
            fs::rename(entry.path(), pki.join(entry.file_name()))?;
        }
        [&pki, data_dir].iter().try_for_each(|dir| fs::File::open(dir)?.sync_all())?;
    }
    discard(&staged)
}

fn discard(dir: &Path) -> io::Result<()> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}
