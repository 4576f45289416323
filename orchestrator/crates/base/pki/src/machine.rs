//! The key of one machine, and the certificates that masters issue for the key of a joined node.
//!
//! A node's client certificate comes from the cluster's CA. Its serving certificate comes
//! from the kubelets' CA, which no client of the API trusts, so that a node cannot pose as
//! a master under any name or address. That CA's key is derived from the cluster's: it is the
//! same on every master, also in an old data directory or a restored one, and needs no backup.
//!
//! Pods know only the cluster's CA. For them a node may get a second serving certificate, with just
//! the name and address that the master has checked.

use std::fmt;
use std::net::IpAddr;
use std::ops::Range;
use std::path::Path;

use rcgen::{
    CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, Issuer, KeyPair,
    KeyUsagePurpose, PublicKeyData, SanType, SignatureAlgorithm,
};
use ring::hmac;
use rustls::pki_types::PrivatePkcs8KeyDer;
use sha2::{Digest as _, Sha256};
use time::{Duration, OffsetDateTime};

use super::issue::{CLOCK_SLACK, Ca, CertInfo, ca_params};
use super::{CLUSTER_CA, Error, pair, read_optional, read_required, replace};
use object_model::user::{NODE_PREFIX, NODES};
use object_model::x509;

/// Begins the uid of a joined node's user; the fingerprint of its key follows.
pub const JOINED_UID_PREFIX: &str = "joined:";
/// The attribute of a subject that holds the user's uid, as Kubernetes defines it.
const UID: &[u64] = &[1, 3, 6, 1, 4, 1, 57683, 2];
const KUBELET_CA: &str = "kubelet-ca";
/// The domain of [`Fingerprint::server_name`].
const KEY_DOMAIN: &str = ".kubelet.invalid";
/// An Ed25519 key in PKCS #8 is these bytes and its seed (RFC 8410, section 7).
const ED25519_PKCS8: &[u8] = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";

/// The SHA-256 of a public key in DER, in hex: what kubeadm pins.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct Fingerprint(String);

impl Fingerprint {
    fn of(key_info: &[u8]) -> Self {
        Self(hex::encode(Sha256::digest(key_info)))
    }

    /// The fingerprint of the key in a certificate in DER.
    pub fn of_certificate(der: &[u8]) -> Option<Self> {
        Some(Self::of(x509::certificate(der)?.public_key().raw))
    }

    /// The fingerprint of the key in the first certificate of a PEM text.
    pub fn of_pem(certificate: &str) -> Option<Self> {
        Some(Self::of(&CertInfo::read(certificate)?.public_key))
    }

    /// A name that only the serving certificate for this key has. Unlike a node's name it is always
    /// a valid DNS name, and an earlier node of the same name does not have it.
    pub fn server_name(&self) -> String {
        format!("{}.{}{KEY_DOMAIN}", &self.0[..32], &self.0[32..])
    }
}

impl TryFrom<String> for Fingerprint {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        let is_hex = text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
        (is_hex && text.len() == 64).then_some(Self(text)).ok_or("64 hex digits are needed")
    }
}

impl From<Fingerprint> for String {
    fn from(fingerprint: Fingerprint) -> Self {
        fingerprint.0
    }
}

impl fmt::Display for Fingerprint {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        to.write_str(&self.0)
    }
}

/// The private key by which the masters know a machine.
pub struct MachineKey(KeyPair);

impl MachineKey {
    /// Reads the key, or makes it if the file is missing.
    pub fn open(path: &Path) -> Result<Self, Error> {
        if read_optional(path)?.is_none() {
            let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
                .map_err(|error| cannot_issue(&error))?;
            super::make_private_dir(path.parent().unwrap_or(path))?;
            replace(path, key.serialize_pem().as_bytes(), 0o600)?;
        }
        Self::read(path)
    }

    /// Reads the key.
    pub fn read(path: &Path) -> Result<Self, Error> {
        let key = KeyPair::from_pem(&read_required(path)?).map_err(|_| Error::File {
            path: path.to_owned(),
            source: std::io::Error::other("it holds no private key in PKCS #8"),
        })?;
        Ok(Self(key))
    }

    /// The key in PEM.
    pub fn pem(&self) -> String {
        self.0.serialize_pem()
    }

    /// The fingerprint of its public key.
    pub fn fingerprint(&self) -> Fingerprint {
        Fingerprint::of(&self.0.subject_public_key_info())
    }

    /// A self-signed certificate in PEM, by which a TLS client shows that it holds the key.
    pub fn self_signed(&self) -> Result<String, Error> {
        let certificate = CertificateParams::default().self_signed(&self.0);
        Ok(certificate.map_err(|error| cannot_issue(&error))?.pem())
    }
}

/// The public half of a [`MachineKey`]: a point of P-256.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PublicKey(Vec<u8>);

impl PublicKey {
    /// The key in a certificate in DER; `None` if it is of another algorithm.
    pub fn of_certificate(der: &[u8]) -> Option<Self> {
        let certificate = x509::certificate(der)?;
        let info = certificate.public_key();
        let key = Self(info.subject_public_key.data.to_vec());
        (key.subject_public_key_info() == info.raw).then_some(key)
    }

    /// Its fingerprint.
    pub fn fingerprint(&self) -> Fingerprint {
        Fingerprint::of(&self.subject_public_key_info())
    }
}

impl PublicKeyData for PublicKey {
    fn der_bytes(&self) -> &[u8] {
        &self.0
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &rcgen::PKCS_ECDSA_P256_SHA256
    }
}

/// The certificates of a joined node, in PEM.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct NodeCertificates {
    /// The cluster's CA.
    pub ca: String,
    /// For the API.
    pub client: String,
    /// For the kubelet's server. One from the cluster's CA may follow that from the kubelets' CA.
    pub serving: String,
}

impl NodeCertificates {
    /// The node's name.
    pub fn node_name(&self) -> Option<String> {
        CertInfo::read(&self.client)?.common_name.strip_prefix(NODE_PREFIX).map(str::to_owned)
    }

    /// The time in which they need no renewal; empty if one is damaged. It ends after 70 to 90 % of
    /// their life, as for upstream's kubelet, so that nodes that joined together renew apart.
    pub fn good_for(&self) -> Range<OffsetDateTime> {
        let [Some(client), Some(serving)] =
            [&self.client, &self.serving].map(|pem| CertInfo::read(pem))
        else {
            return OffsetDateTime::UNIX_EPOCH..OffsetDateTime::UNIX_EPOCH;
        };
        let percent = 70 + client.public_key.last().map_or(0, |byte| byte % 21);
        let renew_at = |info: &CertInfo| {
            let issued = info.not_before + CLOCK_SLACK;
            issued + (info.not_after - issued) * percent / 100_u8
        };
        client.not_before.max(serving.not_before)..renew_at(&client).min(renew_at(&serving))
    }

    /// Whether the serving certificate names all these addresses.
    pub fn covers(&self, addresses: &[IpAddr]) -> bool {
        CertInfo::read(&self.serving)
            .is_some_and(|info| addresses.iter().all(|address| info.addresses.contains(address)))
    }
}

/// Issues the certificates of joined nodes.
pub struct NodeIssuer {
    ca_pem: String,
    kubelet_ca_pem: String,
    cluster: Issuer<'static, KeyPair>,
    kubelets: Issuer<'static, KeyPair>,
}

impl NodeIssuer {
    /// Reads the CA of a directory that [`Pki::open`](super::Pki::open) has prepared.
    pub fn open(dir: &Path) -> Result<Self, Error> {
        let (path, key_path) = pair(dir, CLUSTER_CA);
        let certificate = read_required(&path)?;
        let key = read_required(&key_path)?;
        let cluster = Ca::parse(CLUSTER_CA, certificate, &key)
            .map_err(|reason| Error::Authority { path, reason })?;
        let (mut kubelet_ca_pem, kubelets) =
            kubelet_ca(&cluster.key).map_err(|error| cannot_issue(&error))?;
        // During a rotation there are several.
        for other in crate::rotation::blocks(&key).skip(1) {
            let other = KeyPair::from_pem(&other).and_then(|key| kubelet_ca(&key));
            kubelet_ca_pem += &other.map_err(|error| cannot_issue(&error))?.0;
        }
        Ok(Self {
            ca_pem: cluster.cert_pem,
            kubelet_ca_pem,
            cluster: Issuer::new(cluster.params, cluster.key),
            kubelets,
        })
    }

    /// The kubelets' CA, in PEM.
    pub fn kubelet_ca_pem(&self) -> &str {
        &self.kubelet_ca_pem
    }

    /// Writes the kubelets' CA as `kubelet-ca.crt`, for programs that scrape kubelets.
    pub fn publish(&self, dir: &Path) -> Result<(), Error> {
        let path = pair(dir, KUBELET_CA).0;
        if read_optional(&path)?.as_ref() == Some(&self.kubelet_ca_pem) {
            return Ok(());
        }
        replace(&path, self.kubelet_ca_pem.as_bytes(), 0o644)
    }

    /// Both certificates for the key of node `name`, valid for `life` from `now`.
    pub fn issue(
        &self,
        name: &str,
        key: &PublicKey,
        addresses: &[IpAddr],
        (now, life): (OffsetDateTime, Duration),
    ) -> Result<NodeCertificates, Error> {
        let fingerprint = key.fingerprint();
        let params = |purpose| node_params(name, purpose, now, life);
        let mut client = params(ExtendedKeyUsagePurpose::ClientAuth);
        let uid = format!("{JOINED_UID_PREFIX}{fingerprint}");
        client.distinguished_name.push(DnType::from_oid(UID), uid);

        let mut serving = params(ExtendedKeyUsagePurpose::ServerAuth);
        let own_name = (!name.ends_with(KEY_DOMAIN)).then(|| name.to_owned());
        for name in own_name.into_iter().chain([fingerprint.server_name()]) {
            let name = name.try_into().map_err(|error| cannot_issue(&error))?;
            serving.subject_alt_names.push(SanType::DnsName(name));
        }
        serving.subject_alt_names.extend(addresses.iter().copied().map(SanType::IpAddress));
        let sign = |params: CertificateParams, issuer| match params.signed_by(key, issuer) {
            Ok(certificate) => Ok(certificate.pem()),
            Err(error) => Err(cannot_issue(&error)),
        };
        Ok(NodeCertificates {
            ca: self.ca_pem.clone(),
            client: sign(client, &self.cluster)?,
            serving: sign(serving, &self.kubelets)?,
        })
    }

    /// A serving certificate of node `name` from the cluster's CA, in PEM. Clients of the API trust
    /// it, so the caller must have checked that no name or address in `hosts` is the API server's.
    #[doc(hidden)]
    pub fn issue_for_pods(
        &self,
        name: &str,
        key: &PublicKey,
        hosts: &[String],
        now: OffsetDateTime,
        life: Duration,
    ) -> Result<String, Error> {
        let issue = || -> Result<String, rcgen::Error> {
            let mut params = node_params(name, ExtendedKeyUsagePurpose::ServerAuth, now, life);
            params.subject_alt_names = CertificateParams::new(hosts)?.subject_alt_names;
            Ok(params.signed_by(key, &self.cluster)?.pem())
        };
        issue().map_err(|error| cannot_issue(&error))
    }
}

/// The names and addresses in the API server's certificate of a directory.
pub fn api_server_hosts(dir: &Path) -> Result<Vec<String>, Error> {
    let path = pair(dir, super::Role::Apiserver.file()).0;
    let Some(info) = CertInfo::read(&read_required(&path)?) else {
        return Err(Error::File { path, source: std::io::Error::other("it is no certificate") });
    };
    Ok(info.addresses.iter().map(IpAddr::to_string).chain(info.dns).collect())
}

/// What all certificates of node `name` have in common.
fn node_params(
    name: &str,
    purpose: ExtendedKeyUsagePurpose,
    now: OffsetDateTime,
    life: Duration,
) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::OrganizationName, NODES);
    params.distinguished_name.push(DnType::CommonName, format!("{NODE_PREFIX}{name}"));
    // rcgen would derive it from the key, which a renewal keeps.
    params.serial_number = Some(rand::random::<u64>().into());
    params.not_before = (now - CLOCK_SLACK).max(OffsetDateTime::UNIX_EPOCH);
    params.not_after = now + life;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![purpose];
    params.use_authority_key_identifier_extension = true;
    params
}

/// The certificate and the signer of the kubelets' CA. Ed25519 takes any seed for a key and
/// signs without chance, so the certificate too is the same each time. It does not expire.
fn kubelet_ca(cluster: &KeyPair) -> Result<(String, Issuer<'static, KeyPair>), rcgen::Error> {
    let secret = hmac::Key::new(hmac::HMAC_SHA256, cluster.serialized_der());
    let seed = hmac::sign(&secret, KUBELET_CA.as_bytes());
    let pkcs8 = PrivatePkcs8KeyDer::from([ED25519_PKCS8, seed.as_ref()].concat());
    let key = KeyPair::from_pkcs8_der_and_sign_algo(&pkcs8, &rcgen::PKCS_ED25519)?;
    let mut params = ca_params(KUBELET_CA);
    params.not_before = OffsetDateTime::UNIX_EPOCH;
    params.not_after = rcgen::date_time_ymd(4096, 1, 1);
    Ok((params.self_signed(&key)?.pem(), Issuer::new(params, key)))
}

fn cannot_issue(error: &rcgen::Error) -> Error {
    Error::Issue { name: "of a machine", reason: error.to_string() }
}
