//! Who may do what.
//!
//! A request is allowed if its user is in `system:masters`, is a component doing its work
//! ([`components`], [`node`]), or has a role for it ([`Rbac`]). Nothing denies.
//! What depends on the object that is written is checked in the write path ([`admission`]).
//!
//! Roles are read from caches. Before a refusal these catch up with the store, so that a
//! permission holds from the moment at which it was granted.

mod admission;
mod components;
mod devices;
mod node;
mod node_restriction;
mod signers;

use std::time::Duration;

use tokio::sync::watch;

use api::Status;
use api::rbac::{Attributes, Rule};
use api::user::MASTERS;
use client::Context;
use client::rbac::{Decision, Rbac};
use registry::annotations::annotate;
use registry::{Actor, Registry};

/// How long a refusal waits for the newest roles.
const CATCH_UP: Duration = Duration::from_secs(5);

/// See the module's text.
pub(crate) struct Authorizer {
    registry: Registry,
    rbac: Rbac,
    /// Whether the roles that every cluster has are written.
    bootstrapped: watch::Receiver<bool>,
}

impl Authorizer {
    pub(crate) fn new(context: &Context, bootstrapped: watch::Receiver<bool>) -> Self {
        Self { registry: context.registry.clone(), rbac: Rbac::new(context), bootstrapped }
    }

    /// Whether the user may.
    pub(crate) async fn decide(
        &self,
        user: &Actor,
        wanted: &Attributes<'_>,
    ) -> Result<Decision, Status> {
        if user.is_in(MASTERS) || components::allowed(user, wanted) {
            return Ok(Decision { allowed: true, reason: String::new() });
        }
        let decision = self.rbac.decide(user, wanted);
        if decision.allowed {
            return Ok(decision);
        }
        let as_node = match user.node().filter(|node| !node.is_empty()) {
            Some(node) => Box::pin(self.decide_for_node(node, wanted)).await?,
            None => Decision::default(),
        };
        if as_node.allowed {
            return Ok(as_node);
        }
        Box::pin(self.catch_up()).await?;
        let decision = self.rbac.decide(user, wanted);
        Ok(if decision.allowed || as_node.reason.is_empty() { decision } else { as_node })
    }

    /// Refuses unless the user may.
    pub(crate) async fn require(
        &self,
        user: &Actor,
        wanted: &Attributes<'_>,
    ) -> Result<(), Status> {
        let Decision { allowed, reason } = self.decide(user, wanted).await?;
        annotate("authorization.k8s.io/decision", if allowed { "allow" } else { "forbid" });
        annotate("authorization.k8s.io/reason", &reason);
        if allowed { Ok(()) } else { Err(wanted.forbidden(&user.user, &reason)) }
    }

    /// The rules of the user's roles in a namespace, and what could not be resolved.
    pub(crate) async fn rules(
        &self,
        user: &Actor,
        namespace: &str,
    ) -> Result<(Vec<Rule>, Vec<String>), Status> {
        self.catch_up().await?;
        Ok(self.rbac.rules(user, namespace))
    }

    /// Returns once the roles that every cluster has are written.
    pub(crate) async fn bootstrapped(&self) {
        // An error means that the server stops.
        let _ = self.bootstrapped.clone().wait_for(|done| *done).await;
    }

    /// A client gives up on a 403, so none is made from roles that may be out of date.
    async fn catch_up(&self) -> Result<(), Status> {
        let newest = tokio::time::timeout(CATCH_UP, async {
            self.bootstrapped().await;
            self.rbac.wait_for(self.registry.newest_revision().await?).await;
            Ok(())
        });
        newest.await.unwrap_or_else(|_| Err(Status::unavailable("the roles cannot be read")))
    }
}
