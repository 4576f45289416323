//! Pods: containers that run together on one node.

mod columns;
mod defaults;
mod prepare;
mod subresources;
mod validate;
mod warnings;

use jiff::Timestamp;
use serde_json::{Value, json};

pub use self::defaults::of_template;
pub(super) use self::defaults::{apply_spec, round};
pub(super) use self::validate::{
    amounts, check_template, is_extended, is_native, node_selector, overcommits, placement,
    resource_name, target_port,
};
pub(super) use self::warnings::warnings;
use super::priority_class::is_default;
use super::{ClassChoice, PRIORITY_CLASS};
use crate::lifecycle::{DeleteOptions, GRACE_MAX_S, Subresource};
use crate::object::Object;
use crate::table::Layout;
use crate::validate::error::{Causes, Path, items, text};
use crate::validate::{Limits, ip};
use object_model::kind::Resource;
use object_model::kind::strategy::{
    CreateStrategy, DeleteStrategy, KindStrategy, Scheme, TableConvertor, UpdateStrategy,
    Validation, impl_defaults,
};

/// The grace period of a pod that sets none.
const GRACE_DEFAULT_S: i64 = 30;

pub(super) struct Pods;

impl KindStrategy for Pods {
    fn resource(&self) -> Resource {
        Resource::new("", "Pod", "pods")
            .short("po")
            .category("all")
            .with_generation()
            .returned_when_deleted()
            .with_status()
            .with_subresource("ephemeralcontainers")
            .with_subresource("resize")
            .with_core_subresource("attach", "PodAttachOptions", &["create", "get"])
            .with_core_subresource("binding", "Binding", &["create"])
            .with_create_subresource("eviction", "policy", "Eviction")
            .with_core_subresource("exec", "PodExecOptions", &["create", "get"])
            .with_core_subresource("log", "Pod", &["get"])
            .with_core_subresource("portforward", "PodPortForwardOptions", &["create", "get"])
            .with_proxy("PodProxyOptions")
    }
}

impl Scheme for Pods {
    fn set_defaults(&self, pod: &mut Object) {
        defaults::apply(pod);
    }

    fn node_name<'a>(&self, pod: &'a Object) -> Option<&'a str> {
        pod.text("/spec/nodeName").filter(|node| !node.is_empty())
    }

    fn field_selectors(&self) -> &'static [(&'static str, &'static str)] {
        &[
            ("spec.nodeName", "/spec/nodeName"),
            ("spec.restartPolicy", "/spec/restartPolicy"),
            ("spec.schedulerName", "/spec/schedulerName"),
            ("spec.serviceAccountName", "/spec/serviceAccountName"),
            ("spec.hostNetwork", "/spec/hostNetwork"),
            ("status.phase", "/status/phase"),
            ("status.podIP", "/status/podIP"),
            ("status.nominatedNodeName", "/status/nominatedNodeName"),
        ]
    }

    fn terminal_phase<'a>(&self, pod: &'a Object) -> Option<&'a str> {
        pod.text("/status/phase").filter(|phase| matches!(*phase, "Succeeded" | "Failed"))
    }
}

impl CreateStrategy for Pods {
    fn initial_status(&self, _: &Object) -> Option<Value> {
        Some(json!({"phase": "Pending"}))
    }

    fn prepare_for_create(&self, pod: &mut Object) {
        prepare::create(pod);
    }

    fn default_class(&self, pod: &Object) -> Option<ClassChoice> {
        let named = pod.text("/spec/priorityClassName").is_some_and(|class| !class.is_empty());
        let field = "/spec/priorityClassName";
        let is_default = is_default as fn(&Object) -> bool;
        (!named).then_some(ClassChoice { of: &PRIORITY_CLASS, field, is_default })
    }

    fn warnings_on_create(&self, pod: &Object) -> Vec<String> {
        super::workload::label_warning(pod, "the Pod's hostname")
            .into_iter()
            .chain(warnings(pod, ""))
            .collect()
    }
}

impl UpdateStrategy for Pods {
    fn is_hidden_from_node(&self, pod: &Object, node: &str) -> bool {
        self.node_name(pod) != Some(node)
    }

    fn prepare_for_update(&self, before: &Object, after: &mut Object) {
        if after.get("/spec/resources").is_none() {
            after.copy(before, "/spec/resources");
        }
    }

    fn prepare_for_status_update(&self, before: &Object, after: &mut Object, _: Timestamp) {
        prepare::status(before, after);
    }

    fn status_reset_fields(&self) -> &'static [&'static str] {
        // Old kubelets corrupt the owner references, which would break garbage collection.
        &["/spec", "/metadata/ownerReferences"]
    }

    fn merge_subresource(
        &self,
        subresource: Subresource,
        current: &Object,
        desired: &Object,
    ) -> Object {
        subresources::merge(subresource, current, desired)
    }

    fn warnings_on_status_update(&self, pod: &Object) -> Vec<String> {
        let all =
            ["podIPs", "hostIPs"].map(|field| items(&pod["status"], field, &Path::root("status")));
        all.into_iter()
            .flatten()
            .filter_map(|(path, one)| ip::warning(path.child("ip").as_str(), text(one, "ip")))
            .collect()
    }
}

impl DeleteStrategy for Pods {
    /// Only a scheduled pod that has not ended gets a grace period. A second delete can shorten it
    /// but not extend it.
    fn grace_period_seconds(&self, pod: &Object, options: &DeleteOptions) -> i64 {
        let ended = matches!(pod.text("/status/phase"), Some("Succeeded" | "Failed"));
        if ended || self.node_name(pod).is_none() {
            return 0;
        }

        let own = pod.int("/spec/terminationGracePeriodSeconds").unwrap_or(GRACE_DEFAULT_S);
        let requested = match options.grace_period_seconds.unwrap_or(own) {
            // A negative value predates validation, and means the shortest grace period.
            seconds if seconds < 0 => 1,
            seconds => seconds.min(GRACE_MAX_S),
        };

        match pod.int("/metadata/deletionGracePeriodSeconds") {
            Some(running) if pod.is_deleting() => match options.grace_period_seconds {
                Some(_) => requested.min(running),
                None => running,
            },
            _ => requested,
        }
    }

    fn supports_graceful_delete(&self) -> bool {
        true
    }
}

impl Validation for Pods {
    fn validate(&self, pod: &Object, _: Option<&Object>, _: Limits, causes: &mut Causes) {
        validate::check(pod, causes);
    }

    fn validate_create(&self, pod: &Object, causes: &mut Causes) {
        validate::check_new(pod, causes);
    }

    fn validate_update(&self, before: &Object, after: &Object, causes: &mut Causes) {
        validate::check_change(before, after, causes);
    }

    fn validate_subresource(
        &self,
        subresource: Subresource,
        before: &Object,
        after: &Object,
        causes: &mut Causes,
    ) {
        subresources::check(subresource, before, after, causes);
    }

    fn validate_status_update(&self, before: &Object, after: &Object, causes: &mut Causes) {
        validate::status::check(before, after, causes);
    }
}

impl TableConvertor for Pods {
    fn layout(&self) -> Layout {
        columns::LAYOUT
    }
}

impl_defaults!(Pods: Allocation);
