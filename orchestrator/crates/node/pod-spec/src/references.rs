//! The ConfigMaps, Secrets and tokens that a pod's containers and volumes refer to.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{
    PodCertificateProjection, PodSpec, ServiceAccountTokenProjection, VolumeProjection,
};

use api::token::{DEFAULT_SECONDS, ISSUER};
pub use controller_runtime::references::Reference;

/// Every ConfigMap and Secret that the pod refers to, optional ones too.
pub fn references(spec: &PodSpec) -> BTreeSet<Reference> {
    controller_runtime::references::of_spec(&serde_json::json!(spec))
}

/// A certificate of the pod.
#[derive(Debug, Clone, PartialEq)]
pub struct Credential {
    /// The projection that requests it.
    pub source: PodCertificateProjection,
    /// The private key and the chain, or why there are none.
    pub pem: Result<(String, String), String>,
}

/// A token of the pod's service account.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Token {
    /// The token's audience.
    pub audience: String,
    /// The token's lifetime in seconds.
    pub seconds: i64,
}

impl Token {
    /// The token that a projection requests.
    pub fn of(source: &ServiceAccountTokenProjection) -> Self {
        let audience =
            source.audience.as_deref().filter(|audience| !audience.is_empty()).unwrap_or(ISSUER);
        let seconds = source.expiration_seconds.unwrap_or(DEFAULT_SECONDS);
        Self { audience: audience.to_owned(), seconds }
    }
}

/// The tokens that the pod's volumes project.
pub fn tokens(spec: &PodSpec) -> BTreeSet<Token> {
    projections(spec)
        .filter_map(|part| part.service_account_token.as_ref())
        .map(Token::of)
        .collect()
}

/// The sources of all projected volumes.
pub fn projections(spec: &PodSpec) -> impl Iterator<Item = &VolumeProjection> {
    let volumes = spec.volumes.iter().flatten().filter_map(|volume| volume.projected.as_ref());
    volumes.flat_map(|volume| volume.sources.iter().flatten())
}
