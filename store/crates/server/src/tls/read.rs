//! Certificate files: reading them, and seeing that they have changed.

use std::collections::BTreeSet;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};
use x509_parser::prelude::FromDer;
use x509_parser::revocation_list::CertificateRevocationList;

use super::{TlsError, unusable};

/// A file's device, inode, size and ctime when it was read. A renewal writes a new file or
/// retargets a symlink; either changes one of these.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Stamp(Option<(u64, u64, u64, i64, i64)>);

/// The stamps of some files; one that is missing has a stamp too.
pub(super) fn stamps(files: &[PathBuf]) -> Vec<Stamp> {
    let stamp = |file: &PathBuf| {
        let meta = std::fs::metadata(file).ok()?;
        Some((meta.dev(), meta.ino(), meta.len(), meta.ctime(), meta.ctime_nsec()))
    };
    files.iter().map(|file| Stamp(stamp(file))).collect()
}

fn bytes(path: &Path) -> Result<Vec<u8>, TlsError> {
    let bytes = std::fs::read(path).map_err(pem::Error::Io).map_err(malformed(path))?;
    Ok(base::text::to_utf8(bytes))
}

fn malformed(path: &Path) -> impl Fn(pem::Error) -> TlsError {
    |error| TlsError::Pem { path: path.to_owned(), source: base::redact::pem(error) }
}

/// All certificates of a PEM file, of which there must be one.
pub(super) fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let chain = CertificateDer::pem_slice_iter(&bytes(path)?)
        .collect::<Result<Vec<_>, _>>()
        .map_err(malformed(path))?;
    if chain.is_empty() {
        return Err(unusable(path, "holds no certificate"));
    }
    Ok(chain)
}

/// The key of a PEM file.
pub(super) fn key(path: &Path) -> Result<PrivateKeyDer<'static>, TlsError> {
    let bytes = bytes(path)?;
    PrivateKeyDer::from_pem_slice(&bytes).map_err(|error| match base::tls::has_passphrase(&bytes) {
        true => unusable(
            path,
            "the key is encrypted, and there is nobody to ask for its passphrase: \
             `openssl pkey -in FILE -out NEW` writes it without one",
        ),
        false => malformed(path)(error),
    })
}

/// Revoked certificates: issuer and serial number, both as DER writes them.
pub(super) type Revoked = BTreeSet<(Vec<u8>, Vec<u8>)>;

/// All revocation lists of a file, PEM or DER. Lists of either version are taken, signed by
/// whomever: the operator vouches for the file as for the CA bundle beside it.
pub(super) fn revoked(path: &Path) -> Result<Revoked, TlsError> {
    let bytes = bytes(path)?;
    let is_pem = bytes.windows(11).any(|window| window == b"-----BEGIN ");
    let lists: Vec<Vec<u8>> = if is_pem {
        CertificateRevocationListDer::pem_slice_iter(&bytes)
            .map(|list| list.map(|list| list.as_ref().to_vec()))
            .collect::<Result<_, _>>()
            .map_err(malformed(path))?
    } else {
        vec![bytes]
    };
    if lists.is_empty() {
        return Err(unusable(path, "holds no certificate revocation list"));
    }
    let mut revoked = Revoked::new();
    for list in lists {
        let (_, list) = CertificateRevocationList::from_der(&list).map_err(|error| {
            unusable(path, format!("is not a certificate revocation list: {error}"))
        })?;
        let issuer = list.issuer().as_raw();
        for entry in list.iter_revoked_certificates() {
            revoked.insert((issuer.to_vec(), entry.raw_serial().to_vec()));
        }
    }
    Ok(revoked)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_on_one_line_is_not_quoted() {
        let file = tempfile::NamedTempFile::new().expect("a temporary file can be made");
        let path = file.path();
        std::fs::write(path, "-----BEGIN PRIVATE KEY----- hunter2 -----END PRIVATE KEY-----")
            .expect("it can be written");

        for error in [key(path).err(), certificates(path).err(), revoked(path).err()] {
            let message = error.expect("it is damaged").to_string();
            assert!(message.ends_with("a BEGIN or END line is damaged or missing"), "{message}");
        }
    }
}
