//! Who may approve, sign or attest for a signer: those verbs on the resource `signers`.

use super::Authorizer;
use api::Status;
use api::kinds::CLUSTER_TRUST_BUNDLE;
use api::kinds::certificates::signer;
use api::rbac::Attributes;
use registry::{Attempt, Subresource};

impl Authorizer {
    pub(super) async fn check_signer(&self, attempt: &Attempt<'_>) -> Result<(), Status> {
        let Attempt { actor, kind, part: subresource, before, .. } = *attempt;
        let object = attempt.object();
        let same_status =
            || before.is_some_and(|before| before.get("/status") == object.get("/status"));
        let signer = signer(object);
        let (verb, what) = match subresource {
            Subresource::Approval => ("approve", "requests with"),
            Subresource::Status if !same_status() => ("sign", "requests with"),
            _ if kind == &*CLUSTER_TRUST_BUNDLE && !signer.is_empty() => ("attest", "for"),
            _ => return Ok(()),
        };
        let of_domain = format!("{}/*", signer.split('/').next().unwrap_or_default());
        for name in [signer, &of_domain] {
            let attributes =
                Attributes { resource: "signers", ..Attributes::on(verb, kind, "", name) };
            if self.decide(actor, &attributes).await?.allowed {
                return Ok(());
            }
        }
        Err(attempt
            .forbidden(&format!("user not permitted to {verb} {what} signerName {signer:?}")))
    }
}
