//! The Secrets that this controller reads and writes: certificates, ledgers and the account.
//!
//! A certificate's Secret is ours while its annotation has the digest of its certificate. So one
//! that a user overwrites becomes the user's, and one that is restored from a backup stays ours.

use api::kinds::SECRET;
use api::lifecycle::Subresource;
use api::{Key, Object, Status, bytes};
use controller_runtime::view::Meta;
use controller_runtime::{Api, Error};
use serde_json::{Value, json};

use crate::acme::certificate::Certificate;
use crate::acme::digest;
use crate::acme::ledger::Ledger;

pub(crate) const SYSTEM: &str = "kube-system";
/// On a ledger: the challenges of its pending order. Every master caches the metadata of Secrets.
pub(crate) const CHALLENGES: &str = "orchestrator.local/acme-challenges";
const LEDGER_PREFIX: &str = "acme-orders-";
const LEDGER_FILE: &str = "ledger.json";
const DIGEST: &str = "orchestrator.local/acme-digest";
const DIRECTORY: &str = "orchestrator.local/acme-directory";

pub(crate) fn ledger_key(namespace: &str) -> Key {
    Key::namespaced(SYSTEM, format!("{LEDGER_PREFIX}{namespace}"))
}

/// The namespace that a Secret is the ledger of.
pub(crate) fn ledger_of(secret: &Key) -> Option<&str> {
    if secret.namespace.as_deref() != Some(SYSTEM) {
        return None;
    }
    secret.name.strip_prefix(LEDGER_PREFIX)
}

pub(crate) async fn read_ledger(api: &Api, namespace: &str) -> Result<Option<Ledger>, Error> {
    let key = ledger_key(namespace);
    let Some(secret) = api.get(&SECRET, &key).await? else { return Ok(None) };
    // The parser's error may quote a private key.
    let damaged =
        |_| Error::Malformed(format!("the Secret {key} is damaged; restore or delete it"));
    serde_json::from_str(&text(&secret, LEDGER_FILE)).map(Some).map_err(damaged)
}

pub(crate) async fn write_ledger(api: &Api, namespace: &str, ledger: &Ledger) -> Result<(), Error> {
    let challenges = ledger.pending.as_ref().map(|pending| json!(pending.challenges).to_string());
    let key = ledger_key(namespace);
    let text = json!(ledger).to_string();
    put(api, &key, &[(LEDGER_FILE, &text)], challenges.as_deref()).await.map(drop)
}

/// Creates or replaces a Secret that only the leader writes.
pub(crate) async fn put(
    api: &Api,
    key: &Key,
    data: &[(&str, &str)],
    challenges: Option<&str>,
) -> Result<Object, Error> {
    write(api, key, "Opaque", &|secret| {
        secret.set("/data", encode(data));
        set_annotation(secret, CHALLENGES, challenges);
        Ok(())
    })
    .await
}

/// Writes a certificate, unless the Secret has become someone else's.
pub(crate) async fn write_certificate(
    api: &Api,
    key: &Key,
    [chain, private_key]: [&str; 2],
    directory: &str,
) -> Result<(), Error> {
    let fill = |secret: &mut Object| {
        if secret.resource_version().is_some() && !is_ours(secret) {
            return Err(Status::modified(&SECRET, &key.name));
        }
        secret.set("/data/tls.crt", bytes::encode(chain.as_bytes()));
        secret.set("/data/tls.key", bytes::encode(private_key.as_bytes()));
        secret.set_annotation(DIGEST, &digest(chain));
        secret.set_annotation(DIRECTORY, directory);
        Ok(())
    };
    write(api, key, "kubernetes.io/tls", &fill).await.map(drop)
}

async fn write(
    api: &Api,
    key: &Key,
    secret_type: &str,
    fill: &(dyn Fn(&mut Object) -> Result<(), Status> + Sync),
) -> Result<Object, Error> {
    match api.modify(&SECRET, key, Subresource::Main, fill).await {
        Err(Error::Refused(status)) if status.is_not_found() => {
            let mut secret = Object::new(&SECRET, key);
            secret.set("/type", secret_type);
            fill(&mut secret)?;
            api.create(&SECRET, secret.into_value()).await
        }
        written => written,
    }
}

/// False for a Secret that need not be read to know that it is someone else's.
pub(crate) fn may_be_ours(meta: &Meta) -> bool {
    meta.annotation(DIGEST).is_some()
}

pub(crate) fn is_ours(secret: &Object) -> bool {
    secret.annotation(DIGEST) == Some(&digest(&text(secret, "tls.crt")))
        && !secret.annotations().any(|(name, _)| name.starts_with("cert-manager.io/"))
        && !secret.flag("/immutable")
}

/// The certificate in one of our Secrets, if it is usable and of this issuer.
pub(crate) fn certificate(secret: &Object, directory: &str) -> Option<Certificate> {
    if secret.annotation(DIRECTORY) != Some(directory) {
        return None;
    }
    Certificate::parse(&text(secret, "tls.crt"), &text(secret, "tls.key")).ok()
}

/// The decoded value of a Secret's key; empty if the key is missing.
pub(crate) fn text(secret: &Object, key: &str) -> String {
    let decoded = bytes::decode(secret.text(&format!("/data/{key}")).unwrap_or_default());
    String::from_utf8(decoded.unwrap_or_default()).unwrap_or_default()
}

fn encode(data: &[(&str, &str)]) -> Value {
    data.iter().map(|(key, text)| (*key, bytes::encode(text.as_bytes()))).collect()
}

/// Sets or removes an annotation.
pub(crate) fn set_annotation(object: &mut Object, name: &str, value: Option<&str>) {
    match value {
        Some(value) => object.set_annotation(name, value),
        None => {
            drop(object.remove(&format!("/metadata/annotations/{}", api::object::escape(name))))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_is_ours_until_someone_else_writes_or_claims_it() {
        let mut ours = Object::new(&SECRET, &Key::namespaced("shop", "tls"));
        ours.set("/data", encode(&[("tls.crt", "ours")]));
        assert!(!is_ours(&ours));
        ours.set_annotation(DIGEST, &digest("ours"));
        assert!(is_ours(&ours));
        for (pointer, value) in [
            ("/data", encode(&[("tls.crt", "theirs")])),
            ("/metadata/annotations/cert-manager.io~1certificate-name", json!("tls")),
            ("/immutable", json!(true)),
        ] {
            let mut changed = ours.clone();
            changed.set(pointer, value);
            assert!(!is_ours(&changed), "{pointer}");
        }
    }
}
