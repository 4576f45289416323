//! The group `certificates.k8s.io`, whose objects are addressed to signers by name.

pub mod pod_request;
pub mod request;
pub(super) mod trust_bundle;

use crate::Object;
use crate::validate::error::{Causes, Path};
use crate::validate::names;

const GROUP: &str = "certificates.k8s.io";
const BY_SIGNER: &[(&str, &str)] = &[("spec.signerName", "/spec/signerName")];
/// The longest signer name: a domain, a slash, a namespace, a dot and a name.
const SIGNER_MAX: usize = 253 + 1 + 63 + 1 + 253;

/// An object's `spec.signerName`; empty if unset.
pub fn signer(object: &Object) -> &str {
    object.text("/spec/signerName").unwrap_or_default()
}

fn check_signer(name: &str, causes: &mut Causes) {
    check_signer_at(name, &Path::root("spec"), causes);
}

/// Checks the `signerName` of the struct at `parent`.
pub(super) fn check_signer_at(name: &str, parent: &Path, causes: &mut Causes) {
    let field = parent.child("signerName");
    if name.is_empty() {
        return causes.required(&field, "");
    }
    let Some((domain, path)) = name.split_once('/').filter(|(_, path)| !path.contains('/')) else {
        let why = "must be a fully qualified domain and path of the form 'example.com/signer-name'";
        return causes.invalid(&field, name, why);
    };
    let mut labels = |part: &str, check: fn(&str) -> Vec<String>| {
        if let Some(label) = part.split('.').find(|label| !check(label).is_empty()) {
            for why in check(label) {
                causes.invalid(&field, part, &format!("validating label {label:?}: {why}"));
            }
        }
    };
    labels(domain, names::dns_label);
    labels(path, names::dns_subdomain);
    if !domain.contains('.') {
        causes.invalid(
            &field,
            domain,
            "should be a domain with at least two segments separated by dots",
        );
    }
    if name.len() > SIGNER_MAX {
        causes.too_long(&field, SIGNER_MAX);
    }
}
