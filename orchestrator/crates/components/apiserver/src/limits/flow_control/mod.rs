//! API Priority and Fairness: which request executes next when the server is busy.
//!
//! ```text
//! request ─▶ flow schema ─▶ priority level: queue ─▶ seats ─▶ pacer ─▶ authorization, handler
//! ```
//!
//! The first schema that matches a request names its level ([`spec`]). Each level has seats of its
//! own, so a flood in one delays no other, and shares them fairly among flows ([`queue_set`]). Idle
//! seats are lent ([`borrowing`]). A request that finds a free seat starts without a task switch.

mod spec;
mod queue_set;
mod borrowing;
mod retry_after;
mod width;
mod pacer;
mod level;
mod config;
mod response;
mod objects;
mod controller;
mod report;
mod dump;
#[cfg(test)]
mod tests;

use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::RwLock;

pub(crate) use self::config::UserRules;
use self::config::{Config, Schema};
use self::level::{Entry, Phase, Seat};
use self::queue_set::Flow;
pub(crate) use self::response::InitialEvents;
use self::width::{ListSize, ListSizes};
use crate::memo::Memo;
use crate::route::Query;
use api::rbac::Attributes;
use api::{Object, Status};
use registry::Actor;
use streams::shares::Owner;

/// The default schemas of the teams' requests. Their flows are capped, and the service accounts of a
/// namespace are one flow. The schemas that an administrator adds work as upstream's.
const TEAM_SCHEMAS: [&str; 2] = ["service-accounts", "global-default"];

/// The flow control of one server.
pub(crate) struct FlowControl {
    is_enabled: bool,
    /// The schemas and levels in force; none if flow control is disabled.
    config: RwLock<Config>,
    /// Counts the updates of `config`, under its lock.
    generation: AtomicU64,
    flow_hasher: RandomState,
    list_sizes: ListSizes,
}

/// What flow control needs to know of a request.
pub(crate) struct RequestDigest<'a> {
    pub(crate) actor: &'a Arc<Actor>,
    pub(crate) attributes: Attributes<'a>,
    pub(crate) verb: &'static str,
    pub(crate) path: &'a str,
    pub(crate) query: &'a Query,
}

/// A request's flow schema and owner.
pub(crate) struct Classification {
    /// `None` if flow control is disabled.
    schema: Option<Arc<Schema>>,
    /// Set only in one of [`TEAM_SCHEMAS`].
    owner: Option<Arc<Owner>>,
}

impl Classification {
    /// The team whose CPU time the request uses. Leaders stay elected whatever their team does, and
    /// a schema that an administrator has added exempts its requests.
    pub(super) fn team(&self, attributes: &Attributes<'_>) -> Option<&Owner> {
        let owner = self.owner.as_deref()?;
        if matches!(owner, Owner::Cluster) || is_lease(attributes) { None } else { Some(owner) }
    }
}

/// A request's schema and seats, which pass to its response.
#[derive(Default)]
pub(crate) struct Ticket {
    schema: Option<Arc<Schema>>,
    seat: Option<Seat>,
    list_size: Option<ListSize>,
    is_watch: bool,
}

impl Ticket {
    pub(crate) fn without_seat(class: Classification) -> Self {
        Self { schema: class.schema, ..Self::default() }
    }

    pub(crate) fn has_seat(&self) -> bool {
        self.seat.is_some()
    }
}

impl FlowControl {
    /// Starts with the default objects, which are in force until the stored ones are read.
    pub(crate) fn new(is_enabled: bool) -> Self {
        let mut config = Config::default();
        if is_enabled {
            let [levels, schemas] = objects::defaults();
            config.update(&levels, &schemas);
        }
        Self {
            is_enabled,
            config: RwLock::new(config),
            generation: AtomicU64::new(0),
            flow_hasher: RandomState::new(),
            list_sizes: ListSizes::new(),
        }
    }

    /// Puts these objects in force.
    fn update(&self, levels: &[Object], schemas: &[Object]) {
        let mut config = self.config.write();
        self.generation.fetch_add(1, Ordering::Release);
        config.update(levels, schemas);
    }

    /// Classifies a request by the rules of its user, which `known` keeps for the next request.
    pub(crate) fn classify(
        &self,
        actor: &Arc<Actor>,
        attributes: &Attributes<'_>,
        known: &Memo<UserRules>,
    ) -> Classification {
        let generation = self.generation.load(Ordering::Acquire);
        if let Some(class) = known.with(actor, generation, |rules| rules.classify(attributes)) {
            return class;
        }

        let rules = self.config.read().rules_of(actor);
        let class = rules.classify(attributes);
        known.set(actor, generation, rules);
        class
    }

    /// Waits for seats, or fails with 429 after `wait_max`. Either way `ticket` tells how the request
    /// was classified.
    pub(super) async fn admit(
        &self,
        request: &RequestDigest<'_>,
        class: Classification,
        wait_max: Duration,
        ticket: &mut Ticket,
    ) -> Result<(), Status> {
        let RequestDigest { actor, verb, path, query, .. } = *request;
        let attributes = &request.attributes;
        ticket.schema = class.schema;
        let Some(schema) = &ticket.schema else { return Ok(()) };

        ticket.is_watch = verb == "watch";
        ticket.list_size = self.list_sizes.of(attributes, query);
        let seats = ticket.list_size.as_ref().map_or(1, ListSize::seats);

        let distinguisher = schema.spec.distinguisher(actor, attributes);
        let is_by_user = distinguisher == actor.user;
        let is_capped = class.owner.is_some() && is_by_user;
        let hash = if is_capped && let Some(Owner::Namespace(namespace)) = class.owner.as_deref() {
            self.flow_hasher.hash_one(namespace)
        } else {
            self.flow_hasher.hash_one((&schema.name, distinguisher))
        };

        let entry = Entry {
            schema: Arc::clone(schema),
            distinguisher: (!is_by_user).then(|| distinguisher.to_owned()),
            actor: Arc::clone(actor),
            verb,
            path: path.to_owned(),
            phase: Phase::Executing,
        };
        let seat = schema.level.add(Flow { hash, is_capped }, seats, entry)?;
        ticket.seat = Some(seat.wait(is_lease(attributes), wait_max).await?);
        Ok(())
    }
}

/// Whether a request is for one Lease, as in leader election and the heartbeats of nodes.
fn is_lease(attributes: &Attributes<'_>) -> bool {
    (attributes.group, attributes.resource) == ("coordination.k8s.io", "leases")
        && !attributes.name.is_empty()
}
