//! ClusterRole aggregation: a role with an `aggregationRule` gets the rules of the roles it
//! selects.

use std::collections::BTreeSet;

use parking_lot::Mutex;
use serde_json::json;

use api::Key;
use api::rbac::Rule;
use controller_runtime::selectors::SelectorIndex;
use controller_runtime::view::rbac::ClusterRole;
use controller_runtime::{Cache, Controller, Error, Next, WorkQueue};
use master_runtime::{Api, Context};
use registry::Subresource;

/// Aggregates ClusterRoles.
pub(super) struct AggregationController {
    roles: Cache<ClusterRole>,
}

impl AggregationController {
    pub(super) fn new(context: &Context) -> (Self, WorkQueue<Key>) {
        Self::of(context.caches.get())
    }

    fn of(roles: Cache<ClusterRole>) -> (Self, WorkQueue<Key>) {
        let work = WorkQueue::default();
        let queue = work.clone();
        let index = Mutex::new(SelectorIndex::default());
        roles.subscribe(move |change| {
            let mut index = index.lock();
            let [old, new] = [change.old, change.new].map(|role| {
                let rule = role.and_then(|role| role.aggregation_rule.as_ref());
                rule.into_iter().flat_map(|rule| &rule.cluster_role_selectors).enumerate()
            });
            old.for_each(|(nth, _)| index.remove(&(change.key.clone(), nth)));
            new.for_each(|(nth, selector)| {
                index.insert((change.key.clone(), nth), "", selector.clone())
            });
            let selecting = change.sides().flat_map(|role| index.matching("", &role.meta.labels));
            selecting.for_each(|(key, _)| queue.add(key));
            queue.add(change.key.clone());
        });
        (Self { roles }, work)
    }

    /// The desired rules of a role, if they differ from its current rules. Order is ignored: roles
    /// that select each other would never agree on it.
    fn plan(&self, role: &ClusterRole) -> Option<Vec<Rule>> {
        let selectors = role.aggregation_rule.as_ref()?.cluster_role_selectors.iter();
        let mut selected =
            Vec::from_iter(selectors.flat_map(|selector| self.roles.matching("", selector)));
        selected
            .retain(|other| other.meta.name != role.meta.name && other.meta.malformed.is_none());
        let rules = selected.iter().flat_map(|other| &other.rules);
        let mut distinct = BTreeSet::new();
        let rules = rules.filter(|rule| distinct.insert(*rule)).cloned().collect();
        (distinct != role.rules.iter().collect()).then_some(rules)
    }
}

impl Controller<Api> for AggregationController {
    type Key = Key;
    const NAME: &'static str = "clusterrole-aggregation-controller";

    fn keys(&self) -> Vec<Key> {
        self.roles.keys()
    }

    async fn reconcile(&self, key: &Key, api: &Api) -> Result<Next, Error> {
        if let Some(role) = self.roles.get_well_formed(key)
            && let Some(rules) = self.plan(&role)
        {
            api.update(&*role, Subresource::Main, |role| role.set("/rules", json!(rules))).await?;
        }
        Ok(Next::Await)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_role_reaches_only_those_that_select_it() {
        let costs = [100, 1000].map(|size| {
            let (controller, work) = AggregationController::of(Cache::default());
            let put = |role| controller.roles.put(serde_json::from_value(role).expect("a role"));
            for name in (0..size).map(|nth| nth.to_string()) {
                let rule = json!({"clusterRoleSelectors": [{"matchLabels": {"to": name}}]});
                put(json!({"metadata": {"name": name}, "aggregationRule": rule}));
            }
            while work.pop().is_some() {}
            let before = controller_runtime::visits::total();
            put(json!({"metadata": {"name": "a", "labels": {"to": "7"}}, "rules": [{"verbs": ["get"]}]}));
            let queued = std::iter::from_fn(|| controller.roles.get(&work.pop()?));
            let changed = queued.filter(|role| controller.plan(role).is_some());
            assert_eq!(Vec::from_iter(changed.map(|role| role.meta.name.clone())), ["7"]);
            controller_runtime::visits::total() - before
        });
        assert_eq!(costs[0], costs[1]);
    }
}
