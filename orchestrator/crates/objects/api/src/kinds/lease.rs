//! Leases: renewable locks for node heartbeats and leader election.

use serde_json::Value;

use crate::object::Object;
use crate::table::{Layout, age, column, name};
use crate::validate::Limits;
use crate::validate::error::{Causes, Path};
use object_model::kind::Resource;
use object_model::kind::strategy::{
    KindStrategy, TableConvertor, UpdateStrategy, Validation, impl_defaults,
};

pub(super) struct Leases;

impl KindStrategy for Leases {
    fn resource(&self) -> Resource {
        Resource::new("coordination.k8s.io", "Lease", "leases")
    }
}

impl UpdateStrategy for Leases {
    fn allow_create_on_update(&self) -> bool {
        true
    }

    fn allow_unconditional_update(&self) -> bool {
        false
    }
}

impl Validation for Leases {
    fn validate(&self, lease: &Object, _: Option<&Object>, _: Limits, causes: &mut Causes) {
        let Some(spec) = lease.get("/spec") else { return };
        let path = Path::root("spec");
        if let Some(seconds) = spec.get("leaseDurationSeconds").and_then(Value::as_i64)
            && seconds <= 0
        {
            causes.invalid(&path.child("leaseDurationSeconds"), seconds, "must be greater than 0");
        }
        causes.not_negative(&path.child("leaseTransitions"), spec.get("leaseTransitions"));
    }
}

impl TableConvertor for Leases {
    fn layout(&self) -> Layout {
        LAYOUT
    }
}

impl_defaults!(Leases: Scheme, CreateStrategy, DeleteStrategy, Allocation);

const LAYOUT: Layout = Layout {
    columns: &[column("Name"), column("Holder"), column("Age")],
    cells: |object, now| {
        let holder = object.text("/spec/holderIdentity").unwrap_or("");
        vec![name(object), holder.into(), age(object, now)]
    },
};
