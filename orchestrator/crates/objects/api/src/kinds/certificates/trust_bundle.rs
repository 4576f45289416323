//! `ClusterTrustBundles`: CA certificates for pods to mount.

use std::collections::BTreeMap;

use super::{BY_SIGNER, GROUP, check_signer, signer};
use crate::Object;
use crate::table::{Layout, column, name, or_none};
use crate::validate::error::{Causes, Path};
use crate::validate::{Limits, names};
use crate::x509::{self, CERTIFICATE};
use object_model::kind::Resource;
use object_model::kind::strategy::{
    KindStrategy, Scheme, TableConvertor, UpdateStrategy, Validation, impl_defaults,
};

const BYTES_MAX: usize = 1 << 20;

pub(in crate::kinds) struct TrustBundles;

impl KindStrategy for TrustBundles {
    fn resource(&self) -> Resource {
        Resource::new(GROUP, "ClusterTrustBundle", "clustertrustbundles").cluster_scoped()
    }
}

impl Scheme for TrustBundles {
    fn field_selectors(&self) -> &'static [(&'static str, &'static str)] {
        BY_SIGNER
    }
}

impl UpdateStrategy for TrustBundles {
    fn allow_unconditional_update(&self) -> bool {
        false
    }
}

impl Validation for TrustBundles {
    /// Accepts any name: the rule depends on the signer, so `validate` checks it.
    fn validate_name(&self, _: &str) -> Vec<String> {
        Vec::new()
    }

    fn validate(&self, bundle: &Object, _: Option<&Object>, _: Limits, causes: &mut Causes) {
        let name = bundle.name();
        let signer = signer(bundle);

        if !name.is_empty() {
            causes.invalid_all(&Path::root("metadata.name"), name, check_name(name, signer));
        }
        if !signer.is_empty() {
            check_signer(signer, causes);
        }
        let field = Path::root("spec.trustBundle");
        let text = bundle.text("/spec/trustBundle").unwrap_or("");
        if text.len() > BYTES_MAX {
            causes.too_long(&field, BYTES_MAX);
        } else if let Err(why) = check_anchors(text) {
            causes.invalid(&field, "<value omitted>", &why);
        }
    }

    fn validate_update(&self, before: &Object, after: &Object, causes: &mut Causes) {
        causes.unchanged(before, after, "/spec/signerName");
    }
}

impl TableConvertor for TrustBundles {
    fn layout(&self) -> Layout {
        LAYOUT
    }
}

impl_defaults!(TrustBundles: CreateStrategy, DeleteStrategy, Allocation);

fn check_anchors(text: &str) -> Result<(), String> {
    let blocks = x509::blocks(text.as_bytes())?;
    if blocks.is_empty() {
        return Err("at least one trust anchor must be provided".into());
    }

    let mut seen = BTreeMap::new();
    for (nth, block) in blocks.iter().enumerate() {
        if block.label != CERTIFICATE {
            return Err(format!("entry {nth} has bad block type: {}", block.label));
        }
        let Some(certificate) = x509::certificate(&block.contents) else {
            return Err(format!("entry {nth} does not parse as X.509"));
        };
        if !certificate.is_ca() {
            return Err(format!("entry {nth} does not have the CA bit set"));
        }
        if let Some(first) = seen.insert(&block.contents, nth) {
            return Err(format!("duplicate trust anchor (indices [{first} {nth}])"));
        }
    }
    Ok(())
}

const LAYOUT: Layout = Layout {
    columns: &[column("Name"), column("SignerName")],
    cells: |object, _| vec![name(object), or_none(Some(signer(object)))],
};

/// The name of a bundle begins with that of its signer.
pub(in crate::kinds) fn check_name(name: &str, signer: &str) -> Vec<String> {
    let prefix = format!("{}:", signer.replace('/', ":"));
    match (signer, name.strip_prefix(&prefix)) {
        ("", _) if name.contains(':') => {
            vec!["ClusterTrustBundle without signer name must not have \":\" in its name".into()]
        }
        ("", _) => names::dns_subdomain(name),
        (_, Some(rest)) => names::dns_subdomain(rest),
        (_, None) => vec![format!(
            "ClusterTrustBundle for signerName {signer} must be named with prefix {prefix}"
        )],
    }
}
