//! `orchestrator::pki` as it was released.

pub use ::base::file::write_atomic;
pub use ::pki::{
    Error, Identity, Names, Pki, Role, SHARED_FILES, Signer, Stale, node_name, signer,
    store_client_files, to_sec1, token_keys,
};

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
    pub use ::pki::unverified::client;
}
