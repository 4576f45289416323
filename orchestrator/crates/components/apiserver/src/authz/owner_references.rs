//! The admission plugin `OwnerReferencesPermissionEnforcement`. An owner reference can get its
//! object deleted, or delay its owner's deletion, so the writer needs the permission for that.

use serde_json::Value;

use super::Authorizer;
use api::Status;
use api::kinds::POD;
use api::rbac::Attributes;
use registry::{Attempt, Subresource};

const OWNERS: &str = "/metadata/ownerReferences";

impl Authorizer {
    pub(super) async fn check_owner_references(&self, attempt: &Attempt<'_>) -> Result<(), Status> {
        let Attempt { kind, part, before, .. } = *attempt;
        let old = before.map(|before| before.items(OWNERS)).unwrap_or_default();
        let new = attempt.object().items(OWNERS);
        if old == new || (kind == &*POD && part == Subresource::Status) {
            return Ok(());
        }

        if let Some(before) = before {
            let delete = Attributes::on("delete", kind, attempt.namespace(), before.name());
            let delete = Attributes { subresource: part.name(), ..delete };
            let why = "cannot set an ownerRef on a resource you can't delete";
            self.require_for_owner(attempt, &delete, why).await?;
        }

        for owner in new {
            if blocks(owner) && !old.iter().any(|was| was["uid"] == owner["uid"] && blocks(was)) {
                self.check_blocked_owner(attempt, owner).await?;
            }
        }
        Ok(())
    }

    async fn check_blocked_owner(
        &self,
        attempt: &Attempt<'_>,
        owner: &Value,
    ) -> Result<(), Status> {
        let [version, kind, name] =
            ["apiVersion", "kind", "name"].map(|field| owner[field].as_str().unwrap_or_default());
        let kinds = self.registry.catalog().now();
        let Some(kind) = kinds.of(version, kind) else {
            let any = Attributes { group: "*", resource: "*", name: "*", ..Attributes::default() };
            let finalize = Attributes { verb: "update", subresource: "finalizers", ..any };
            if self.decide(attempt.actor, &finalize).await?.allowed {
                return Ok(());
            }
            return Err(attempt.forbidden(&format!(
                "cannot set blockOwnerDeletion in this case because cannot find RESTMapping for \
                 APIVersion {version} Kind {kind}: no matches for kind {kind:?} in version {version:?}"
            )));
        };

        let namespace = if kind.namespaced { attempt.namespace() } else { "" };
        let update = Attributes::on("update", kind, namespace, name);
        let finalize = Attributes { subresource: "finalizers", ..update };
        let why = "cannot set blockOwnerDeletion if an ownerReference refers to a resource you \
                   can't set finalizers on";
        self.require_for_owner(attempt, &finalize, why).await
    }

    async fn require_for_owner(
        &self,
        attempt: &Attempt<'_>,
        needed: &Attributes<'_>,
        why: &str,
    ) -> Result<(), Status> {
        let decision = self.decide(attempt.actor, needed).await?;
        if decision.allowed {
            return Ok(());
        }
        // Suites compare the text, in which upstream prints its absent error.
        Err(attempt.forbidden(&format!("{why}: {}, <nil>", decision.reason)))
    }
}

fn blocks(owner: &Value) -> bool {
    owner["blockOwnerDeletion"] == true
}
