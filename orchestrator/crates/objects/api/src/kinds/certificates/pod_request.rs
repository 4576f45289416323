//! `PodCertificateRequests`: a kubelet asks a signer for a certificate for one of its pods.

use jiff::Timestamp;
use serde_json::Value;
use x509_parser::prelude::{FromDer as _, GeneralName, X509Certificate, X509CertificationRequest};
use x509_parser::public_key::PublicKey;

use super::{GROUP, check_signer, signer};
use crate::defaults::{ensure, fill};
use crate::table::{Layout, column, joined, name};
use crate::validate::error::{Causes, Path, entries, text};
use crate::validate::{condition, names};
use crate::x509::{self, CERTIFICATE, Request};
use crate::{Object, bytes, time};
use object_model::kind::Resource;
use object_model::kind::strategy::{
    KindStrategy, Scheme, TableConvertor, UpdateStrategy, Validation, impl_defaults,
};

const HOUR: i64 = 3600;
/// The least time between the refresh of a certificate and either end of its life.
const MARGIN: i64 = 600;
const UID_MAX: usize = 128;
const REQUEST_MAX: usize = 10 << 10;
const CHAIN_MAX: usize = 100 << 10;
const ANNOTATIONS_MAX: usize = 256 << 10;
const DECISIONS: [&str; 3] = ["Issued", "Denied", "Failed"];
const ISSUED_FIELDS: [&str; 4] = ["certificateChain", "notBefore", "notAfter", "beginRefreshAt"];

pub(in crate::kinds) struct PodRequests;

impl KindStrategy for PodRequests {
    fn resource(&self) -> Resource {
        Resource::new(GROUP, "PodCertificateRequest", "podcertificaterequests").with_status()
    }
}

impl Scheme for PodRequests {
    fn set_defaults(&self, request: &mut Object) {
        fill(ensure(request.content_mut(), "spec"), "maxExpirationSeconds", 24 * HOUR);
    }

    fn field_selectors(&self) -> &'static [(&'static str, &'static str)] {
        &[
            ("spec.signerName", "/spec/signerName"),
            ("spec.podName", "/spec/podName"),
            ("spec.nodeName", "/spec/nodeName"),
        ]
    }
}

impl UpdateStrategy for PodRequests {
    fn allow_unconditional_update(&self) -> bool {
        false
    }

    fn status_reset_fields(&self) -> &'static [&'static str] {
        &[
            "/spec",
            "/metadata/labels",
            "/metadata/annotations",
            "/metadata/finalizers",
            "/metadata/ownerReferences",
        ]
    }
}

impl Validation for PodRequests {
    fn validate_create(&self, request: &Object, causes: &mut Causes) {
        let (spec, path) = (&request["spec"], Path::root("spec"));
        check_signer(signer(request), causes);
        check_annotations(spec, &path, causes);
        for owner in ["pod", "serviceAccount", "node"] {
            let name = format!("{owner}Name");
            let uid = format!("{owner}UID");
            causes.invalid_all(
                &path.child(&name),
                text(spec, &name),
                names::dns_subdomain(text(spec, &name)),
            );
            match text(spec, &uid).len() {
                0 => causes.invalid(&path.child(&uid), "", "must not be empty"),
                1..=UID_MAX => {}
                _ => causes.too_long(&path.child(&uid), UID_MAX),
            }
        }
        let days = if format!(".{}", signer(request)).contains(".kubernetes.io/") { 1 } else { 91 };
        let seconds = lifetime_max(request);
        let most = days * 24 * HOUR;
        if !(HOUR..=most).contains(&seconds) {
            causes.invalid(
                &path.child("maxExpirationSeconds"),
                seconds,
                &format!("must be in the range [{HOUR}, {most}]"),
            );
        }
        check_stub(&stub(request), &path, causes);
    }

    fn validate_update(&self, before: &Object, after: &Object, causes: &mut Causes) {
        causes.unchanged(before, after, "/spec");
    }

    fn validate_status_update(&self, before: &Object, after: &Object, causes: &mut Causes) {
        let (status, path) = (&after["status"], Path::root("status"));
        for (nth, one) in after.items("/status/conditions").iter().enumerate() {
            // With upstream's dot before the index.
            let path = path.child("conditions").child(&format!("[{nth}]"));
            causes.supported(&path.child("type"), one.get("type"), &DECISIONS);
            causes.supported(&path.child("status"), one.get("status"), &["True"]);
            if nth > 0 {
                let why = r#"There may be at most one condition with type "Issued", "Denied", or "Failed""#;
                causes.invalid(&path.child("type"), text(one, "type"), why);
            }
        }
        condition::check_all(status, &path, causes);
        let why = match (decision(before), decision(after)) {
            _ if before.get("/status") == Some(status) => return,
            (Some(_), _) => "immutable after PodCertificateRequest is issued, denied, or failed",
            (None, Some(one)) if one["type"] == "Issued" => {
                return check_issued(after, &path, causes);
            }
            _ if ISSUED_FIELDS.iter().all(|field| text(status, field).is_empty()) => return,
            (None, Some(_)) => {
                "non-condition status fields must be empty when denying or failing the PodCertificateRequest"
            }
            (None, None) => {
                r#"status is immutable unless transitioning to "Issued", "Denied", or "Failed""#
            }
        };
        causes.invalid_without_value(&path, why);
    }
}

impl TableConvertor for PodRequests {
    fn layout(&self) -> Layout {
        LAYOUT
    }
}

impl_defaults!(PodRequests: CreateStrategy, DeleteStrategy, Allocation);

/// The signer's `Issued`, `Denied` or `Failed` condition.
pub fn decision(request: &Object) -> Option<&Value> {
    DECISIONS.iter().find_map(|kind| request.condition(kind))
}

/// A time field of the status, in Unix seconds.
pub fn status_time(request: &Object, field: &str) -> Option<i64> {
    time::parse(text(&request["status"], field)).map(Timestamp::as_second)
}

fn lifetime_max(request: &Object) -> i64 {
    request.int("/spec/maxExpirationSeconds").unwrap_or(0)
}

fn stub(request: &Object) -> Vec<u8> {
    bytes::decode(request.text("/spec/stubPKCS10Request").unwrap_or("")).unwrap_or_default()
}

fn check_annotations(spec: &Value, path: &Path, causes: &mut Causes) {
    let field = path.child("unverifiedUserAnnotations");
    let mut size = 0;
    for (key, value) in entries(spec, "unverifiedUserAnnotations") {
        size += key.len() + value.as_str().map_or(0, str::len);
        let key = key.to_lowercase();
        causes.invalid_all(&field, &key, names::qualified_name(&key));
        if !key.contains('/') {
            causes.invalid(&field, key, r#"must be a domain-prefixed key (such as "acme.io/foo")"#);
        }
    }
    if size > ANNOTATIONS_MAX {
        causes.too_long(&field, ANNOTATIONS_MAX);
    }
}

fn check_stub(der: &[u8], path: &Path, causes: &mut Causes) {
    let field = path.child("stubPKCS10Request");
    if der.is_empty() {
        return causes.invalid_without_value(
            path,
            "exactly one of (stubPKCS10Request) or (pkixPublicKey, proofOfPossession) must be set",
        );
    }
    if der.len() > REQUEST_MAX {
        return causes.too_long(&field, REQUEST_MAX);
    }
    let Ok((_, parsed)) = X509CertificationRequest::from_der(der) else {
        return causes.invalid_without_value(&field, "must be a valid PKCS#10 CSR");
    };
    match parsed.certification_request_info.subject_pki.parsed() {
        Ok(PublicKey::RSA(key)) if ![3072, 4096].contains(&key.key_size()) => {
            let why = "RSA keys must have modulus size 3072 or 4096";
            causes.invalid(&field, format!("{}-bit modulus", key.key_size()), why);
        }
        Ok(PublicKey::EC(point)) if ![256, 384].contains(&point.key_size()) => {
            causes.invalid_without_value(&field, "elliptic public keys must use curve P256 or P384; P521 is not supported by this server");
        }
        _ if Request::from_der(der).is_err() => {
            causes.invalid_without_value(&field, "invalid signature")
        }
        _ => {}
    }
}

fn check_issued(request: &Object, path: &Path, causes: &mut Causes) {
    let status = &request["status"];
    let field = path.child("certificateChain");
    let chain = text(status, "certificateChain");
    if chain.len() > CHAIN_MAX {
        return causes.too_long(&field, CHAIN_MAX);
    }
    let (from, to) = match validity(request, chain) {
        Ok(validity) => validity,
        Err(why) => return causes.invalid(&field, chain, &why),
    };
    for (name, expected, encoded) in
        [("notBefore", from, "NotBefore"), ("notAfter", to, "NotAfter")]
    {
        match status_time(request, name) {
            None => causes.required(
                &path.child(name),
                "must be present and consistent with the issued certificate",
            ),
            Some(given) if given == expected => {}
            Some(_) => {
                let why =
                    format!("must be set to the {encoded} time encoded in the leaf certificate");
                causes.invalid(&path.child(name), text(status, name), &why);
            }
        }
    }
    let field = path.child("beginRefreshAt");
    let bound = match status_time(request, "beginRefreshAt") {
        None => {
            return causes.required(
                &field,
                "must be present and in the range [notbefore+10min, notafter-10min]",
            );
        }
        Some(at) if at < from + MARGIN => "after status.notBefore",
        Some(at) if at > to - MARGIN => "before status.notAfter",
        Some(_) => return,
    };
    causes.invalid(
        &field,
        text(status, "beginRefreshAt"),
        &format!("must be at least 10 minutes {bound}"),
    );
}

/// Validates an issued chain against the request. Returns its `notBefore` and `notAfter`.
fn validity(request: &Object, chain: &str) -> Result<(i64, i64), String> {
    let blocks = x509::blocks(chain.as_bytes())?;
    let first =
        blocks.first().ok_or("issued certificate chain must contain at least one certificate")?;
    if blocks.iter().any(|block| block.label != CERTIFICATE) {
        return Err(
            "issued certificate chain must consist entirely of CERTIFICATE PEM blocks".into()
        );
    }
    let leaf = x509::certificate(&first.contents)
        .ok_or("leaf certificate does not parse as valid X.509")?;
    for block in &blocks[1..] {
        x509::certificate(&block.contents)
            .ok_or("intermediate certificate does not parse as valid X.509")?;
    }
    check_names(&leaf)?;
    if leaf.public_key().raw != Request::from_der(&stub(request))?.public_key {
        return Err("leaf certificate was not issued to the requested public key".into());
    }
    let from = leaf.validity().not_before.timestamp();
    let to = leaf.validity().not_after.timestamp();
    match lifetime_max(request) {
        _ if to - from < HOUR => Err("leaf certificate lifetime must be >= 1 hour".into()),
        most if to - from > most => {
            Err(format!("leaf certificate lifetime must be <= spec.maxExpirationSeconds ({most})"))
        }
        _ => Ok((from, to)),
    }
}

fn check_names(leaf: &X509Certificate<'_>) -> Result<(), &'static str> {
    let Ok(Some(names)) = leaf.subject_alternative_name() else { return Ok(()) };
    names.value.general_names.iter().try_for_each(|name| match name {
        GeneralName::DNSName("") => Err("leaf certificate should not contain empty DNSName"),
        GeneralName::DNSName(name) if name.contains("..") => {
            Err("leaf certificate's DNSName should not contain '..'")
        }
        GeneralName::DNSName(name) if name.trim_matches('.') != *name => {
            Err("leaf certificate's DNSName should not start or end with '.'")
        }
        GeneralName::RFC822Name(address) if !address.trim_matches('@').contains('@') => {
            Err("leaf certificate should not contain invalid EmailAddress")
        }
        _ => Ok(()),
    })
}

const LAYOUT: Layout = Layout {
    columns: &[
        column("Name"),
        column("PodName"),
        column("ServiceAccountName"),
        column("NodeName"),
        column("SignerName"),
        column("State"),
        column("UnverifiedUserAnnotations"),
    ],
    cells: |request, _| {
        let spec = &request["spec"];
        let mut cells = vec![name(request)];
        cells.extend(
            ["podName", "serviceAccountName", "nodeName", "signerName"]
                .map(|field| Value::from(text(spec, field))),
        );
        cells.push(decision(request).map_or("Pending", |condition| text(condition, "type")).into());
        let pairs = entries(spec, "unverifiedUserAnnotations")
            .map(|(key, value)| format!("{key}={}", value.as_str().unwrap_or("")));
        cells.push(joined(&pairs.collect::<Vec<_>>(), "<none>"));
        cells
    },
};
