//! ControllerRevisions: the templates that a StatefulSet or DaemonSet has had.

use serde_json::Value;

use crate::object::Object;
use crate::table::{Layout, age, column, name};
use crate::validate::Limits;
use crate::validate::error::{Causes, Path};
use object_model::kind::Resource;
use object_model::kind::strategy::{KindStrategy, TableConvertor, Validation, impl_defaults};

pub(super) struct ControllerRevisions;

impl KindStrategy for ControllerRevisions {
    fn resource(&self) -> Resource {
        Resource::new("apps", "ControllerRevision", "controllerrevisions")
    }
}

impl Validation for ControllerRevisions {
    fn validate(&self, revision: &Object, _: Option<&Object>, _: Limits, causes: &mut Causes) {
        causes.not_negative(&Path::root("revision"), revision.get("/revision"));
    }

    fn validate_create(&self, revision: &Object, causes: &mut Causes) {
        let path = Path::root("data");
        match revision.get("/data") {
            None | Some(Value::Null) => causes.required(&path, "data is mandatory"),
            Some(Value::Object(_)) => {}
            Some(_) => causes.required(&path, "data must be a valid JSON object"),
        }
    }

    fn validate_update(&self, before: &Object, after: &Object, causes: &mut Causes) {
        causes.unchanged(before, after, "/data");
    }
}

impl TableConvertor for ControllerRevisions {
    fn layout(&self) -> Layout {
        LAYOUT
    }
}

impl_defaults!(
    ControllerRevisions: Scheme, CreateStrategy, UpdateStrategy, DeleteStrategy, Allocation
);

const LAYOUT: Layout = Layout {
    columns: &[column("Name"), column("Controller"), column("Revision"), column("Age")],
    cells: |revision, now| {
        let owner = revision.controller().map(|owner| {
            let group = owner.api_version.split_once('/').map_or("", |(group, _)| group);
            let dot = if group.is_empty() { "" } else { "." };
            format!("{}{dot}{group}/{}", owner.kind.to_lowercase(), owner.name)
        });
        vec![
            name(revision),
            owner.unwrap_or_else(|| "<none>".into()).into(),
            revision.int("/revision").unwrap_or(0).into(),
            age(revision, now),
        ]
    },
};

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::kinds;
    use crate::table::shown;

    #[test]
    fn a_revision_names_its_controller() {
        let owner = json!({
            "apiVersion": "apps/v1", "kind": "StatefulSet", "name": "db", "controller": true,
        });
        let revision = json!({"metadata": {"ownerReferences": [owner]}, "revision": 3});
        let cells = shown(&kinds::CONTROLLER_REVISION, revision);
        assert_eq!(cells, json!(["x", "statefulset.apps/db", 3, "5m"]));
    }
}
