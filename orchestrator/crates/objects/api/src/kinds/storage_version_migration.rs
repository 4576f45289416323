//! `StorageVersionMigrations`: requests to rewrite all objects of a kind in the storage version.

use crate::object::Object;
use crate::table::{Layout, column, name};
use crate::validate::error::{Causes, Path, text};
use crate::validate::{Limits, condition, names};
use object_model::kind::strategy::{
    KindStrategy, SPEC_AND_METADATA, TableConvertor, UpdateStrategy, Validation, impl_defaults,
};
use object_model::kind::{Resource, qualified};

pub(super) struct Migrations;

impl KindStrategy for Migrations {
    fn resource(&self) -> Resource {
        Resource::new(
            "storagemigration.k8s.io",
            "StorageVersionMigration",
            "storageversionmigrations",
        )
        .cluster_scoped()
        .with_status()
    }
}

impl UpdateStrategy for Migrations {
    fn allow_unconditional_update(&self) -> bool {
        false
    }

    fn status_reset_fields(&self) -> &'static [&'static str] {
        SPEC_AND_METADATA
    }
}

impl Validation for Migrations {
    fn validate(&self, object: &Object, _: Option<&Object>, _: Limits, causes: &mut Causes) {
        let resource = &object["spec"]["resource"];
        let path = Path::root("spec.resource");
        causes.name(resource, "resource", &path, names::dns_1035_label);
        causes.optional_name(resource, "group", &path, names::dns_subdomain);
    }

    fn validate_update(&self, before: &Object, after: &Object, causes: &mut Causes) {
        causes.unchanged(before, after, "/spec");
    }

    fn validate_status_update(&self, before: &Object, after: &Object, causes: &mut Causes) {
        condition::check_all(&after["status"], &Path::root("status"), causes);
        if before.text("/status/resourceVersion").is_some_and(|version| !version.is_empty()) {
            causes.unchanged(before, after, "/status/resourceVersion");
        }
        let mut refuse = |why: &str| {
            causes.invalid(&Path::root("status.conditions"), after.items("/status/conditions"), why)
        };
        if holds(after, "Succeeded") && holds(after, "Failed") {
            refuse("Both success and failed conditions cannot be true at the same time");
        }
        for (kind, word) in [("Succeeded", "Success"), ("Failed", "Failed")] {
            if holds(before, kind) && !holds(after, kind) {
                refuse(&format!("{word} condition cannot be set to false once it is true"));
            }
        }
    }
}

impl TableConvertor for Migrations {
    fn layout(&self) -> Layout {
        LAYOUT
    }
}

impl_defaults!(Migrations: Scheme, CreateStrategy, DeleteStrategy, Allocation);

fn holds(object: &Object, kind: &str) -> bool {
    object.condition(kind).is_some_and(|condition| condition["status"] == "True")
}

const LAYOUT: Layout = Layout {
    columns: &[column("Name"), column("Resource"), column("Status")],
    cells: |object, _| {
        let part = |field| text(&object["spec"]["resource"], field);
        let state = ["Succeeded", "Failed", "Running"].into_iter().find(|kind| holds(object, kind));
        vec![
            name(object),
            qualified(part("resource"), part("group")).into(),
            state.unwrap_or("Unknown").into(),
        ]
    },
};
