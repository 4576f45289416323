//! ClusterRole aggregation: a role with an `aggregationRule` gets the rules of the roles it
//! selects.

use std::sync::Arc;

use serde_json::json;

use api::rbac::Rule;
use client::view::rbac::ClusterRole;
use client::{Api, Cache, Context, Controller, Error, Next, WorkQueue};
use registry::Part;

/// Aggregates ClusterRoles. Any role may feed any other, so all share one queue key.
pub(super) struct AggregationController {
    roles: Cache<ClusterRole>,
}

impl AggregationController {
    pub(super) fn new(context: &Context) -> (Self, WorkQueue<()>) {
        let (work, roles) = (WorkQueue::default(), context.caches.get::<ClusterRole>());
        let queue = work.clone();
        roles.subscribe(move |_| queue.add(()));
        (Self { roles }, work)
    }
}

impl Controller for AggregationController {
    type Key = ();
    const NAME: &'static str = "clusterrole-aggregation-controller";

    fn keys(&self) -> Vec<()> {
        vec![()]
    }

    async fn reconcile(&self, (): &(), api: &Api) -> Result<Next, Error> {
        let mut all = self.roles.list();
        all.retain(|role| role.meta.malformed.is_none());
        let mut outcome = Ok(Next::Await);
        for role in &all {
            let Some(rules) = plan(role, &all) else { continue };
            let written =
                api.update(&**role, Part::Main, |role| role.set("/rules", json!(rules))).await;
            outcome = written.and(outcome);
        }
        outcome
    }
}

/// The desired rules of a role, if they differ from its current rules. Order is ignored: roles that
/// select each other would never agree on it.
fn plan<'a>(role: &ClusterRole, all: &'a [Arc<ClusterRole>]) -> Option<Vec<&'a Rule>> {
    let mut rules = Vec::new();
    for selector in &role.aggregation_rule.as_ref()?.cluster_role_selectors {
        let others = all.iter().filter(|other| other.meta.name != role.meta.name);
        let selected = others.filter(|other| selector.matches_map(&other.meta.labels));
        rules.extend(selected.flat_map(|other| &other.rules));
    }
    let mut distinct = std::collections::BTreeSet::new();
    rules.retain(|rule| distinct.insert(*rule));
    (distinct != role.rules.iter().collect()).then_some(rules)
}
