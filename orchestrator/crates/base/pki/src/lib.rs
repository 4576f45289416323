//! The cluster's certificates: made on the first start, kept in the data directory, renewed in time.
//!
//! Three CAs: one for the Kubernetes API and the nodes, one for the front proxy, and one
//! for the store, so that a kubectl certificate never opens the store. They sign one certificate
//! for each [`Role`]. `issue` is pure: it defines each role's certificate and checks an existing
//! one against that. This file reads and writes the files: keys are readable by their owner only,
//! each file is replaced atomically, and a lock keeps two starting processes from each making a
//! CA. The certificates of joined nodes, and a fourth CA, are in [`machine`].
//!
//! A leaf is made again when it is about to expire, when it misses a name or address the host now has,
//! or when its CA changed. A CA keeps its key until a [`rotation`]: a lost or damaged one is an
//! error, since every kubeconfig and every node trusts it.
//!
//! The keys of service-account tokens are kept with the certificates. [`jwt`] signs and verifies
//! tokens.

mod issue;
mod signer;
pub mod machine;
pub mod pinned;
pub mod rotation;
mod sec1;
pub mod jwt;
mod token_key;
pub mod webhook;

use std::fs;
use std::io;
use std::net::IpAddr;
use std::ops::Range;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use nix::fcntl::{Flock, FlockArg};
use time::OffsetDateTime;

use issue::{Ca, CertInfo};
pub use issue::{Stale, ephemeral_client};
pub use sec1::to_sec1;
pub use signer::Signer;

use crate::jwt::SigningKeys;

/// The identity that a certificate is issued to, named after Kubernetes' components.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// The API server towards its clients.
    Apiserver,
    /// The API server towards kubelets: the only client a kubelet admits.
    ApiserverKubeletClient,
    /// The person who ran `up`.
    Admin,
    /// The scheduler.
    Scheduler,
    /// The controllers.
    ControllerManager,
    /// The kubelet of this node towards the API server.
    Kubelet,
    /// The serving certificate of this node's kubelet.
    KubeletServer,
    /// The Service proxy.
    Proxy,
    /// The embedded store towards its clients.
    StoreServer,
    /// Clients of the store: `etcdctl` and components that run alone.
    StoreClient,
    /// The API server towards extension API servers.
    FrontProxyClient,
}

impl Role {
    /// Every role, in the order their files are made.
    pub const ALL: [Self; 11] = [
        Self::Apiserver,
        Self::ApiserverKubeletClient,
        Self::Admin,
        Self::Scheduler,
        Self::ControllerManager,
        Self::Kubelet,
        Self::KubeletServer,
        Self::Proxy,
        Self::StoreServer,
        Self::StoreClient,
        Self::FrontProxyClient,
    ];

    /// File name without extension, inside the pki directory.
    fn file(self) -> &'static str {
        match self {
            Self::Apiserver => "apiserver",
            Self::ApiserverKubeletClient => "apiserver-kubelet-client",
            Self::Admin => "admin",
            Self::Scheduler => "scheduler",
            Self::ControllerManager => "controller-manager",
            Self::Kubelet => "kubelet",
            Self::KubeletServer => "kubelet-server",
            Self::Proxy => "proxy",
            Self::StoreServer => "store-server",
            Self::StoreClient => "store-client",
            Self::FrontProxyClient => "front-proxy-client",
        }
    }
}

/// The names and addresses that certificates must cover: the host's current ones and the cluster's.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Names {
    /// Name of this machine's node.
    pub node: String,
    /// Name of this machine.
    pub host: String,
    /// Addresses of this machine, loopback aside.
    pub addresses: Vec<IpAddr>,
    /// First address of the Service range: where pods find the API.
    pub api_service: IpAddr,
}

/// A certificate with its key, as text and as files.
#[derive(Clone)]
pub struct Identity {
    pub cert_pem: String,
    pub key_pem: String,
    pub cert_path: PathBuf,
    pub key_path: PathBuf,
}

impl std::fmt::Debug for Identity {
    /// Without the key: it must not reach a log.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Identity").field("cert_path", &self.cert_path).finish_non_exhaustive()
    }
}

/// Why the certificates cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot use {}", .path.display())]
    File {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error(
        "{} is damaged ({reason}); restore it from a backup, or remove the whole directory to start a new CA",
        .path.display()
    )]
    Authority { path: PathBuf, reason: String },
    #[error("cannot make the certificate {name}: {reason}")]
    Issue { name: &'static str, reason: String },
    #[error("{} is missing; a master makes it when it starts", .0.display())]
    Missing(PathBuf),
    #[error("{} must hold P-256 keys in PKCS #8; without the file a new key is made", .0.display())]
    TokenKeys(PathBuf),
}

/// The opened certificates of one cluster.
#[derive(Debug, Clone)]
pub struct Pki {
    dir: PathBuf,
    /// The certificates that [`Pki::open`] issued or renewed, for the progress line.
    pub renewed: Vec<(Role, Stale)>,
    /// PEM text of the CA of the Kubernetes API.
    pub ca_pem: String,
    /// The same for kubeconfigs and pods: see [`rotation::server_ca`].
    pub server_ca_pem: String,
    /// What rotations have added.
    pub rotated: rotation::Rotated,
    /// PEM text of the store's CA.
    pub store_ca_pem: String,
    /// PEM text of the CA that extension API servers trust to assert users' identities.
    pub front_proxy_ca_pem: String,
    /// The admin's bearer token.
    pub admin_token: String,
    /// The keys that sign service-account tokens.
    pub token_keys: SigningKeys,
}

/// The user of the administrator's certificate and token.
pub const ADMIN: &str = "kubernetes-admin";
const CLUSTER_CA: &str = "ca";
const STORE_CA: &str = "store-ca";
const FRONT_PROXY_CA: &str = "front-proxy-ca";
const TOKEN_FILE: &str = "admin-token";
const TOKEN_KEYS_FILE: &str = "sa.key";
/// The files that all masters have alike, and from which [`Pki::open`] makes the others.
pub const SHARED_FILES: [&str; 8] = [
    "ca.key",
    "ca.crt",
    "store-ca.key",
    "store-ca.crt",
    "front-proxy-ca.key",
    "front-proxy-ca.crt",
    TOKEN_KEYS_FILE,
    TOKEN_FILE,
];

impl Pki {
    /// Opens the directory, making or renewing what is missing or stale. `api_sans` are further
    /// names and addresses for the API server's certificate.
    pub fn open(
        dir: &Path,
        names: &Names,
        api_sans: &[String],
        now: OffsetDateTime,
    ) -> Result<Self, Error> {
        make_private_dir(dir)?;
        let _lock = lock(dir)?;
        rotation::replay(dir)?;
        let rotated =
            rotation::Rotated::open(dir, &issue::spec(Role::Apiserver, names, api_sans), now)?;
        let cluster = open_ca(dir, CLUSTER_CA, now)?;
        let store = open_ca(dir, STORE_CA, now)?;
        let front_proxy = open_ca(dir, FRONT_PROXY_CA, now)?;
        let mut renewed = Vec::new();
        for role in Role::ALL {
            let ca = match issue::domain(role) {
                issue::Domain::Cluster => &cluster,
                issue::Domain::Store => &store,
                issue::Domain::FrontProxy => &front_proxy,
            };
            let (cert_path, key_path) = pair(dir, role.file());
            let on_disk = (read_optional(&cert_path)?, read_optional(&key_path)?);
            let mut spec = issue::spec(role, names, api_sans);
            if role == Role::Admin {
                spec.unit = rotated.admin_ids.first().filter(|id| *id != rotation::NO_ID).cloned();
            }
            let Some(stale) = issue::stale(&on_disk, &spec, ca, now) else { continue };
            // The node's name is bound to the kubelet's key, and its tunnels stay open with it.
            let kept = on_disk.1.filter(|_| (role, stale) == (Role::Kubelet, Stale::Authority));
            let (cert, key) = issue::leaf(&spec, ca, kept.as_deref(), now)
                .map_err(|error| Error::Issue { name: role.file(), reason: error.to_string() })?;
            // Key first: a certificate is only ever beside a key at least as new, and a pair that
            // does not match is seen as stale at the next start.
            replace(&key_path, key.as_bytes(), 0o600)?;
            replace(&cert_path, cert.as_bytes(), 0o600)?;
            renewed.push((role, stale));
        }
        Ok(Self {
            dir: dir.to_owned(),
            renewed,
            ca_pem: cluster.cert_pem,
            server_ca_pem: rotation::server_ca(dir)?,
            rotated,
            store_ca_pem: store.cert_pem,
            front_proxy_ca_pem: front_proxy.cert_pem,
            token_keys: open_token_keys(dir)?,
            admin_token: open_token(&dir.join(TOKEN_FILE))?,
        })
    }

    /// The certificate and key of a role.
    pub fn identity(&self, role: Role) -> Result<Identity, Error> {
        let (cert_path, key_path) = pair(&self.dir, role.file());
        Ok(Identity {
            cert_pem: read_required(&cert_path)?,
            key_pem: read_required(&key_path)?,
            cert_path,
            key_path,
        })
    }

    /// The time in which no certificate needs renewal. Outside it, open the directory again.
    pub fn good_for(&self) -> Result<Range<OffsetDateTime>, Error> {
        let mut all = OffsetDateTime::UNIX_EPOCH..time::Date::MAX.midnight().assume_utc();
        for role in Role::ALL {
            if let Some(info) = CertInfo::read(&self.identity(role)?.cert_pem) {
                let one = info.good_for();
                all = all.start.max(one.start)..all.end.min(one.end);
            }
        }
        Ok(all)
    }

    /// The cluster's CA, for signing certificate requests.
    pub fn signer(&self) -> Option<Signer> {
        signer(&self.dir)
    }

    /// The directory.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Files a client of the store needs: CA, certificate, key.
    pub fn store_client_files(&self) -> [PathBuf; 3] {
        client_files(&self.dir)
    }
}

/// [`Pki::store_client_files`] without opening the directory; an error if a file is missing.
pub fn store_client_files(dir: &Path) -> Result<[PathBuf; 3], Error> {
    let files = client_files(dir);
    match files.iter().find(|path| !path.exists()) {
        Some(missing) => Err(Error::Missing(missing.clone())),
        None => Ok(files),
    }
}

/// The administrator's certificate and key, unless they are being replaced just now.
pub fn admin(dir: &Path) -> Option<(String, String)> {
    let (certificate, key) = pair(dir, Role::Admin.file());
    let certificate = read_required(&certificate).ok()?;
    let key = machine::MachineKey::read(&key).ok()?;
    (machine::Fingerprint::of_pem(&certificate)? == key.fingerprint())
        .then(|| (certificate, key.pem()))
}

/// The node that the directory's certificates were made for.
pub fn node_name(dir: &Path) -> Option<String> {
    let info = CertInfo::read(&read_required(&pair(dir, Role::Kubelet.file()).0).ok()?)?;
    info.common_name.strip_prefix("system:node:").map(str::to_owned)
}

fn client_files(dir: &Path) -> [PathBuf; 3] {
    let (cert, key) = pair(dir, Role::StoreClient.file());
    [pair(dir, STORE_CA).0, cert, key]
}

fn pair(dir: &Path, name: &str) -> (PathBuf, PathBuf) {
    (dir.join(format!("{name}.crt")), dir.join(format!("{name}.key")))
}

/// Reads a CA, or makes it when neither of its files exists.
fn open_ca(dir: &Path, name: &'static str, now: OffsetDateTime) -> Result<Ca, Error> {
    let (cert_path, key_path) = pair(dir, name);
    match (read_optional(&cert_path)?, read_optional(&key_path)?) {
        (Some(cert), Some(key)) => {
            let mut ca = Ca::parse(name, cert, &key).map_err(|reason| {
                let is_key = rcgen::KeyPair::from_pem(&key).is_err();
                Error::Authority { path: if is_key { key_path } else { cert_path.clone() }, reason }
            })?;
            let renewed = ca.renew(now);
            if renewed.map_err(|error| Error::Issue { name, reason: error.to_string() })? {
                replace(&cert_path, ca.cert_pem.as_bytes(), 0o644)?;
            }
            Ok(ca)
        }
        // A crash between the two writes leaves a key that has signed nothing.
        (None, _) => {
            let (ca, key) = Ca::generate(name, now)
                .map_err(|error| Error::Issue { name, reason: error.to_string() })?;
            replace(&key_path, key.as_bytes(), 0o600)?;
            replace(&cert_path, ca.cert_pem.as_bytes(), 0o644)?;
            Ok(ca)
        }
        (Some(_), None) => Err(Error::Authority {
            path: key_path,
            reason: "the certificate is there, its key is not".into(),
        }),
    }
}

/// The cluster's CA, if a directory holds it with its key.
pub fn signer(dir: &Path) -> Option<Signer> {
    let (certificate, key) = pair(dir, CLUSTER_CA);
    Signer::from_pem(&read_required(&certificate).ok()?, &read_required(&key).ok()?)
}

/// The keys of service-account tokens, for a component that needs no certificate.
pub fn token_keys(dir: &Path) -> Result<SigningKeys, Error> {
    let _lock = (!dir.join(TOKEN_KEYS_FILE).exists()).then(|| lock(dir)).transpose()?;
    open_token_keys(dir)
}

fn open_token_keys(dir: &Path) -> Result<SigningKeys, Error> {
    let path = dir.join(TOKEN_KEYS_FILE);
    if read_optional(&path)?.is_none() {
        let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
            .map_err(|error| Error::Issue { name: TOKEN_KEYS_FILE, reason: error.to_string() })?;
        replace(&path, key.serialize_pem().as_bytes(), 0o600)?;
    }
    SigningKeys::from_pem(&read_required(&path)?).ok_or(Error::TokenKeys(path))
}

fn open_token(path: &Path) -> Result<String, Error> {
    if let Some(text) = read_optional(path)? {
        let token = text.trim();
        // The beginning of one of ours would be a token that is easy to guess.
        let is_cut = text.len() < 64 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        if !token.is_empty() && !is_cut {
            return Ok(token.to_owned());
        }
    }
    let token = hex::encode(rand::random::<[u8; 32]>());
    replace(path, format!("{token}\n").as_bytes(), 0o600)?;
    Ok(token)
}

fn lock(dir: &Path) -> Result<Flock<fs::File>, Error> {
    let path = dir.join("lock");
    let open =
        fs::OpenOptions::new().write(true).create(true).truncate(false).mode(0o600).open(&path);
    let file = open.map_err(|source| Error::File { path: path.clone(), source })?;
    Flock::lock(file, FlockArg::LockExclusive)
        .map_err(|(_, errno)| Error::File { path, source: errno.into() })
}

fn make_private_dir(dir: &Path) -> Result<(), Error> {
    let made = base::file::create_dir_synced(dir, 0o700);
    made.map_err(|source| Error::File { path: dir.to_owned(), source })
}

fn read_optional(path: &Path) -> Result<Option<String>, Error> {
    match fs::read_to_string(path) {
        Ok(text) => Ok(Some(text)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(source) => Err(Error::File { path: path.to_owned(), source }),
    }
}

fn read_required(path: &Path) -> Result<String, Error> {
    read_optional(path)?.ok_or_else(|| Error::Missing(path.to_owned()))
}

/// Replaces a file as a whole: readers see the old text or the new one, also after a power cut.
fn replace(path: &Path, text: &[u8], mode: u32) -> Result<(), Error> {
    base::file::write_atomic(path, text, mode)
        .map_err(|source| Error::File { path: path.to_owned(), source })
}

#[cfg(test)]
mod tests;
