//! ReplicationControllers: the predecessor of ReplicaSets, with equality selectors only.

use serde_json::Value;

use super::pod;
use super::replica_set::{self, ReplicaSets};
use super::workload::{
    check_status, spec, validate_non_negative, validate_restart_always, validate_selector_matches,
};
use crate::LabelSelector;
use crate::object::Object;
use crate::table::{Layout, or_none};
use crate::validate::Limits;
use crate::validate::error::{Causes, Path};
use object_model::kind::Resource;
use object_model::kind::strategy::{
    CreateStrategy, DeleteStrategy, KindStrategy, Scheme, TableConvertor, UpdateStrategy,
    Validation, impl_defaults,
};

pub(super) struct ReplicationControllers;

impl KindStrategy for ReplicationControllers {
    fn resource(&self) -> Resource {
        Resource::new("", "ReplicationController", "replicationcontrollers")
            .short("rc")
            .category("all")
            .stored_at("controllers")
            .with_generation()
            .with_scale()
            .with_status()
    }
}

impl Scheme for ReplicationControllers {
    fn set_defaults(&self, controller: &mut Object) {
        let labels = controller.get("/spec/template/metadata/labels").cloned();
        for pointer in ["/spec/selector", "/metadata/labels"] {
            let given = controller.get(pointer).and_then(Value::as_object);
            if let Some(labels) = labels.clone().filter(|_| given.is_none_or(|map| map.is_empty()))
            {
                controller.set(pointer, labels);
            }
        }
        ReplicaSets.set_defaults(controller);
    }

    fn field_selectors(&self) -> &'static [(&'static str, &'static str)] {
        ReplicaSets.field_selectors()
    }
}

impl CreateStrategy for ReplicationControllers {
    fn initial_status(&self, controller: &Object) -> Option<Value> {
        ReplicaSets.initial_status(controller)
    }

    fn warnings_on_create(&self, controller: &Object) -> Vec<String> {
        ReplicaSets.warnings_on_create(controller)
    }
}

impl UpdateStrategy for ReplicationControllers {
    fn scale_selector(&self, controller: &Object) -> String {
        selector(controller).to_text()
    }
}

impl DeleteStrategy for ReplicationControllers {
    /// For compatibility with clients that predate garbage collection, as upstream.
    fn orphans_by_default(&self) -> bool {
        true
    }
}

impl Validation for ReplicationControllers {
    fn validate(&self, controller: &Object, _: Option<&Object>, _: Limits, causes: &mut Causes) {
        check(controller, causes);
    }

    fn validate_status_update(&self, before: &Object, after: &Object, causes: &mut Causes) {
        check_status(before, after, "readyReplicas", causes);
    }

    fn spec_warnings(&self, object: &Object) -> Vec<String> {
        pod::warnings(object, "/spec/template")
    }
}

impl TableConvertor for ReplicationControllers {
    fn layout(&self) -> Layout {
        LAYOUT
    }
}

impl_defaults!(ReplicationControllers: Allocation);

fn selector(controller: &Object) -> LabelSelector {
    controller.get("/spec/selector").map(LabelSelector::from_map).unwrap_or_default()
}

fn check(controller: &Object, causes: &mut Causes) {
    let (spec, path) = (spec(controller), Path::root("spec"));
    validate_non_negative(&spec, &path, &["replicas", "minReadySeconds"], causes);
    let selector = selector(controller);
    if selector.is_everything() {
        causes.required(&path.child("selector"), "");
    }
    let field = path.child("template");
    let Some(template) = spec.get("template") else { return causes.required(&field, "") };
    validate_selector_matches(Some(&selector.to_json()), template, &field, causes);
    pod::check_template(template, &field, causes);
    validate_restart_always(&spec, &path, "ReplicationController", causes);
}

const LAYOUT: Layout = Layout {
    cells: |controller, now| {
        replica_set::cells(controller, or_none(Some(&selector(controller).to_text())), now)
    },
    ..replica_set::LAYOUT
};

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::kinds;
    use crate::table::shown;
    use crate::validate::testing::messages;

    fn controller(more: &Value) -> Value {
        let pod = json!({"containers": [{"name": "c", "image": "i"}]});
        let template = json!({"metadata": {"labels": {"app": "web"}}, "spec": pod});
        let mut value = json!({"spec": {"template": template}});
        json_patch::merge(&mut value, more);
        let mut controller = Object::from_value(value).expect("an object");
        ReplicationControllers.set_defaults(&mut controller);
        controller.into_value()
    }

    #[test]
    fn labels_of_the_template_are_the_selector() {
        let bare = controller(&json!({}));
        assert_eq!(messages(check, bare.clone()), Vec::<String>::new());
        assert_eq!(bare["spec"]["selector"], json!({"app": "web"}));
        assert_eq!(bare["metadata"]["labels"], json!({"app": "web"}));
        let cells = shown(&kinds::REPLICATION_CONTROLLER, bare);
        assert_eq!(cells, json!(["x", 1, 0, 0, "5m", "c", "i", "app=web"]));
    }

    #[test]
    fn pods_must_be_selected() {
        let other = controller(&json!({"spec": {"selector": {"app": "db"}}}));
        assert!(messages(check, other)[0].ends_with("`selector` does not match template `labels`"));
        let bare = controller(&json!({"spec": {"template": {"metadata": null}}}));
        assert_eq!(messages(check, bare)[0], "spec.selector: Required value");
    }

    #[test]
    fn parts_are_no_more_than_the_whole() {
        let errors = messages(
            |one, causes| check_status(one, one, "readyReplicas", causes),
            json!({"status": {"replicas": 1, "readyReplicas": 2}}),
        );
        assert_eq!(
            errors,
            ["status.readyReplicas: Invalid value: 2: cannot be greater than status.replicas"]
        );
    }
}
