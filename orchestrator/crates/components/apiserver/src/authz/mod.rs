//! Authorization.
//!
//! A request is allowed if its user is in `system:masters`, is a component doing its work
//! ([`components`], [`node`]), or has a role for it ([`Rbac`]). There are no deny rules.
//! Permissions that depend on the written object are checked in the write path ([`admission`]).
//!
//! Roles are read from caches. Before a request is denied, the caches catch up with the store, so
//! that a permission applies as soon as it is granted.

mod admission;
mod components;
mod devices;
mod logs;
mod node;
mod node_addresses;
mod node_restriction;
mod node_traffic;
mod owner_references;
mod service_ranges;
mod signers;

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use super::memo::Memo;
use api::Status;
use api::rbac::{Attributes, Rule};
use api::user::MASTERS;
use master_runtime::Context;
use master_runtime::rbac::{Decision, Grant, Rbac};
use node_addresses::NodeAddresses;
use registry::annotations::{annotate, is_audited};
use registry::{Actor, Registry};

/// How long a refusal waits for the newest roles.
const CATCH_UP: Duration = Duration::from_secs(5);

/// The union of the component, node and RBAC authorizers.
pub(crate) struct Authorizer {
    registry: Registry,
    rbac: Rbac,
    pub(crate) addresses: NodeAddresses,
    /// Whether the bootstrap roles are written.
    bootstrapped: watch::Receiver<bool>,
    compatibility: crate::Compatibility,
    /// The audiences of tokens that stand for this server.
    audiences: Vec<String>,
}

impl Authorizer {
    pub(crate) fn new(context: &Context, config: &crate::Config) -> Self {
        Self {
            registry: context.registry.clone(),
            rbac: Rbac::new(context),
            addresses: NodeAddresses::new(context),
            bootstrapped: config.bootstrapped.subscribe(),
            compatibility: config.compatibility,
            audiences: config.token_keys.issuers().audiences.clone(),
        }
    }

    /// Whether the user may make the request.
    pub(crate) async fn decide(
        &self,
        user: &Actor,
        attributes: &Attributes<'_>,
    ) -> Result<Decision, Status> {
        if self.allows_without_roles(user, attributes) {
            return Ok(Decision { allowed: true, reason: String::new() });
        }

        let decision = self.rbac.decide(user, attributes);
        if decision.allowed {
            return Ok(decision);
        }

        // This may read the store, so it comes after the cached roles.
        let as_node = match user.node().filter(|node| !node.is_empty()) {
            Some(node) if !self.compatibility.is_node_authorizer_disabled => {
                Box::pin(self.decide_for_node(node, attributes)).await?
            }
            _ => Decision::default(),
        };
        if as_node.allowed {
            return Ok(as_node);
        }

        // Before a refusal, ask again with the newest roles.
        Box::pin(self.catch_up()).await?;
        let decision = self.rbac.decide(user, attributes);
        Ok(if decision.allowed || as_node.reason.is_empty() { decision } else { as_node })
    }

    /// Whether the cached roles allow the request. It reads nothing, so it can filter a long list.
    pub(crate) fn roles_allow(&self, user: &Actor, attributes: &Attributes<'_>) -> bool {
        self.may_do_everything(user) || self.rbac.allows(user, attributes)
    }

    /// Whether the fixed rules for administrators, components and nodes allow the request.
    fn allows_without_roles(&self, user: &Actor, attributes: &Attributes<'_>) -> bool {
        self.may_do_everything(user)
            || components::allowed(user, attributes)
            || (!self.compatibility.is_node_authorizer_disabled && node::allowed(user, attributes))
    }

    fn may_do_everything(&self, user: &Actor) -> bool {
        self.compatibility.always_allows || user.is_in(MASTERS)
    }

    /// Whether a request needs no [`Self::require`]: the fixed rules or the cached roles allow it, and
    /// no audit log asks why. The role that allowed the connection's last request is tried first.
    pub(crate) fn allows_at_once(
        &self,
        user: &Arc<Actor>,
        attributes: &Attributes<'_>,
        last_grant: &Memo<Grant>,
    ) -> bool {
        if is_audited() {
            return false;
        }

        let generation = self.rbac.generation();
        if last_grant.with(user, generation, |grant| grant.allows(attributes)) == Some(true)
            || self.allows_without_roles(user, attributes)
        {
            return true;
        }

        let Some(grant) = self.rbac.grant(user, attributes) else { return false };
        last_grant.set(user, generation, grant);
        true
    }

    /// Fails with 403 unless the user may make the request, and annotates the audit event.
    pub(crate) async fn require(
        &self,
        user: &Actor,
        attributes: &Attributes<'_>,
    ) -> Result<(), Status> {
        let Decision { allowed, reason } = self.decide(user, attributes).await?;
        annotate("authorization.k8s.io/decision", if allowed { "allow" } else { "forbid" });
        annotate("authorization.k8s.io/reason", &reason);
        if allowed { Ok(()) } else { Err(attributes.forbidden(&user.user, &reason)) }
    }

    /// The rules of the user's roles in a namespace, and the errors from resolving them.
    pub(crate) async fn rules(
        &self,
        user: &Actor,
        namespace: &str,
    ) -> Result<(Vec<Rule>, Vec<String>), Status> {
        self.catch_up().await?;
        Ok(self.rbac.rules(user, namespace))
    }

    /// Returns once the bootstrap roles are written.
    pub(crate) async fn bootstrapped(&self) {
        // An error means that the server stops.
        let _ = self.bootstrapped.clone().wait_for(|done| *done).await;
    }

    /// Waits for the newest roles. Clients do not retry a 403, so none may come from a stale cache.
    async fn catch_up(&self) -> Result<(), Status> {
        let newest = tokio::time::timeout(CATCH_UP, async {
            self.bootstrapped().await;
            self.rbac.wait_for(self.registry.newest_revision().await?).await;
            Ok(())
        });
        newest.await.unwrap_or_else(|_| Err(Status::unavailable("the roles cannot be read")))
    }
}
