//! The CA bundle of a definition's conversion webhook.
//!
//! Manifests often hold a placeholder, which a CA injector replaces. So a new definition may have
//! an invalid bundle, but is not established with it, and an established one may not get one.

use x509_parser::pem::Pem;

use super::is_established;
use crate::validate::error::{Causes, Path};
use crate::{Object, bytes, x509};

/// Whether a definition cannot be established until its CA bundle is replaced.
pub fn awaits_ca_bundle(definition: &Object) -> bool {
    !is_established(definition) && invalid_bundle(definition).is_some()
}

pub(super) fn validate_update(before: &Object, after: &Object, causes: &mut Causes) {
    if is_established(before)
        && let Some(bundle) = invalid_bundle(after)
        && invalid_bundle(before).is_none()
    {
        let path = Path::root("spec.conversion.webhookClientConfig.caBundle");
        let why = "unable to load root certificates: unable to parse bytes as PEM block";
        causes.invalid(&path, bundle, why);
    }
}

/// The bundle in base64, if it is set and holds no certificate.
fn invalid_bundle(definition: &Object) -> Option<&str> {
    let bundle = definition.text("/spec/conversion/webhook/clientConfig/caBundle")?;
    let pem = bytes::decode(bundle).unwrap_or_default();
    // As in Go, a damaged block is skipped.
    let has_certificate = Pem::iter_from_buffer(&pem).flatten().any(|block| {
        block.label == x509::CERTIFICATE && x509::certificate(&block.contents).is_some()
    });
    if bundle.is_empty() || has_certificate { None } else { Some(bundle) }
}
