//! A member asks the hub for a certificate: first with a token, later with its last certificate.

use std::collections::BTreeMap;
use std::time::Duration;

use rcgen::{CertificateParams, DistinguishedName, DnType, KeyPair, PublicKeyData as _};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use tokio::time::{Instant, sleep};

use super::{MEMBERS, user};
use crate::connection::other;
use crate::names::Kind;
use crate::{Api, Error};
use api::{Key, bytes};

pub(super) const CSR: Kind =
    Kind::new("certificates.k8s.io/v1", "CertificateSigningRequest", "certificatesigningrequests");
pub(super) const SIGNER: &str = "kubernetes.io/kube-apiserver-client";
/// On a request: the name of the member.
pub(super) const MEMBER_LABEL: &str = "federation.orchestrator.local/member";
/// On a request: the labels of a new member, as a JSON object.
pub(super) const LABELS_ANNOTATION: &str = "federation.orchestrator.local/labels";

const ROOT_CA: &str = "/api/v1/namespaces/kube-public/configmaps/kube-root-ca.crt";
const TIMEOUT: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(100);

/// A private key, in PEM.
pub(crate) fn new_key() -> Result<String, Error> {
    Ok(KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(other)?.serialize_pem())
}

/// Half the SHA-256 of a public key in DER.
pub(super) fn key_hash(public_key: &[u8]) -> String {
    hex::encode(&Sha256::digest(public_key)[..16])
}

/// The certificate of the hub's CA, in PEM.
pub(crate) async fn ca(hub: &Api) -> Result<String, Error> {
    let map = hub.get(ROOT_CA).await?;
    let pem = map.as_ref().and_then(|map| map.text("/data/ca.crt"));
    pem.map(str::to_owned).ok_or_else(|| other("the hub has not published its CA certificate yet"))
}

/// The id of the federation, if the hub has rotated its CA; else empty.
pub(super) async fn cluster_set(hub: &Api) -> Result<String, Error> {
    let map = hub.get(ROOT_CA).await?;
    let pin = map.as_ref().and_then(|map| map.annotation(join::rotation::FIRST_PIN));
    Ok(pin.unwrap_or_default().chars().take(16).collect())
}

/// Waits for a certificate for `key`, in PEM.
pub(crate) async fn obtain(
    hub: &Api,
    name: &str,
    key: &str,
    labels: &BTreeMap<String, String>,
) -> Result<String, Error> {
    let key = KeyPair::from_pem(key).map_err(other)?;
    let request = request(name, MEMBERS, &key, labels).map_err(other)?;
    let path = CSR.path(&hub.create(&CSR.list_path(None), &request).await?.key());
    let deadline = Instant::now() + TIMEOUT;
    while Instant::now() < deadline {
        sleep(POLL).await;
        let Some(request) = hub.get(&path).await? else { break };
        if let Some(refusal) = request.condition("Denied").or_else(|| request.condition("Failed")) {
            return Err(other(refusal["message"].as_str().unwrap_or("the hub has refused")));
        }
        if let Some(Ok(pem)) = request.text("/status/certificate").map(bytes::decode) {
            return String::from_utf8(pem).map_err(other);
        }
    }
    Err(other("the hub has issued no certificate; its log may say why"))
}

pub(super) fn request(
    name: &str,
    group: &str,
    key: &KeyPair,
    labels: &BTreeMap<String, String>,
) -> Result<Value, rcgen::Error> {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::OrganizationName, group);
    let user = user(name, &key_hash(&key.subject_public_key_info()));
    params.distinguished_name.push(DnType::CommonName, user);
    let fields = json!({
        "metadata": {
            "labels": {MEMBER_LABEL: name},
            "annotations": {LABELS_ANNOTATION: json!(labels).to_string()},
        },
        "spec": {
            "request": bytes::encode(params.serialize_request(key)?.pem()?.as_bytes()),
            "signerName": SIGNER,
            "usages": ["digital signature", "client auth"],
        },
    });
    // Members may read a request whose name they know.
    Ok(CSR.object(&Key::cluster(format!("member-{name}-{:016x}", rand::random::<u64>())), fields))
}
