//! Admission that concerns where pods run: new nodes, topology labels, the default priority, devices.

use serde_json::json;

use super::Attempt;
use crate::{ListOptions, Registry};
use api::kinds::{NAMESPACE, NODE, PRIORITY_CLASS, RESOURCE_CLAIM};
use api::object::{Key, Object};
use api::status::Status;
use api::validate::error::{Causes, Path};
use api::validate::names;

/// A new node takes no pods until the node controller has seen that it is ready.
pub(super) fn taint_not_ready(node: &mut Object) {
    let taint = json!({"key": "node.kubernetes.io/not-ready", "effect": "NoSchedule"});
    if !node
        .items("/spec/taints")
        .iter()
        .any(|existing| existing["key"] == taint["key"] && existing["effect"] == taint["effect"])
    {
        node.add_item("/spec/taints", &taint);
    }
}

impl Registry {
    /// Gives a pod the zone and the region of its node, for the downward API.
    pub(crate) async fn copy_topology_labels(&self, pod: &mut Object) -> Result<(), Status> {
        if !self.is_enabled(super::Plugin::PodTopologyLabels) {
            return Ok(());
        }
        let Some(name) =
            pod.text("/spec/nodeName").filter(|name| names::dns_subdomain(name).is_empty())
        else {
            return Ok(());
        };
        let node = match self.lookup(&NODE, &Key::cluster(name)).await {
            Err(status) if status.is_not_found() => return Ok(()),
            found => found?,
        };
        for label in ["topology.kubernetes.io/zone", "topology.kubernetes.io/region"] {
            node.label(label).into_iter().for_each(|value| pod.set_label(label, value));
        }
        Ok(())
    }

    /// At most one PriorityClass is the default.
    pub(super) async fn check_default_priority(&self, attempt: &Attempt<'_>) -> Result<(), Status> {
        let is_default = |class: &Object| class.flag("/globalDefault");
        if attempt.kind != &*PRIORITY_CLASS || !attempt.after.is_some_and(is_default) {
            return Ok(());
        }
        let all = self.list(&PRIORITY_CLASS, None, &ListOptions::default()).await?.items;
        match all.iter().find(|other| is_default(other) && other.name() != attempt.object().name())
        {
            Some(other) => Err(attempt.forbidden(&format!(
                "PriorityClass {} is already marked as default. Only one default can exist",
                other.name()
            ))),
            None => Ok(()),
        }
    }

    /// A claim asks for or gets administrative access to devices only in a namespace that allows it.
    pub(super) async fn check_admin_access(&self, attempt: &Attempt<'_>) -> Result<(), Status> {
        const LABEL: &str = "resource.kubernetes.io/admin-access";
        if attempt.kind.group != RESOURCE_CLAIM.group {
            return Ok(());
        }
        let Some(claim) = attempt.after else { return Ok(()) };

        let granted = |claim: &Object| {
            claim
                .items("/status/allocation/devices/results")
                .iter()
                .position(|result| result["adminAccess"] == true)
        };
        let mut requests = claim
            .items("/spec/devices/requests")
            .iter()
            .chain(claim.items("/spec/spec/devices/requests"));
        let (field, nth) = match attempt.before.map(granted) {
            None => (
                "spec.devices.requests",
                requests.position(|request| request["exactly"]["adminAccess"] == true),
            ),
            Some(None) => ("status.allocation.devices.results", granted(claim)),
            Some(Some(_)) => return Ok(()),
        };
        let Some(nth) = nth else { return Ok(()) };
        let mut causes = Causes::default();
        if self.get(&NAMESPACE, &Key::cluster(attempt.namespace())).await?.label(LABEL)
            != Some("true")
        {
            let why = format!(
                "admin access to devices requires the `{LABEL}: true` label on the containing \
                 namespace"
            );
            causes.forbidden(&Path::root(field).item(nth).child("adminAccess"), &why);
        }
        causes.into_result(attempt.kind, claim.name())
    }
}
