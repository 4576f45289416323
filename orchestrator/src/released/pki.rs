//! `orchestrator::pki` as it was released.

use std::ops::Range;
use std::path::{Path, PathBuf};

use time::OffsetDateTime;

pub use ::base::file::write_atomic;
pub use ::pki::{
    Error, Identity, Names, Role, SHARED_FILES, Signer, Stale, node_name, signer,
    store_client_files, to_sec1, token_keys,
};

/// See [`::pki::Pki`].
#[derive(Debug, Clone)]
pub struct Pki {
    pub renewed: Vec<(Role, Stale)>,
    pub ca_pem: String,
    pub store_ca_pem: String,
    pub front_proxy_ca_pem: String,
    pub admin_token: String,
    pub token_keys: jwt::SigningKeys,
    inner: ::pki::Pki,
}

impl Pki {
    pub fn open(dir: &Path, names: &Names, now: OffsetDateTime) -> Result<Self, Error> {
        Self::open_with(dir, names, &[], now)
    }

    pub fn open_with(
        dir: &Path,
        names: &Names,
        api_sans: &[String],
        now: OffsetDateTime,
    ) -> Result<Self, Error> {
        let inner = ::pki::Pki::open(dir, names, api_sans, now)?;
        Ok(Self {
            renewed: inner.renewed.clone(),
            ca_pem: inner.ca_pem.clone(),
            store_ca_pem: inner.store_ca_pem.clone(),
            front_proxy_ca_pem: inner.front_proxy_ca_pem.clone(),
            admin_token: inner.admin_token.clone(),
            token_keys: inner.token_keys.clone(),
            inner,
        })
    }

    pub fn identity(&self, role: Role) -> Result<Identity, Error> {
        self.inner.identity(role)
    }

    pub fn good_for(&self) -> Result<Range<OffsetDateTime>, Error> {
        self.inner.good_for()
    }

    pub fn signer(&self) -> Option<Signer> {
        self.inner.signer()
    }

    pub fn dir(&self) -> &Path {
        self.inner.dir()
    }

    pub fn store_client_files(&self) -> [PathBuf; 3] {
        self.inner.store_client_files()
    }
}

pub mod bundle {
    pub use ::base::tls::bundle::client;
}

pub mod jwt {
    pub use ::pki::jwt::{ALGORITHM, Jwt, SigningKeys, texts};
}

pub mod machine {
    pub use ::pki::machine::{
        Fingerprint, JOINED_UID_PREFIX, MachineKey, NodeCertificates, NodeIssuer, PublicKey,
    };
}

pub mod pinned {
    pub use ::pki::pinned::client;
}

pub mod unverified {
    pub use ::base::tls::unverified::client;
}
