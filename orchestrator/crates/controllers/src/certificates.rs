//! CertificateSigningRequests: those of nodes are approved where a role allows it, approved ones
//! are signed if they name one of the cluster's three signers, and old ones are deleted.

use std::sync::Arc;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};

use api::kinds::CERTIFICATE_SIGNING_REQUEST as CSR;
use api::kinds::certificates::request::{
    CLIENT_SIGNER, NODE_CLIENT_SIGNER, NODE_SERVER_SIGNER, issued, parse,
};
use api::kinds::certificates::signer;
use api::rbac::Attributes;
use api::table::texts;
use api::user::{NODE_PREFIX, NODES};
use api::x509::Request;
use api::{Key, Object, Status, bytes, time};
use client::api::exactly;
use client::rbac::Rbac;
use client::{AnyCache, Api, Context, Controller, Error, Next, Work};
use pki::Signer;
use registry::{Actor, Part};

const LIFE_MAX_SECONDS: i64 = 365 * 24 * 3600;
/// How long a request stays once it is decided, and how long undecided.
const KEPT_DECIDED: SignedDuration = SignedDuration::from_hours(1);
const KEPT_PENDING: SignedDuration = SignedDuration::from_hours(24);
/// When a node's request is looked at again for which no role was found.
const RECHECK: Duration = Duration::from_secs(10);

/// See the module's text.
pub(super) struct Certificates {
    requests: Arc<dyn AnyCache>,
    rbac: Rbac,
    signer: Option<Signer>,
}

impl Certificates {
    pub(super) fn new(context: &Context, signer: Option<Signer>) -> (Self, Work<Key>) {
        let (work, requests) = (Work::default(), context.caches.any(&CSR));
        super::follow(&*requests, &work);
        (Self { requests, rbac: Rbac::new(context), signer }, work)
    }

    /// Why a node's request is approved, if it is.
    fn approval(&self, object: &Object, request: &Request) -> Option<String> {
        let user = object.text("/spec/username").unwrap_or_default().to_owned();
        let asker = Actor { user, groups: texts(object.items("/spec/groups")), ..Actor::default() };
        let renewal = (asker.user == request.common_name).then_some(("selfnodeclient", "self "));
        let (_, whose) =
            renewal.into_iter().chain([("nodeclient", "")]).find(|(subresource, _)| {
                let wanted = Attributes { subresource, ..Attributes::on("create", &CSR, "", "") };
                self.rbac.decide(&asker, &wanted).allowed
            })?;
        Some(format!("Auto approving {whose}kubelet client certificate after SubjectAccessReview."))
    }

    fn sign(&self, object: &Object, request: &Request) -> Result<String, String> {
        let signer =
            self.signer.as_ref().ok_or("the controllers do not have the authority's key")?;
        let life = object.int("/spec/expirationSeconds").unwrap_or(i64::MAX).min(LIFE_MAX_SECONDS);
        signer.sign(request, &texts(object.items("/spec/usages")), life)
    }
}

impl Controller for Certificates {
    type Key = Key;
    const NAME: &'static str = "certificate-controller";

    fn keys(&self) -> Vec<Key> {
        self.requests.keys()
    }

    async fn reconcile(&self, key: &Key, api: &Api) -> Result<Next, Error> {
        let Some(mut object) = api.get(&CSR, key).await? else { return Ok(Next::Await) };
        if is_old(&object, api.now()) {
            return api.delete(&CSR, key, &exactly(object.uid())).await.map(|()| Next::Await);
        }
        let ours =
            [CLIENT_SIGNER, NODE_CLIENT_SIGNER, NODE_SERVER_SIGNER].contains(&signer(&object));
        if !ours || decision(&object).is_some() {
            return Ok(Next::Await);
        }
        let approved = object.condition("Approved").is_some();
        match checked(&object) {
            Ok(request) if approved => {
                let certificate = self.sign(&object, &request).map_err(Status::internal)?;
                object.set("/status/certificate", bytes::encode(certificate.as_bytes()));
            }
            Err(why) if approved => {
                object.set_condition(condition("Failed", "SignerValidationFailure", why))
            }
            Ok(request) if signer(&object) == NODE_CLIENT_SIGNER => {
                self.rbac.wait_for(object.resource_version().unwrap_or(0)).await;
                let Some(why) = self.approval(&object, &request) else {
                    return Ok(Next::After(RECHECK));
                };
                object.set_condition(condition("Approved", "AutoApproved", why));
            }
            _ => return Ok(Next::Await),
        }
        // With the revision that was read, so that nothing is written over another request.
        let replace = |stored: &mut Object| {
            stored.clone_from(&object);
            Ok(())
        };
        api.modify(&CSR, key, if approved { Part::Status } else { Part::Approval }, replace)
            .await?;
        Ok(Next::Await)
    }
}

fn condition(kind: &str, reason: &str, message: String) -> Value {
    json!({"type": kind, "status": "True", "reason": reason, "message": message})
}

/// The condition with which a request has ended.
fn decision(object: &Object) -> Option<&Value> {
    let signed = object.condition("Approved").filter(|_| !issued(object).is_empty());
    object.condition("Denied").or_else(|| object.condition("Failed")).or(signed)
}

fn is_old(object: &Object, now: Timestamp) -> bool {
    let updated = |condition: &Value| condition["lastUpdateTime"].as_str().and_then(time::parse);
    let (since, kept) = match (decision(object), object.condition("Approved")) {
        (Some(decided), _) => (updated(decided), KEPT_DECIDED),
        (None, Some(approved)) => (updated(approved), KEPT_PENDING),
        (None, None) => (object.creation_timestamp(), KEPT_PENDING),
    };
    since.is_some_and(|since| now.duration_since(since) > kept)
}

/// The request, if its signer issues such certificates.
fn checked(object: &Object) -> Result<Request, String> {
    let (request, mut usages) = (parse(object)?, texts(object.items("/spec/usages")));
    let serves = signer(object) == NODE_SERVER_SIGNER;
    let purpose = if serves { "server auth" } else { "client auth" };
    let signs = usages.iter().any(|usage| usage == "digital signature");
    usages.retain(|usage| usage != "digital signature" && usage != "key encipherment");
    if signer(object) == CLIENT_SIGNER {
        return match usages.iter().find(|usage| *usage != purpose) {
            Some(other) => Err(format!("invalid usage for client certificate: {other}")),
            None if usages.is_empty() => {
                Err(format!("missing required usage for client certificate: {purpose}"))
            }
            None => Ok(request),
        };
    }
    let forbidden = request.name_types.iter().find(|kind| !serves || !["DNS", "IP"].contains(kind));
    Err(match forbidden {
        _ if request.organizations != [NODES] => format!("subject organization is not {NODES}"),
        Some(kind) => format!("{kind} subjectAltNames are not allowed"),
        _ if serves && request.name_types.is_empty() => {
            "DNS or IP subjectAltName is required".into()
        }
        _ if !request.common_name.starts_with(NODE_PREFIX) => {
            format!("subject common name does not begin with {NODE_PREFIX}")
        }
        _ if !signs || usages != [purpose] => {
            format!("usages did not match [digital signature key encipherment {purpose}]")
        }
        _ => return Ok(request),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_signer_has_a_day_from_the_approval() {
        let hour = |nth| Timestamp::UNIX_EPOCH + SignedDuration::from_hours(nth);
        let first_old = |request: &Object| (0..99).find(|nth| is_old(request, hour(*nth)));
        let mut request = Object::new(&CSR, &Key::cluster("a"));
        request.set("/metadata/creationTimestamp", time::seconds(hour(0)));
        assert_eq!(first_old(&request), Some(25));
        request
            .set_condition(json!({"type": "Approved", "lastUpdateTime": time::seconds(hour(20))}));
        assert_eq!(first_old(&request), Some(45));
        request.set("/status/certificate", bytes::encode(b"issued"));
        assert_eq!(first_old(&request), Some(22));
    }
}
