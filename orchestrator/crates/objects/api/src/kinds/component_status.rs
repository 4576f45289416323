//! `ComponentStatuses`: the health of the control plane, probed for each request.

use std::sync::LazyLock;

use crate::table::{Layout, column, name};
use crate::validate::error::text;
use object_model::kind::strategy::{KindStrategy, TableConvertor, Validation, impl_defaults};
use object_model::kind::{Kind, Resource};

/// The health of one component. It is not stored, and so not in the catalog.
pub static COMPONENT_STATUS: LazyLock<Kind> = LazyLock::new(|| Kind::new(ComponentStatuses));

struct ComponentStatuses;

impl KindStrategy for ComponentStatuses {
    fn resource(&self) -> Resource {
        let resource = Resource::new("", "ComponentStatus", "componentstatuses");
        Resource { verbs: &["get", "list"], ..resource.short("cs").cluster_scoped() }
    }
}

impl Validation for ComponentStatuses {
    fn deprecation_warning(&self) -> Option<&str> {
        Some("v1 ComponentStatus is deprecated in v1.19+")
    }
}

impl TableConvertor for ComponentStatuses {
    fn layout(&self) -> Layout {
        LAYOUT
    }
}

impl_defaults!(
    ComponentStatuses: Scheme, CreateStrategy, UpdateStrategy, DeleteStrategy, Allocation
);

const LAYOUT: Layout = Layout {
    columns: &[column("Name"), column("Status"), column("Message"), column("Error")],
    cells: |component, _| {
        let health = &component["conditions"][0];
        let status = if health["status"] == "True" { "Healthy" } else { "Unhealthy" };
        vec![
            name(component),
            status.into(),
            text(health, "message").into(),
            text(health, "error").into(),
        ]
    },
};
