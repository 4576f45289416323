//! Pod certificates: generates a key, creates a PodCertificateRequest, and reads the signer's
//! decision.

use k8s_openapi::api::core::v1::PodCertificateProjection;
use rcgen::{CertificateParams, DistinguishedName, KeyPair};
use serde_json::json;
use tokio::sync::watch;

use super::ManagedPod;
use super::clock::now_ms;
use api::kinds::certificates::pod_request::{decision, status_time};
use api::kinds::{NODE, POD_CERTIFICATE_REQUEST as REQUEST, SERVICE_ACCOUNT};
use api::validate::error::text;
use api::x509::{self, CERTIFICATE};
use api::{Key, Object, bytes};
use controller_runtime::Error;
use pod_spec::references::{Credential, projections};

/// Pause after a request could not be made or read, and between two certificates.
const RETRY_MS: i64 = 10_000;

/// The certificates of one pod.
#[derive(Default)]
pub(super) struct Certificates {
    all: Vec<(Credential, State)>,
    /// Notifies of changes to requests, while one is open.
    request_changes: Option<watch::Receiver<i64>>,
}

/// Where the request for one certificate stands.
enum State {
    /// The next request is due at this time.
    Due(i64),
    Requested {
        request: Key,
        private_key: String,
    },
    Refused,
}

impl Certificates {
    /// Makes every issued certificate due. Once the clock is set back it may not be valid yet.
    pub(super) fn make_all_due(&mut self) {
        for (_, state) in &mut self.all {
            if let State::Due(at) = state {
                *at = 0;
            }
        }
    }

    /// Each certificate, or why there is none.
    pub(super) fn current(&self) -> Vec<Credential> {
        self.all.iter().map(|(credential, _)| credential.clone()).collect()
    }

    /// Waits until a signer may have decided; `None` if no request is open.
    pub(super) async fn changed(&mut self) -> Option<()> {
        self.request_changes.as_mut()?.changed().await.ok()
    }

    /// Requests the certificates that are missing or due, and returns when to call again. A
    /// certificate serves until the next one is issued.
    pub(super) async fn renew(&mut self, pod: &ManagedPod) -> Option<i64> {
        self.request_changes = None;
        let sources =
            projections(pod.spec()).filter_map(|projection| projection.pod_certificate.clone());
        for source in sources.skip(self.all.len()) {
            let pem = Err("credential bundle is not issued yet".into());
            self.all.push((Credential { source, pem }, State::Due(0)));
        }

        let mut due_times = Vec::new();
        for (credential, state) in &mut self.all {
            // Subscribe before reading the request, so that no decision is missed.
            let config = &pod.shared().config;
            let caches = &pod.shared().cluster.context.caches;
            let request_changes = caches.on_node(&REQUEST, &config.node_name).revisions();

            let due = match (Box::pin(advance(pod, credential, state)).await, &*state) {
                (Err(error), _) => {
                    if let Err(why) = &mut credential.pem {
                        *why = error.to_string();
                    }
                    Some(now_ms() + RETRY_MS)
                }
                (_, State::Due(at)) => Some(*at),
                (_, State::Requested { .. }) => {
                    self.request_changes.get_or_insert(request_changes);
                    None
                }
                (_, State::Refused) => None,
            };
            due_times.extend(due);
        }
        due_times.into_iter().min()
    }
}

/// Takes one certificate a step further: makes a request that is due, or reads an open one.
async fn advance(
    pod: &ManagedPod,
    credential: &mut Credential,
    state: &mut State,
) -> Result<(), Error> {
    let next = match &*state {
        State::Due(at) if *at <= now_ms() => {
            Some(request_certificate(pod, &credential.source).await?)
        }
        State::Requested { request, private_key } => {
            match pod.shared().backend().find(&REQUEST, request).await? {
                Some(request) => apply_decision(&request, private_key, credential),
                None => Some(State::Due(now_ms() + RETRY_MS)),
            }
        }
        State::Due(_) | State::Refused => None,
    };
    if let Some(next) = next {
        *state = next;
    }
    Ok(())
}

async fn request_certificate(
    pod: &ManagedPod,
    source: &PodCertificateProjection,
) -> Result<State, Error> {
    let (private_key, stub) = generate(&source.key_type).map_err(Error::Malformed)?;
    let backend = pod.shared().backend();
    let config = &pod.shared().config;
    let name = pod.object().text("/spec/serviceAccountName").unwrap_or_default().to_owned();
    let account = backend.get(&SERVICE_ACCOUNT, &Key { name, ..pod.key().clone() }).await?;
    let node = backend.get(&NODE, &Key::cluster(&config.node_name)).await?;

    let owner =
        json!({"apiVersion": "v1", "kind": "Pod", "name": pod.key().name, "uid": pod.uid()});
    let request = json!({
        "metadata": {"generateName": "req-", "namespace": pod.key().namespace, "ownerReferences": [owner]},
        "spec": {
            "signerName": source.signer_name, "stubPKCS10Request": stub,
            "podName": pod.key().name, "podUID": pod.uid(),
            "serviceAccountName": account.name(), "serviceAccountUID": account.uid(),
            "nodeName": node.name(), "nodeUID": node.uid(),
            "maxExpirationSeconds": source.max_expiration_seconds,
            "unverifiedUserAnnotations": source.user_annotations,
        },
    });
    let request =
        pod.shared().cluster.context.api("kubelet").create(&REQUEST, request).await?.key();
    Ok(State::Requested { request, private_key })
}

/// Applies the signer's decision, if there is one, and returns the next state.
fn apply_decision(
    request: &Object,
    private_key: &str,
    credential: &mut Credential,
) -> Option<State> {
    let decision = decision(request)?;
    let [verdict, reason, message] =
        ["type", "reason", "message"].map(|field| text(decision, field));
    if verdict != "Issued" {
        let verdict = verdict.to_lowercase();
        credential.pem = Err(format!(
            "PodCertificateRequest was permanently {verdict}: reason={reason:?} message={message:?}"
        ));
        return Some(State::Refused);
    }

    let blocks = x509::blocks(request.text("/status/certificateChain")?.as_bytes()).ok()?;
    let chain = blocks.iter().map(|block| x509::to_pem(CERTIFICATE, &block.contents));
    credential.pem = Ok((private_key.to_owned(), chain.collect()));
    Some(State::Due((status_time(request, "beginRefreshAt")? * 1000).max(now_ms() + RETRY_MS)))
}

/// A private key in PEM, and an empty request in base64 that proves its possession.
fn generate(key_type: &str) -> Result<(String, String), String> {
    let algorithm = match key_type {
        "ECDSAP256" => &rcgen::PKCS_ECDSA_P256_SHA256,
        "ECDSAP384" => &rcgen::PKCS_ECDSA_P384_SHA384,
        "ED25519" => return ed25519().and_then(prove).map_err(|error| error.to_string()),
        other => return Err(format!("keyType {other} is not supported by this node")),
    };
    KeyPair::generate_for(algorithm).and_then(prove).map_err(|error| error.to_string())
}

/// Generates an Ed25519 key in the first version of PKCS #8 (RFC 8410): OpenSSL does not read the
/// second, which ring makes.
fn ed25519() -> Result<KeyPair, rcgen::Error> {
    const HEADER: &[u8] = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";
    let seed = ring::rand::generate::<[u8; 32]>(&ring::rand::SystemRandom::new());
    KeyPair::try_from([HEADER, &seed.map_err(|_| rcgen::Error::RingUnspecified)?.expose()].concat())
}

/// The key in PEM, and an empty certificate request in base64 that is signed with it.
fn prove(key: KeyPair) -> Result<(String, String), rcgen::Error> {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    Ok((key.serialize_pem(), bytes::encode(params.serialize_request(&key)?.der())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_proves_the_possession_of_its_key() {
        for key_type in ["ECDSAP256", "ECDSAP384", "ED25519"] {
            let (key, stub) = generate(key_type).expect("supported");
            let request =
                x509::Request::from_der(&bytes::decode(&stub).expect("base64")).expect("signed");
            assert!(
                request
                    .public_key
                    .ends_with(KeyPair::from_pem(&key).expect("PEM").public_key_raw())
            );
        }
        assert!(generate("RSA3072").is_err_and(|why| why.contains("RSA3072")));
    }
}
