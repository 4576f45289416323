//! PodDisruptionBudgets: how many pods may be evicted at once.

use serde_json::Value;

use super::workload::{int, validate_int_or_percent};
use crate::object::Object;
use crate::table::{Layout, age, column, name, number};
use crate::validate::error::{Causes, Path};
use crate::validate::{Limits, condition, meta, names};
use object_model::kind::Resource;
use object_model::kind::strategy::{
    CreateStrategy, KindStrategy, TableConvertor, UpdateStrategy, Validation, impl_defaults,
};

pub(super) struct PodDisruptionBudgets;

impl KindStrategy for PodDisruptionBudgets {
    fn resource(&self) -> Resource {
        Resource::new("policy", "PodDisruptionBudget", "poddisruptionbudgets")
            .short("pdb")
            .with_generation()
            .with_status()
    }
}

impl CreateStrategy for PodDisruptionBudgets {
    /// The counters start at zero instead of absent.
    fn initial_status(&self, _: &Object) -> Option<Value> {
        Some(COUNTS.iter().map(|field| ((*field).to_owned(), Value::from(0))).collect())
    }
}

impl UpdateStrategy for PodDisruptionBudgets {
    /// Two writers that do not know of each other could allow the same disruption twice.
    fn allow_unconditional_update(&self) -> bool {
        false
    }
}

impl Validation for PodDisruptionBudgets {
    fn validate(&self, budget: &Object, _: Option<&Object>, _: Limits, causes: &mut Causes) {
        check(budget, causes);
    }

    fn validate_status_update(&self, _: &Object, after: &Object, causes: &mut Causes) {
        let Some(status) = after.get("/status") else { return };
        let path = Path::root("status");
        condition::check_all(status, &path, causes);
        for field in COUNTS {
            causes.not_negative(&path.child(field), status.get(field));
        }
    }

    fn validate_name(&self, name: &str) -> Vec<String> {
        names::path_segment(name)
    }
}

impl TableConvertor for PodDisruptionBudgets {
    fn layout(&self) -> Layout {
        LAYOUT
    }
}

impl_defaults!(PodDisruptionBudgets: Scheme, DeleteStrategy, Allocation);

const COUNTS: [&str; 4] =
    ["disruptionsAllowed", "currentHealthy", "desiredHealthy", "expectedPods"];

fn check(budget: &Object, causes: &mut Causes) {
    let Some(spec) = budget.get("/spec") else { return };
    let path = Path::root("spec");
    let bounds = ["minAvailable", "maxUnavailable"];
    if bounds.iter().all(|field| spec.get(field).is_some()) {
        causes.invalid(&path, spec.clone(), "minAvailable and maxUnavailable cannot be both set");
    }
    for field in bounds {
        validate_int_or_percent(spec.get(field), &path.child(field), true, causes);
    }
    if let Some(selector) = spec.get("selector") {
        meta::selector(selector, &path.child("selector"), causes);
    }
    causes.supported(
        &path.child("unhealthyPodEvictionPolicy"),
        spec.get("unhealthyPodEvictionPolicy"),
        &["AlwaysAllow", "IfHealthyBudget"],
    );
}

const LAYOUT: Layout = Layout {
    columns: &[
        column("Name"),
        column("Min Available"),
        column("Max Unavailable"),
        number("Allowed Disruptions"),
        column("Age"),
    ],
    cells: |object, now| {
        let bound = |field: &str| match object.get(field) {
            Some(Value::String(share)) => share.as_str().into(),
            Some(count) => count.to_string().into(),
            None => Value::from("N/A"),
        };
        vec![
            name(object),
            bound("/spec/minAvailable"),
            bound("/spec/maxUnavailable"),
            int(object, "/status/disruptionsAllowed").into(),
            age(object, now),
        ]
    },
};

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::kinds;
    use crate::table::shown;
    use crate::validate::testing::messages;

    #[test]
    fn a_budget_has_one_bound() {
        let cases = [
            (json!({"minAvailable": 1}), vec![]),
            (json!({"maxUnavailable": "30%"}), vec![]),
            (
                json!({"minAvailable": 1, "maxUnavailable": 1}),
                vec![
                    "spec: Invalid value: {\"maxUnavailable\":1,\"minAvailable\":1}: minAvailable \
                      and maxUnavailable cannot be both set",
                ],
            ),
            (
                json!({"minAvailable": "101%"}),
                vec!["spec.minAvailable: Invalid value: \"101%\": must not be greater than 100%"],
            ),
            (
                json!({"maxUnavailable": -1}),
                vec!["spec.maxUnavailable: Invalid value: -1: must be greater than or equal to 0"],
            ),
            (
                json!({"unhealthyPodEvictionPolicy": "Never"}),
                vec![
                    "spec.unhealthyPodEvictionPolicy: Unsupported value: \"Never\": supported \
                      values: \"AlwaysAllow\", \"IfHealthyBudget\"",
                ],
            ),
        ];
        for (spec, expected) in cases {
            assert_eq!(messages(check, json!({"spec": spec})), expected);
        }
    }

    #[test]
    fn a_row_tells_the_bounds() {
        let budget = json!({"spec": {"minAvailable": 2}, "status": {"disruptionsAllowed": 1}});
        let row = shown(&kinds::POD_DISRUPTION_BUDGET, budget);
        assert_eq!(row, json!(["x", "2", "N/A", 1, "5m"]));
    }
}
