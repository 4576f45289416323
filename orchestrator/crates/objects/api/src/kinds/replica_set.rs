//! ReplicaSets: a fixed number of pods from one template.

use jiff::Timestamp;
use serde_json::{Value, json};

use super::pod;
use super::workload::{
    check_status, containers, default_template, int, name_warning, selector, spec,
    validate_non_negative, validate_restart_always, validate_selector_and_template,
};
use crate::defaults::fill;
use crate::object::{Object, Part};
use crate::table::{Layout, age, column, name, number, wide};
use crate::validate::Limits;
use crate::validate::error::{Causes, Path};
use object_model::kind::Resource;
use object_model::kind::strategy::{
    CreateStrategy, KindStrategy, Scheme, TableConvertor, Validation, impl_defaults,
};

pub(super) struct ReplicaSets;

impl KindStrategy for ReplicaSets {
    fn resource(&self) -> Resource {
        Resource::new("apps", "ReplicaSet", "replicasets")
            .short("rs")
            .category("all")
            .with_generation()
            .with_scale()
            .with_status()
    }
}

impl Scheme for ReplicaSets {
    fn set_defaults(&self, set: &mut Object) {
        let Some(spec) = set.undefaulted(Part::Spec) else { return };
        fill(spec, "replicas", 1);
        default_template(spec);
    }

    fn field_selectors(&self) -> &'static [(&'static str, &'static str)] {
        &[("status.replicas", "/status/replicas")]
    }
}

impl CreateStrategy for ReplicaSets {
    fn initial_status(&self, _: &Object) -> Option<Value> {
        Some(json!({"replicas": 0}))
    }

    fn warnings_on_create(&self, object: &Object) -> Vec<String> {
        name_warning(object).into_iter().collect()
    }
}

impl Validation for ReplicaSets {
    fn validate(&self, set: &Object, _: Option<&Object>, _: Limits, causes: &mut Causes) {
        let spec = spec(set);
        let path = Path::root("spec");
        validate_non_negative(&spec, &path, &["replicas", "minReadySeconds"], causes);
        validate_selector_and_template(&spec, &path, "deployment", causes);
        validate_restart_always(&spec, &path, "ReplicaSet", causes);
    }

    fn validate_update(&self, before: &Object, after: &Object, causes: &mut Causes) {
        causes.unchanged(before, after, "/spec/selector");
    }

    fn validate_status_update(&self, before: &Object, after: &Object, causes: &mut Causes) {
        check_status(before, after, "readyReplicas", causes);
    }

    fn spec_warnings(&self, object: &Object) -> Vec<String> {
        pod::warnings(object, "/spec/template")
    }
}

impl TableConvertor for ReplicaSets {
    fn layout(&self) -> Layout {
        LAYOUT
    }
}

impl_defaults!(ReplicaSets: UpdateStrategy, DeleteStrategy, Allocation);

pub(super) const LAYOUT: Layout = Layout {
    columns: &[
        column("Name"),
        number("Desired"),
        number("Current"),
        number("Ready"),
        column("Age"),
        wide("Containers"),
        wide("Images"),
        wide("Selector"),
    ],
    cells: |set, now| cells(set, selector(set), now),
};

/// The row of a ReplicaSet or a ReplicationController, whose selectors differ in form.
pub(super) fn cells(object: &Object, selector: Value, now: Timestamp) -> Vec<Value> {
    vec![
        name(object),
        int(object, "/spec/replicas").into(),
        int(object, "/status/replicas").into(),
        int(object, "/status/readyReplicas").into(),
        age(object, now),
        containers(object, "name"),
        containers(object, "image"),
        selector,
    ]
}
