//! Requests for service-account tokens.

use serde::Deserialize;

/// The issuer of bound tokens, and the audience that stands for the API server.
pub const ISSUER: &str = "https://kubernetes.default.svc.cluster.local";
/// A token's default lifetime.
pub const DEFAULT_SECONDS: i64 = 3600;

/// The `spec` of a TokenRequest.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Request {
    /// Whom the token is for.
    pub audiences: Vec<String>,
    /// How long it lasts.
    pub expiration_seconds: i64,
    /// The object that it is bound to.
    pub bound_object_ref: Option<BoundObject>,
}

/// The object that a token is bound to: the token is invalid once the object is gone.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct BoundObject {
    /// Its group and version.
    pub api_version: String,
    /// `Pod`, `Secret` or `Node`.
    pub kind: String,
    /// Its name.
    pub name: String,
    /// Its uid, if the requester knows it.
    pub uid: String,
}
