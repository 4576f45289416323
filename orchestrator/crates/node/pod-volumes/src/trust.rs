//! The file that a `clusterTrustBundle` source of a projected volume shows.

use std::collections::BTreeSet;
use std::sync::Arc;

use k8s_openapi::api::core::v1::ClusterTrustBundleProjection;

use api::LabelSelector;
use api::x509::{self, CERTIFICATE};
use controller_runtime::view::ClusterTrustBundle;

/// The certificates of the selected bundles, each once.
pub(crate) fn anchors(
    source: &ClusterTrustBundleProjection,
    all: &[Arc<ClusterTrustBundle>],
) -> Result<String, String> {
    let selector = source
        .label_selector
        .as_ref()
        .and_then(|own| LabelSelector::from_json(&serde_json::json!(own)));
    let selected = all.iter().filter(|bundle| match &source.name {
        Some(name) => bundle.meta.name == *name,
        None => {
            source.signer_name.as_ref() == Some(&bundle.spec.signer_name)
                && selector.as_ref().is_some_and(|own| own.matches_map(&bundle.meta.labels))
        }
    });

    let mut distinct = BTreeSet::new();
    for bundle in selected {
        let blocks = x509::blocks(bundle.spec.trust_bundle.as_bytes())?;
        distinct.extend(blocks.iter().map(|block| x509::to_pem(CERTIFICATE, &block.contents)));
    }
    if !distinct.is_empty() || source.optional == Some(true) {
        return Ok(distinct.into_iter().collect());
    }

    match &source.name {
        Some(name) => Err(format!(
            "while getting ClusterTrustBundle: clustertrustbundle.certificates.k8s.io {name:?} not found"
        )),
        None => {
            Err("combination of signerName and labelSelector matched zero ClusterTrustBundles"
                .into())
        }
    }
}
