//! A ClusterTrustBundle.

use serde::Deserialize;

use super::{Meta, View};

/// CA certificates.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub struct ClusterTrustBundle {
    /// Metadata.
    #[serde(rename = "metadata")]
    pub meta: Meta,
    /// The bundle's contents.
    pub spec: TrustBundleSpec,
}

/// The contents of a ClusterTrustBundle.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct TrustBundleSpec {
    /// The signer whose certificates these verify, if any.
    pub signer_name: String,
    /// The certificates, in PEM.
    pub trust_bundle: String,
}

view!(ClusterTrustBundle);
