//! Namespaces: scopes for the names of objects.

use serde_json::{Value, json};

use crate::defaults::{ensure, fill};
use crate::object::Object;
use crate::pod_security::Policy;
use crate::table::{Layout, age, column, name};
use crate::validate::error::{Causes, Path};
use crate::validate::{Limits, meta, names};
use object_model::kind::Resource;
use object_model::kind::strategy::{
    CreateStrategy, DeleteStrategy, KindStrategy, Scheme, TableConvertor, UpdateStrategy,
    Validation, impl_defaults,
};

/// Namespaces the cluster cannot do without.
const IMMORTAL: [&str; 3] = ["default", "kube-system", "kube-public"];
/// Keeps a namespace until its content is gone.
const FINALIZER: &str = "kubernetes";

pub(super) struct Namespaces;

impl KindStrategy for Namespaces {
    fn resource(&self) -> Resource {
        Resource::new("", "Namespace", "namespaces")
            .short("ns")
            .cluster_scoped()
            .without_delete_collection()
            .returned_when_deleted()
            .with_status()
            .with_core_subresource("finalize", "Namespace", &["update"])
    }
}

impl Scheme for Namespaces {
    fn set_defaults(&self, namespace: &mut Object) {
        fill(ensure(namespace.content_mut(), "status"), "phase", "Active");
        let name = namespace.name().to_owned();
        if !name.is_empty() {
            namespace.set_label("kubernetes.io/metadata.name", &name);
        }
    }

    fn field_selectors(&self) -> &'static [(&'static str, &'static str)] {
        &[("status.phase", "/status/phase")]
    }
}

impl CreateStrategy for Namespaces {
    fn initial_status(&self, _: &Object) -> Option<Value> {
        Some(json!({"phase": "Active"}))
    }

    fn prepare_for_create(&self, namespace: &mut Object) {
        let mut all = namespace.items("/spec/finalizers").to_vec();
        if !all.iter().any(|finalizer| finalizer == FINALIZER) {
            all.push(FINALIZER.into());
            namespace.set("/spec/finalizers", all);
        }
    }
}

impl UpdateStrategy for Namespaces {
    /// `spec.finalizers` changes only through the `finalize` subresource.
    fn prepare_for_update(&self, before: &Object, after: &mut Object) {
        after.copy(before, "/spec");
    }
}

impl DeleteStrategy for Namespaces {
    fn deletion_forbidden(&self, namespace: &Object) -> Option<&'static str> {
        IMMORTAL.contains(&namespace.name()).then_some("this namespace may not be deleted")
    }

    fn is_removal_blocked(&self, namespace: &Object) -> bool {
        !namespace.items("/spec/finalizers").is_empty()
    }

    fn mark_terminating(&self, namespace: &mut Object) {
        namespace.set("/status/phase", "Terminating");
        namespace.remove("/metadata/deletionGracePeriodSeconds");
    }
}

impl Validation for Namespaces {
    fn validate_name(&self, name: &str) -> Vec<String> {
        names::dns_label(name)
    }

    fn validate(&self, namespace: &Object, _: Option<&Object>, _: Limits, causes: &mut Causes) {
        Policy::read(namespace, causes);
        for name in namespace.items("/spec/finalizers").iter().filter_map(Value::as_str) {
            causes.invalid_all(&Path::root("spec.finalizers"), name, meta::finalizer(name));
        }
    }

    fn validate_status_update(&self, _: &Object, after: &Object, causes: &mut Causes) {
        let (phase, when) =
            if after.is_deleting() { ("Terminating", "not empty") } else { ("Active", "empty") };
        if after.text("/status/phase") != Some(phase) {
            let why = format!("may only be '{phase}' if `deletionTimestamp` is {when}");
            causes.invalid(&Path::root("status.Phase"), after.text("/status/phase"), &why);
        }
    }
}

impl TableConvertor for Namespaces {
    fn layout(&self) -> Layout {
        LAYOUT
    }
}

impl_defaults!(Namespaces: Allocation);

const LAYOUT: Layout = Layout {
    columns: &[column("Name"), column("Status"), column("Age")],
    cells: |object, now| {
        vec![name(object), object.text("/status/phase").unwrap_or("").into(), age(object, now)]
    },
};

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Key, kinds};

    #[test]
    fn namespaces_name_themselves() {
        let mut object = Object::new(&kinds::NAMESPACE, &Key::cluster("a"));
        Namespaces.set_defaults(&mut object);
        assert_eq!(object.label("kubernetes.io/metadata.name"), Some("a"));
    }
}
