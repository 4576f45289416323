//! `PriorityClasses`: named pod priorities.

use serde_json::Value;

use crate::defaults::{fill, fill_unset};
use crate::object::Object;
use crate::table::{Layout, age, column, flag, name, number};
use crate::validate::Limits;
use crate::validate::error::{Causes, Path};
use object_model::kind::Resource;
use object_model::kind::strategy::{
    CreateStrategy, DeleteStrategy, KindStrategy, Scheme, TableConvertor, Validation, impl_defaults,
};

/// The prefix of class names that are reserved for the system.
const SYSTEM_PREFIX: &str = "system-";
/// The highest priority of a class that users make.
const USER_MAX: i64 = 1_000_000_000;

/// The classes that every cluster has: name, priority, and what they are for.
pub const SYSTEM: [(&str, i64, &str); 2] = [
    (
        "system-cluster-critical",
        2_000_000_000,
        "Used for system critical pods that must run in the cluster, but can be moved to another \
         node if necessary.",
    ),
    (
        "system-node-critical",
        2_000_001_000,
        "Used for system critical pods that must not be moved from their current node.",
    ),
];

pub(super) struct PriorityClasses;

impl KindStrategy for PriorityClasses {
    fn resource(&self) -> Resource {
        Resource::new("scheduling.k8s.io", "PriorityClass", "priorityclasses")
            .short("pc")
            .cluster_scoped()
    }
}

impl Scheme for PriorityClasses {
    fn set_defaults(&self, class: &mut Object) {
        let fields = class.content_mut();
        fill(fields, "value", 0);
        fill_unset(fields, "preemptionPolicy", "PreemptLowerPriority");
    }
}

impl CreateStrategy for PriorityClasses {
    fn prepare_for_create(&self, class: &mut Object) {
        class.set("/metadata/generation", 1);
    }
}

impl DeleteStrategy for PriorityClasses {
    fn deletion_forbidden(&self, class: &Object) -> Option<&'static str> {
        let is_system = SYSTEM.iter().any(|(name, ..)| *name == class.name());
        is_system.then_some("this is a system priority class and cannot be deleted")
    }
}

impl Validation for PriorityClasses {
    fn validate(&self, class: &Object, _: Option<&Object>, _: Limits, causes: &mut Causes) {
        check(class, causes);
    }

    fn validate_update(&self, before: &Object, after: &Object, causes: &mut Causes) {
        if before.int("/value") != after.int("/value") {
            causes.forbidden(&Path::root("value"), "may not be changed in an update.");
        }
        causes.unchanged(before, after, "/preemptionPolicy");
    }
}

impl TableConvertor for PriorityClasses {
    fn layout(&self) -> Layout {
        LAYOUT
    }
}

impl_defaults!(PriorityClasses: UpdateStrategy, Allocation);

/// Whether pods that name no class are of this one.
pub(super) fn is_default(class: &Object) -> bool {
    class.flag("/globalDefault")
}

fn check(class: &Object, causes: &mut Causes) {
    let value = class.int("/value").unwrap_or(0);
    if class.name().starts_with(SYSTEM_PREFIX) {
        if let Some(why) = system_class_error(class.name(), value, is_default(class)) {
            let why = format!(
                "priority class names with '{SYSTEM_PREFIX}' prefix are reserved for system use \
                 only. error: {why}"
            );
            causes.forbidden(&Path::root("metadata").child("name"), &why);
        }
    } else if value > USER_MAX {
        let why = format!("maximum allowed value of a user defined priority is {USER_MAX}");
        causes.forbidden(&Path::root("value"), &why);
    }
    let policies = ["PreemptLowerPriority", "Never"];
    if let Some(policy) = class.text("/preemptionPolicy") {
        causes.one_of(&Path::root("preemptionPolicy"), policy, &policies);
    }
}

fn system_class_error(name: &str, value: i64, is_default: bool) -> Option<String> {
    let Some((_, known, _)) = SYSTEM.iter().find(|(one, ..)| *one == name) else {
        return Some(format!("{name} is not a known system priority class"));
    };
    if *known != value {
        return Some(format!("value of {name} PriorityClass must be {known}"));
    }
    is_default.then(|| format!("globalDefault of {name} PriorityClass must be false"))
}

const LAYOUT: Layout = Layout {
    columns: &[
        column("Name"),
        number("Value"),
        flag("Global-Default"),
        column("Age"),
        column("PreemptionPolicy"),
    ],
    cells: |object, now| {
        vec![
            name(object),
            object.int("/value").unwrap_or(0).into(),
            is_default(object).into(),
            age(object, now),
            Value::from(object.text("/preemptionPolicy").unwrap_or("")),
        ]
    },
};

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::validate::testing::messages;

    #[test]
    fn the_highest_priorities_are_the_systems() {
        let errors = |name: &str, value: i64| {
            messages(check, json!({"metadata": {"name": name}, "value": value}))
        };
        for (name, value, _) in SYSTEM {
            assert!(errors(name, value).is_empty());
        }
        assert!(errors("gold", USER_MAX).is_empty());
        assert_eq!(
            errors("gold", USER_MAX + 1),
            ["value: Forbidden: maximum allowed value of a user defined priority is 1000000000"]
        );
        assert_eq!(
            errors("system-gold", 1),
            ["metadata.name: Forbidden: priority class names with 'system-' prefix are reserved \
              for system use only. error: system-gold is not a known system priority class"]
        );
    }
}
