//! Permissions that depend on the written object, chiefly RBAC's prevention of privilege
//! escalation.

use futures_util::future::BoxFuture;

use super::{Authorizer, node_restriction};
use api::kinds::{CLUSTER_ROLE, POD, POD_CERTIFICATE_REQUEST, RESOURCE_CLAIM, ROLE, SERVICE_CIDR};
use api::rbac::{self, Attributes, Rule};
use api::status::quoted;
use api::user::MASTERS;
use api::{Object, Status};
use controller_runtime::view::rbac::{ClusterRole, RoleBinding};
use registry::{Actor, Attempt, Plugin, Validator};

/// The fields that a garbage collector writes; changing them grants nothing.
const OF_GARBAGE_COLLECTION: &[&str] = &["/metadata/ownerReferences", "/metadata/finalizers"];

impl Validator for Authorizer {
    fn allows<'a>(
        &'a self,
        user: &'a Actor,
        attributes: &'a Attributes<'a>,
    ) -> BoxFuture<'a, Result<(bool, String), Status>> {
        Box::pin(async {
            self.decide(user, attributes).await.map(|decision| (decision.allowed, decision.reason))
        })
    }

    fn validate<'a>(&'a self, attempt: &'a Attempt<'a>) -> BoxFuture<'a, Result<(), Status>> {
        Box::pin(self.admit(attempt))
    }
}

impl Authorizer {
    async fn admit(&self, attempt: &Attempt<'_>) -> Result<(), Status> {
        let Attempt { actor, kind, before, after, .. } = *attempt;
        if let Some(node) = actor.node()
            && self.registry.is_enabled(Plugin::NodeRestriction)
        {
            if let Some(why) = node_restriction::refusal(node, attempt) {
                return Err(attempt.forbidden(&why));
            }
            if kind == &*POD_CERTIFICATE_REQUEST {
                Box::pin(self.restrict_certificate(node, attempt)).await?;
            }
            if kind == &*POD && before.is_none() {
                Box::pin(self.restrict_mirror(node, attempt)).await?;
            }
            Box::pin(self.restrict_traffic(node, attempt)).await?;
        }
        if kind == &*SERVICE_CIDR {
            Box::pin(self.check_service_ranges(attempt)).await?;
        }

        if actor.is_in(MASTERS) {
            return Ok(());
        }
        let Some(after) = after else { return Ok(()) };
        if before.is_none() {
            // An update or an apply can create too.
            let create = Attributes::on("create", kind, attempt.namespace(), after.name());
            self.require(actor, &create).await?;
        }
        if self.compatibility.checks_owner_references {
            Box::pin(self.check_owner_references(attempt)).await?;
        }

        let matters =
            || before.is_none_or(|before| !equal_except(before, after, OF_GARBAGE_COLLECTION));
        match (kind.group.as_str(), kind.kind.ends_with("Binding")) {
            ("rbac.authorization.k8s.io", true) if matters() => self.check_binding(attempt).await,
            ("rbac.authorization.k8s.io", false) if matters() => self.check_role(attempt).await,
            ("certificates.k8s.io", _) if matters() => self.check_signer(attempt).await,
            _ if kind == &*RESOURCE_CLAIM => Box::pin(self.check_claim_status(attempt)).await,
            _ => Ok(()),
        }
    }

    async fn check_role(&self, attempt: &Attempt<'_>) -> Result<(), Status> {
        // The request that creates an object has no name that a rule could match.
        let name = attempt.before.map_or("", Object::name);
        let escalate = Attributes::on("escalate", attempt.kind, attempt.namespace(), name);
        if self.decide(attempt.actor, &escalate).await?.allowed {
            return Ok(());
        }
        let role: ClusterRole = attempt.object().typed().map_err(Status::internal)?;
        self.check_held(attempt, &role.rules)?;
        let mut sides = attempt.before.into_iter().chain(attempt.after);
        if sides.any(|role| !role.items("/aggregationRule/clusterRoleSelectors").is_empty()) {
            let why = "must have cluster-admin privileges to use the aggregationRule";
            self.check_held(attempt, &Rule::everything()).map_err(|_| attempt.forbidden(why))?;
        }
        Ok(())
    }

    async fn check_binding(&self, attempt: &Attempt<'_>) -> Result<(), Status> {
        let binding: RoleBinding = attempt.object().typed().map_err(Status::internal)?;
        let role = &binding.role_ref;
        let namespace = attempt.namespace();
        let kind = if role.kind == ROLE.kind { &*ROLE } else { &*CLUSTER_ROLE };
        let bind = Attributes::on("bind", kind, namespace, &role.name);
        if self.decide(attempt.actor, &bind).await?.allowed {
            return Ok(());
        }
        let checked = self.rbac.with_role(role, namespace, |rules| self.check_held(attempt, rules));
        checked.unwrap_or_else(|| Err(Status::not_found(kind, &role.name)))
    }

    fn check_held(&self, attempt: &Attempt<'_>, granted: &[Rule]) -> Result<(), Status> {
        let (held, errors) = self.rbac.rules(attempt.actor, attempt.namespace());
        let missing = rbac::uncovered(&held, granted).ok_or_else(|| {
            attempt.forbidden("the role grants too many permissions to compare with those held")
        })?;
        if missing.is_empty() {
            return Ok(());
        }
        let mut why = format!(
            "user {:?} (groups={}) is attempting to grant RBAC permissions not currently held:\n{}",
            attempt.actor.user,
            quoted(&attempt.actor.groups),
            rbac::describe(&missing)
        );
        if !errors.is_empty() {
            why = format!("{why}; resolution errors: [{}]", errors.join(", "));
        }
        Err(attempt.forbidden(&why))
    }
}

/// Whether a change touches only these fields.
pub(super) fn equal_except(before: &Object, after: &Object, fields: &[&str]) -> bool {
    let mut rest = after.clone();
    fields.iter().chain(&["/metadata/managedFields"]).for_each(|field| rest.copy(before, field));
    rest == *before
}
