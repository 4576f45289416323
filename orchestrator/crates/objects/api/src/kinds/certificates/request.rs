//! `CertificateSigningRequests`: one party asks, a second approves, a third signs.

use jiff::Timestamp;
use serde_json::Value;

use super::{BY_SIGNER, GROUP, check_signer, signer};
use crate::defaults::{each, ensure, fill};
use crate::table::{Layout, age, column, name, or_none};
use crate::validate::error::{Causes, Path, items, text};
use crate::validate::{Limits, condition, names};
use crate::x509::{self, CERTIFICATE, Request};
use crate::{Object, bytes, time};
use object_model::kind::Resource;
use object_model::kind::strategy::{
    KindStrategy, Scheme, TableConvertor, UpdateStrategy, Validation, impl_defaults,
};

/// The signer of users' client certificates.
pub const CLIENT_SIGNER: &str = "kubernetes.io/kube-apiserver-client";
/// The signer of kubelets' client certificates.
pub const NODE_CLIENT_SIGNER: &str = "kubernetes.io/kube-apiserver-client-kubelet";
/// The signer of kubelets' serving certificates.
pub const NODE_SERVER_SIGNER: &str = "kubernetes.io/kubelet-serving";
/// Conditions whose status can only be `True`.
const FINAL: [&str; 3] = ["Approved", "Denied", "Failed"];
const USAGES: &[&str] = &[
    "any",
    "cert sign",
    "client auth",
    "code signing",
    "content commitment",
    "crl sign",
    "data encipherment",
    "decipher only",
    "digital signature",
    "email protection",
    "encipher only",
    "ipsec end system",
    "ipsec tunnel",
    "ipsec user",
    "key agreement",
    "key encipherment",
    "microsoft sgc",
    "netscape sgc",
    "ocsp signing",
    "s/mime",
    "server auth",
    "signing",
    "timestamping",
];

/// The request inside an object.
pub fn parse(object: &Object) -> Result<Request, String> {
    Request::from_pem(&decoded(object, "/spec/request"))
}

/// The certificate that was issued, in PEM; empty until then.
pub fn issued(object: &Object) -> Vec<u8> {
    decoded(object, "/status/certificate")
}

fn decoded(object: &Object, field: &str) -> Vec<u8> {
    bytes::decode(object.text(field).unwrap_or_default()).unwrap_or_default()
}

pub(in crate::kinds) struct SigningRequests;

impl KindStrategy for SigningRequests {
    fn resource(&self) -> Resource {
        Resource::new(GROUP, "CertificateSigningRequest", "certificatesigningrequests")
            .short("csr")
            .cluster_scoped()
            .with_status()
            .with_subresource("approval")
    }
}

impl Scheme for SigningRequests {
    fn field_selectors(&self) -> &'static [(&'static str, &'static str)] {
        BY_SIGNER
    }
}

impl UpdateStrategy for SigningRequests {
    fn prepare_for_update(&self, before: &Object, after: &mut Object) {
        after.copy(before, "/spec");
    }

    fn prepare_for_status_update(&self, before: &Object, after: &mut Object, now: Timestamp) {
        let now = Value::from(time::seconds(now));
        for one in each(ensure(after.content_mut(), "status"), "conditions") {
            let old = one.get("type").and_then(|kind| before.condition(kind.as_str()?));
            let old = old.filter(|old| old.get("status") == one.get("status"));
            for field in ["lastUpdateTime", "lastTransitionTime"] {
                fill(one, field, old.and_then(|old| old.get(field)).unwrap_or(&now).clone());
            }
        }
    }
}

impl Validation for SigningRequests {
    fn validate_name(&self, name: &str) -> Vec<String> {
        names::path_segment(name)
    }

    fn validate(&self, object: &Object, _: Option<&Object>, _: Limits, causes: &mut Causes) {
        let path = Path::root("spec");
        let spec = &object["spec"];
        if let Err(why) = parse(object) {
            causes.invalid(&path.child("request"), text(spec, "request"), &why);
        }
        if object.items("/spec/usages").is_empty() {
            causes.required(&path.child("usages"), "");
        }
        let mut seen = std::collections::BTreeSet::new();
        for (path, usage) in items(spec, "usages", &path) {
            causes.supported(&path, Some(usage), USAGES);
            if !seen.insert(usage.as_str()) {
                causes.duplicate(&path, usage.clone());
            }
        }
        check_signer(signer(object), causes);
        if signer(object) == "kubernetes.io/legacy-unknown" {
            let why = "the legacy signerName is not allowed via this API version";
            causes.invalid(&path.child("signerName"), signer(object), why);
        }
        if let Some(seconds) = spec["expirationSeconds"].as_i64().filter(|seconds| *seconds < 600) {
            let why = "may not specify a duration less than 600 seconds (10 minutes)";
            causes.invalid(&path.child("expirationSeconds"), seconds, why);
        }
    }

    fn validate_approval(&self, before: &Object, after: &Object, causes: &mut Causes) {
        condition::check_types(after, causes);
        for (path, one) in items(&after["status"], "conditions", &Path::root("status")) {
            let is_final = FINAL.contains(&text(one, "type"));
            let known: &[&str] = if is_final { &["True"] } else { &["False", "True", "Unknown"] };
            causes.one_of(&path.child("status"), text(one, "status"), known);
        }
        let field = Path::root("status.conditions");
        if after.condition("Approved").is_some() && after.condition("Denied").is_some() {
            causes.invalid(
                &field,
                "Denied",
                "Approved and Denied conditions are mutually exclusive",
            );
        }
        for kind in FINAL {
            if before.condition(kind).is_some() && after.condition(kind).is_none() {
                causes.forbidden(
                    &field,
                    &format!("updates may not remove a condition of type {kind:?}"),
                );
            }
        }
    }

    fn validate_status_update(&self, before: &Object, after: &Object, causes: &mut Causes) {
        self.validate_approval(before, after, causes);
        for kind in ["Approved", "Denied"] {
            let verb = match (before.condition(kind), after.condition(kind)) {
                (None, Some(_)) => "add",
                (Some(old), Some(new))
                    if ["reason", "message"].iter().any(|f| text(old, f) != text(new, f)) =>
                {
                    "modify"
                }
                _ => continue,
            };
            let why = format!("updates may not {verb} a condition of type {kind:?}");
            causes.forbidden(&Path::root("status.conditions"), &why);
        }
        let field = Path::root("status.certificate");
        let old = issued(before);
        let new = issued(after);
        if old == new {
            return;
        }
        if !old.is_empty() {
            causes.forbidden(&field, "updates may not modify existing certificate content");
        } else if let Err(why) = check_chain(&new) {
            causes.invalid(&field, "<certificate data>", &why);
        }
    }
}

impl TableConvertor for SigningRequests {
    fn layout(&self) -> Layout {
        LAYOUT
    }
}

impl_defaults!(SigningRequests: CreateStrategy, DeleteStrategy, Allocation);

fn check_chain(text: &[u8]) -> Result<(), String> {
    let blocks = x509::blocks(text)?;
    blocks.first().ok_or("must contain at least one CERTIFICATE PEM block")?;
    for block in &blocks {
        if block.label != CERTIFICATE {
            return Err(format!(
                "only CERTIFICATE PEM blocks are allowed, found {:?}",
                block.label
            ));
        }
        x509::certificate(&block.contents).ok_or("x509: malformed certificate")?;
    }
    Ok(())
}

const LAYOUT: Layout = Layout {
    columns: &[
        column("Name"),
        column("Age"),
        column("SignerName"),
        column("Requestor"),
        column("RequestedDuration"),
        column("Condition"),
    ],
    cells: |object, now| {
        let has = |kind: &'static str| object.condition(kind).map(|_| kind);
        let mut state = vec![has("Denied").or_else(|| has("Approved")).unwrap_or("Pending")];
        state.extend(has("Failed"));
        state.extend((!issued(object).is_empty()).then_some("Issued"));
        vec![
            name(object),
            age(object, now),
            signer(object).into(),
            object.text("/spec/username").unwrap_or("").into(),
            or_none(object.int("/spec/expirationSeconds").map(time::human).as_deref()),
            state.join(",").into(),
        ]
    },
};
