//! Admission of certificate requests. A CertificateSigningRequest records its requester and may not
//! ask for `system:masters`. A pod's certificate must be valid from the time of issue.

use serde_json::json;

use super::Attempt;
use crate::Actor;
use api::kinds::certificates::pod_request::status_time;
use api::kinds::certificates::request::{CLIENT_SIGNER, parse};
use api::kinds::certificates::signer;
use api::kinds::{CERTIFICATE_SIGNING_REQUEST, POD_CERTIFICATE_REQUEST};
use api::user::MASTERS;
use api::{Object, Status, validate};

pub(super) fn record_requester(actor: &Actor, request: &mut Object) {
    let truth = Object::from_value(json!({"spec": actor})).expect("written as an object");
    for field in ["/spec/username", "/spec/uid", "/spec/groups", "/spec/extra"] {
        request.copy(&truth, field);
    }
}

/// A certificate cannot be revoked, and no role limits `system:masters`.
pub(super) fn check_subject(attempt: &Attempt<'_>) -> Result<(), Status> {
    let is_new = attempt.kind == &*CERTIFICATE_SIGNING_REQUEST && attempt.before.is_none();
    if is_new
        && signer(attempt.object()) == CLIENT_SIGNER
        && parse(attempt.object())
            .is_ok_and(|own| own.organizations.iter().any(|group| group == MASTERS))
    {
        let why = format!("use of {CLIENT_SIGNER} signer with {MASTERS} group is not allowed");
        return Err(attempt.forbidden(&why));
    }
    Ok(())
}

/// Checks `notBefore` here because the kind's own validation has no clock.
pub(super) fn check_start(attempt: &Attempt<'_>) -> Result<(), Status> {
    const SKEW_SECONDS: i64 = 300;
    let (request, start) = (attempt.object(), |request: &Object| status_time(request, "notBefore"));
    if attempt.kind == &*POD_CERTIFICATE_REQUEST
        && attempt.before.and_then(start).is_none()
        && start(request).is_some_and(|at| (at - crate::now().as_second()).abs() >= SKEW_SECONDS)
    {
        let why = "must be set to within 5 minutes of kube-apiserver's current time";
        let cause =
            validate::invalid_value("status.notBefore", &request["status"]["notBefore"], why);
        return Err(Status::invalid(attempt.kind, request.name(), vec![cause]));
    }
    Ok(())
}
