//! `RuntimeClasses`: which runtime runs a pod, where, and at what cost.

use super::node_label;
use super::pod;
use crate::object::Object;
use crate::table::{Layout, age, column, name};
use crate::validate::error::{Causes, Path, entries};
use crate::validate::{Limits, names};
use object_model::kind::Resource;
use object_model::kind::strategy::{
    KindStrategy, TableConvertor, UpdateStrategy, Validation, impl_defaults,
};

pub(super) struct RuntimeClasses;

impl KindStrategy for RuntimeClasses {
    fn resource(&self) -> Resource {
        Resource::new("node.k8s.io", "RuntimeClass", "runtimeclasses").cluster_scoped()
    }
}

impl UpdateStrategy for RuntimeClasses {
    fn allow_create_on_update(&self) -> bool {
        true
    }

    fn allow_unconditional_update(&self) -> bool {
        false
    }
}

impl Validation for RuntimeClasses {
    fn validate(&self, class: &Object, _: Option<&Object>, _: Limits, causes: &mut Causes) {
        match class.text("/handler").unwrap_or("") {
            "" => causes.required(&Path::root("handler"), ""),
            own => causes.invalid_all(&Path::root("handler"), own, names::dns_label(own)),
        }
        pod::amounts(class.get("/overhead/podFixed"), &Path::root("overhead.limits"), causes);
        pod::placement(&class["scheduling"], &Path::root("scheduling"), causes);
        causes.unique(
            &class["scheduling"],
            "tolerations",
            &Path::root("scheduling"),
            &["key", "operator", "value", "effect"],
        );
    }

    fn validate_update(&self, before: &Object, after: &Object, causes: &mut Causes) {
        causes.immutable(before, after, "/handler");
    }

    fn spec_warnings(&self, class: &Object) -> Vec<String> {
        let labels = entries(&class["scheduling"], "nodeSelector");
        labels
            .filter_map(|(key, _)| node_label::deprecation(key))
            .map(|why| format!("scheduling.nodeSelector: {why}"))
            .collect()
    }
}

impl TableConvertor for RuntimeClasses {
    fn layout(&self) -> Layout {
        LAYOUT
    }
}

impl_defaults!(RuntimeClasses: Scheme, CreateStrategy, DeleteStrategy, Allocation);

const LAYOUT: Layout = Layout {
    columns: &[column("Name"), column("Handler"), column("Age")],
    cells: |object, now| {
        vec![name(object), object.text("/handler").unwrap_or("").into(), age(object, now)]
    },
};
