//! The flow schemas and priority levels in force. A level keeps its requests when its object
//! changes, and a schema its metrics.

use std::collections::BTreeMap;
use std::sync::Arc;

use http::HeaderValue;
use serde::de::DeserializeOwned;

use super::borrowing::{self, Bounds};
use super::level::Level;
use super::report::SchemaMetrics;
use super::spec::{LevelSpec, Policy, SchemaSpec};
use super::{Classification, TEAM_SCHEMAS};
use api::Object;
use api::kinds::flow_control::bootstrap::CATCH_ALL;
use api::limits::{READS_MAX, WRITES_MAX};
use api::rbac::Attributes;
use registry::Actor;
use streams::shares::Owner;

/// The seats of all levels together.
const SEATS: usize = READS_MAX + WRITES_MAX;

#[derive(Default)]
pub(super) struct Config {
    /// The flow schemas, in the order in which they are tried.
    pub(super) schemas: Vec<Arc<Schema>>,
    pub(super) levels: BTreeMap<String, Arc<Level>>,
}

/// A flow schema whose level exists.
pub(super) struct Schema {
    pub(super) name: String,
    /// It is one of [`TEAM_SCHEMAS`].
    is_for_teams: bool,
    pub(super) spec: SchemaSpec,
    pub(super) uid: HeaderValue,
    pub(super) level: Arc<Level>,
    pub(super) level_uid: HeaderValue,
    pub(super) metrics: Arc<SchemaMetrics>,
}

/// The part of a [`Config`] that can apply to one user.
pub(crate) struct UserRules {
    /// The schema and index of each rule that has the user as a subject, in the order of the schemas.
    rules: Vec<(Arc<Schema>, usize)>,
    catch_all: Option<Arc<Schema>>,
    owner: Arc<Owner>,
}

impl UserRules {
    /// Finds the first schema that matches a request, or else `catch-all`.
    pub(super) fn classify(&self, request: &Attributes<'_>) -> Classification {
        let schema =
            match self.rules.iter().find(|(schema, rule)| schema.spec.rule_matches(*rule, request))
            {
                Some((schema, _)) => Some(Arc::clone(schema)),
                None => self.catch_all.clone(),
            };
        let is_team = schema.as_ref().is_some_and(|schema| schema.is_for_teams);
        Classification { schema, owner: is_team.then(|| Arc::clone(&self.owner)) }
    }
}

impl Config {
    pub(super) fn rules_of(&self, actor: &Actor) -> UserRules {
        let mut rules = Vec::new();
        for schema in &self.schemas {
            rules.extend(schema.spec.rules_of(actor).map(|index| (Arc::clone(schema), index)));
        }
        let catch_all = self.schemas.iter().rfind(|schema| schema.name == CATCH_ALL).cloned();
        UserRules { rules, catch_all, owner: Arc::new(Owner::of(actor)) }
    }

    /// Puts these objects in force.
    pub(super) fn update(&mut self, levels: &[Object], schemas: &[Object]) {
        let levels = parse::<LevelSpec>(levels);
        let shares = levels.values().map(|(_, spec)| spec.shares().nominal_concurrency_shares);
        let all_shares = shares.sum();

        for (name, level) in &self.levels {
            level.state().is_quiescing = !levels.contains_key(name.as_str());
        }
        for (&name, (_, spec)) in &levels {
            let mut state = self.levels.entry(name.to_owned()).or_insert_with(Level::new).state();
            state.queue_set.policy = spec.policy();
            state.claim.is_exempt = spec.policy() == Policy::Exempt;
            state.claim.bounds = Bounds::new(spec.shares(), all_shares, SEATS);
        }

        // A schema keeps its metrics for as long as it names the same level.
        let before = std::mem::take(&mut self.schemas);
        let known = before.iter().map(|old| ((old.name.as_str(), old.spec.level()), &old.metrics));
        let known = BTreeMap::from_iter(known);
        for (name, (uid, spec)) in parse::<SchemaSpec>(schemas) {
            let Some((level_uid, _)) = levels.get(spec.level()) else { continue };
            self.schemas.push(Arc::new(Schema {
                name: name.to_owned(),
                is_for_teams: TEAM_SCHEMAS.contains(&name),
                uid,
                level: Arc::clone(&self.levels[spec.level()]),
                level_uid: level_uid.clone(),
                metrics: known.get(&(name, spec.level())).copied().cloned().unwrap_or_default(),
                spec,
            }));
        }

        // The sort is stable, so names decide between equals.
        self.schemas.sort_by_key(|schema| schema.spec.matching_precedence);
        self.allocate();
    }

    /// Ends a period of borrowing: divides the seats anew, by the demand in it.
    pub(super) fn end_period(&mut self) {
        for level in self.levels.values() {
            let mut state = level.state();
            state.reclaim_stalled();
            (state.claim.peak, state.claim.smoothed) = state.queue_set.demand.end_period();
        }
        self.allocate();
    }

    /// Forgets the deleted levels that have drained, and sets the seat limits of the others.
    fn allocate(&mut self) {
        self.levels.retain(|_, level| {
            let state = level.state();
            !(state.is_quiescing && state.queue_set.requests().is_empty())
        });

        let claims = Vec::from_iter(self.levels.values().map(|level| level.state().claim));
        for (level, limit) in self.levels.values().zip(borrowing::allocate(&claims)) {
            let mut state = level.state();
            state.queue_set.limit = limit;
            state.dispatch();
        }
    }
}

/// The UID and the spec of each object, by name.
fn parse<T: DeserializeOwned>(objects: &[Object]) -> BTreeMap<&str, (HeaderValue, T)> {
    let parsed = objects.iter().filter_map(|object| {
        let kind = object.kind();
        let name = object.name();
        let spec = T::deserialize(&object.as_value()["spec"])
            .inspect_err(|error| logging::warn!("the {kind} {name} is ignored: {error}"));
        Some((name, (HeaderValue::from_str(object.uid()).ok()?, spec.ok()?)))
    });
    parsed.collect()
}
