//! What a member knows of its hub. It is kept in a Secret, so every master of the member has it.

use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};

use super::certificate;
use crate::connection::other;
use crate::names::{SECRET, SYSTEM_NAMESPACE};
use crate::{Api, Error};
use api::{Key, Object, bytes, time, x509};
use pki::machine::Fingerprint;
use pki::rotation::issuer;
use tasks::Tasks;

/// On the Secret while the member leaves: [`REQUESTED`], then the agent's answer [`STOPPED`].
const LEAVING_ANNOTATION: &str = "federation.orchestrator.local/leaving";
pub(crate) const REQUESTED: &str = "requested";
pub(crate) const STOPPED: &str = "agent-stopped";
/// Keeps a wrong clock from causing a flood of requests.
const RENEWAL_PAUSE_MIN: SignedDuration = SignedDuration::from_secs(10);

/// Certificates and key are PEM.
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) struct Credential {
    pub(crate) name: String,
    /// `HOST:PORT`.
    pub(crate) server: String,
    pub(crate) ca: String,
    pub(crate) key: String,
    /// The id of the federation; empty in the Secret of an earlier release.
    pub(crate) cluster_set: String,
    /// Empty until the hub has admitted the key.
    pub(crate) certificate: String,
    pub(crate) renew_at: Timestamp,
    pub(crate) leaving: Option<String>,
}

impl Credential {
    pub(crate) fn secret_key() -> Key {
        Key::namespaced(SYSTEM_NAMESPACE, "hub")
    }

    pub(crate) fn path() -> String {
        SECRET.path(&Self::secret_key())
    }

    pub(crate) async fn read(local: &Api) -> Result<Option<Self>, Error> {
        Ok(local.get(&Self::path()).await?.as_ref().map(Self::of))
    }

    pub(crate) async fn set_leaving(local: &Api, step: &str) -> Result<Object, Error> {
        let patch = json!({"metadata": {"annotations": {LEAVING_ANNOTATION: step}}});
        local.merge(&Self::path(), &patch).await
    }

    pub(crate) fn of(secret: &Object) -> Self {
        let data = |key: &str| {
            let value = bytes::decode(secret.text(&format!("/data/{key}")).unwrap_or_default());
            String::from_utf8_lossy(&value.unwrap_or_default()).into_owned()
        };
        Self {
            name: data("name"),
            server: data("server"),
            ca: data("ca.crt"),
            key: data("tls.key"),
            cluster_set: data("cluster-set"),
            certificate: data("tls.crt"),
            renew_at: time::parse(&data("renew-at")).unwrap_or_default(),
            leaving: secret.annotation(LEAVING_ANNOTATION).map(str::to_owned),
        }
    }

    /// The id of the federation, from the hub's first CA.
    pub(crate) fn cluster_set(&self) -> String {
        if !self.cluster_set.is_empty() {
            return self.cluster_set.clone();
        }
        let pin = Fingerprint::of_pem(&self.ca).map(|pin| pin.to_string());
        pin.unwrap_or_default().chars().take(16).collect()
    }

    pub(crate) fn to_secret(&self) -> Value {
        let data = [
            ("name", &self.name),
            ("server", &self.server),
            ("ca.crt", &self.ca),
            ("tls.key", &self.key),
            ("cluster-set", &self.cluster_set),
            ("tls.crt", &self.certificate),
            ("renew-at", &time::seconds(self.renew_at)),
        ];
        let data = Value::from_iter(data.map(|(key, text)| (key, bytes::encode(text.as_bytes()))));
        SECRET.object(&Self::secret_key(), json!({"data": data}))
    }

    pub(crate) fn has_joined(&self) -> bool {
        !self.certificate.is_empty()
    }

    /// The hub, with the member's rights. Its connection ends with `tasks`.
    pub(crate) fn connect(&self, tasks: &Tasks) -> Result<Api, Error> {
        let tls = component_client::tls(&self.ca, &self.certificate, &self.key).map_err(other)?;
        Ok(Api::Hub(component_client::Client::new(vec![self.server.clone()], tls, tasks)))
    }

    /// Whether the hub has rotated its CA since the last renewal.
    pub(crate) async fn is_outdated(&self, hub: &Api) -> bool {
        certificate::ca(hub)
            .await
            .is_ok_and(|ca| ca != self.ca || issuer(&ca) != issuer(&self.certificate))
    }

    /// Whether the CA that it knows vouches for `server`, as it does for a hub with a later CA.
    pub(crate) async fn trusts(&self, server: &str) -> bool {
        let tasks = Tasks::new();
        let _disconnect = tasks.token().drop_guard();
        let Ok(hub) = Self { server: server.to_owned(), ..self.clone() }.connect(&tasks) else {
            return false;
        };
        hub.get("/version").await.is_ok()
    }

    /// Gets a new certificate, to be renewed after half of its life, and stores it in the Secret.
    pub(crate) async fn renew(
        &self,
        hub: &Api,
        local: &Api,
        labels: &BTreeMap<String, String>,
    ) -> Result<Self, Error> {
        let ca = certificate::ca(hub).await?;
        let certificate = certificate::obtain(hub, &self.name, &self.key, labels).await?;
        let end = expiry(&certificate).ok_or_else(|| other("the certificate cannot be read"))?;
        let now = Timestamp::now();
        let renew_at = now + (end.duration_since(now) / 2).max(RENEWAL_PAUSE_MIN);
        let cluster_set = match self.has_joined() {
            true => self.cluster_set(),
            false => certificate::cluster_set(hub).await?,
        };
        let renewed = Self { ca, cluster_set, certificate, renew_at, ..self.clone() };
        local.merge(&Self::path(), &renewed.to_secret()).await?;
        Ok(renewed)
    }
}

fn expiry(certificate: &str) -> Option<Timestamp> {
    let blocks = x509::blocks(certificate.as_bytes()).ok()?;
    let end = x509::certificate(&blocks.first()?.contents)?.validity().not_after;
    Timestamp::from_second(end.timestamp()).ok()
}
