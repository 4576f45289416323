//! `--auto-tls`: a self-signed certificate, for encryption without a CA. Clients cannot verify it,
//! so it protects against eavesdropping and not against impersonation.
//!
//! It is generated once, in `<data-dir>/fixtures/client` as etcd does, and used until it is
//! removed; an in-memory store never writes it. An unusable certificate is renamed and replaced.
//! That happens to one from etcd, whose key is on a curve that ring lacks.

use std::path::{Path, PathBuf};

use rcgen::{
    CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P384_SHA384,
};
use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::PemObject;
use store_engine::logging;
use store_engine::wal::disk::make_directory;

use super::{Pair, TlsError, unusable};

const DAYS_PER_YEAR: i64 = 365;

/// A pair that no file holds.
pub(super) fn in_memory(years: u32, hosts: &[String]) -> Result<Pair, TlsError> {
    let path = Path::new("--auto-tls");
    let (certificate, key) = make(path, years, hosts)?;
    let key = PrivateKeyDer::from_pem_slice(key.serialize_pem().as_bytes())
        .map_err(|source| TlsError::Pem { path: path.to_owned(), source })?;
    Ok(Pair { chain: vec![certificate.der().clone()], key })
}

/// The certificate and key files of a folder, made if they are not there or cannot be used.
pub(super) fn in_folder(
    folder: &Path,
    years: u32,
    hosts: &[String],
) -> Result<(PathBuf, PathBuf), TlsError> {
    let files = (folder.join("cert.pem"), folder.join("key.pem"));
    if files.0.exists() && files.1.exists() {
        let found = Pair::read(&files.0, &files.1).and_then(|pair| {
            let provider = crate::tls::provider(&[]);
            pair.certified(&provider).map_err(|error| unusable(&files.0, error))
        });
        let Err(error) = found else { return Ok(files) };
        logging::warn!(%error, "the self-signed certificate is unusable; generating a new one");
        for file in [&files.0, &files.1] {
            std::fs::rename(file, file.with_extension("pem.old"))
                .map_err(|error| unusable(file, error))?;
        }
    }
    let (certificate, key) = make(folder, years, hosts)?;
    make_directory(folder).map_err(|error| unusable(folder, error))?;
    // The key last: both are there only when both are whole.
    write(&files.0, certificate.pem().as_bytes())?;
    write(&files.1, key.serialize_pem().as_bytes())?;
    logging::info!(path = %files.0.display(), "made a certificate");
    Ok(files)
}

fn write(path: &Path, bytes: &[u8]) -> Result<(), TlsError> {
    base::file::write_atomic(path, bytes, 0o600).map_err(|error| unusable(path, error))
}

fn make(
    path: &Path,
    years: u32,
    hosts: &[String],
) -> Result<(rcgen::Certificate, KeyPair), TlsError> {
    let fail = |error: rcgen::Error| unusable(path, error);
    let key = KeyPair::generate_for(&PKCS_ECDSA_P384_SHA384).map_err(fail)?;
    let mut params = CertificateParams::new(hosts.to_vec()).map_err(fail)?;
    // No common name: it would be somebody's user.
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::OrganizationName, "store");
    params.not_before = time::OffsetDateTime::now_utc();
    params.not_after = params.not_before + time::Duration::days(DAYS_PER_YEAR * i64::from(years));
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature, KeyUsagePurpose::KeyEncipherment];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    let certificate = params.self_signed(&key).map_err(fail)?;
    Ok((certificate, key))
}
