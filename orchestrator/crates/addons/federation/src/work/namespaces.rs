//! The namespaces of a member's copies. Each exists and has the hub's pod security before a copy is
//! written to it, and follows later changes for as long as it has a Work.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use serde_json::json;

use super::decide::MANAGED_LABEL;
use super::model::Spec;
use super::pod_security::{Labels, labels, secured};
use super::write::{Written, write};
use crate::names::NAMESPACE;
use crate::reconcile::{Reconciled, Runner};
use crate::{Api, Error};
use api::{Key, Object};
use controller_runtime::WorkQueue;

/// Slows the exchange with a local controller that undoes each change of the labels.
const REPAIR_DELAY: Duration = Duration::from_millis(250);

/// A namespace, and the pod security labels that a Work asks for there.
pub(super) type Demand = (String, Labels);

pub(super) struct Namespaces {
    api: Api,
    /// The number of Works with each demand. They differ while the hub passes on a change.
    demands: Mutex<BTreeMap<Demand, usize>>,
    queue: WorkQueue<String>,
}

impl Namespaces {
    pub(super) fn new(api: &Api) -> Self {
        Self { api: api.clone(), demands: Mutex::default(), queue: WorkQueue::default() }
    }

    /// Runs until it is dropped. All Works must have been counted.
    pub(super) async fn run(&self, runner: &Runner) {
        let live =
            self.api.project(NAMESPACE.list_path(None), |namespace| Some(labels(&namespace)));
        let queue = self.queue.clone();
        live.on_change(move |key, _, _| queue.add_after(key.name.clone(), REPAIR_DELAY));
        let follow =
            runner.run("pod-security", 2, &self.queue, |name| Box::pin(self.reconcile(name)));
        tokio::join!(live.run(), follow);
    }

    /// Counts the change of a Work.
    pub(super) fn replace(&self, old: Option<Demand>, new: Option<Demand>) {
        let mut demands = self.demands.lock();
        if let Some(new) = new {
            if !demands.contains_key(&new) {
                self.queue.add(new.0.clone());
            }
            *demands.entry(new).or_default() += 1;
        }
        if let Some(old) = old {
            match demands.remove(&old) {
                Some(count @ 2..) => _ = demands.insert(old, count - 1),
                _ => self.queue.add(old.0),
            }
        }
    }

    /// Writes `config` over `live`, after preparing its namespace.
    pub(super) async fn apply(
        &self,
        spec: &Spec,
        config: &Object,
        live: Option<&Object>,
    ) -> Result<Written, Error> {
        let name = &spec.object.namespace;
        // The Work may be gone by now, and count no more.
        let demands = [self.demands_in(name), vec![spec.pod_security.clone()]].concat();
        if demands.iter().all(Labels::is_empty) {
            match write(&self.api, spec, config, live).await {
                Err(error) if error.code() == Some(404) && !name.is_empty() => {}
                result => return result,
            }
        }
        if !self.secure(name, &demands).await? {
            let labels = json!({"metadata": {"labels": {MANAGED_LABEL: "true"}}});
            let new = Object::from_value(NAMESPACE.object(&Key::cluster(name), labels));
            let new = secured(&new.expect("made as an object"), &demands);
            // If another has been faster, the retry checks the labels.
            self.api.create(&NAMESPACE.list_path(None), new.as_value()).await?;
        }
        write(&self.api, spec, config, live).await
    }

    async fn reconcile(&self, name: String) -> Reconciled {
        let demands = self.demands_in(&name);
        if !demands.is_empty() {
            self.secure(&name, &demands).await?;
        }
        Ok(None)
    }

    /// Returns whether the namespace exists.
    async fn secure(&self, name: &str, demands: &[Labels]) -> Result<bool, Error> {
        let path = NAMESPACE.path(&Key::cluster(name));
        let Some(live) = self.api.get(&path).await? else { return Ok(false) };
        // A stricter demand may have come and been met during the request.
        let wanted = secured(&live, &[&self.demands_in(name), demands].concat());
        if wanted != live {
            self.api.update(&path, wanted.as_value()).await?;
        }
        Ok(true)
    }

    fn demands_in(&self, name: &str) -> Vec<Labels> {
        let demands = self.demands.lock();
        let from = demands.range((name.to_owned(), Labels::new())..).map(|(demand, _)| demand);
        from.take_while(|(namespace, _)| namespace == name)
            .map(|(_, labels)| labels.clone())
            .collect()
    }
}
