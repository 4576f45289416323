//! HorizontalPodAutoscalers: scale a workload by its metrics.
//!
//! `v2` is the storage version. `v1` has fields for CPU utilization only, and keeps the rest in
//! annotations (see [`v1`]).

mod columns;
mod v1;
mod validate;

use serde_json::{Value, json};

use super::HORIZONTAL_POD_AUTOSCALER;
use crate::defaults::{Fields, ensure, fill, fill_unset, inner};
use crate::object::Object;
use crate::table::Layout;
use crate::validate::Limits;
use crate::validate::error::{Causes, Path};
use object_model::kind::strategy::{
    CreateStrategy, KindStrategy, Scheme, TableConvertor, Validation, impl_defaults,
};
use object_model::kind::{Kind, Resource};

/// `autoscaling/v2`, the storage version.
pub(super) struct HorizontalPodAutoscalers;

fn resource() -> Resource {
    Resource::new("autoscaling", "HorizontalPodAutoscaler", "horizontalpodautoscalers")
        .short("hpa")
        .category("all")
        .with_generation()
}

impl KindStrategy for HorizontalPodAutoscalers {
    fn resource(&self) -> Resource {
        resource().version("v2").with_status()
    }
}

impl Scheme for HorizontalPodAutoscalers {
    fn set_defaults(&self, autoscaler: &mut Object) {
        let Some(spec) = inner(autoscaler.content_mut(), "spec") else { return };
        fill(spec, "minReplicas", 1);
        if spec.get("metrics").and_then(Value::as_array).is_none_or(Vec::is_empty) {
            spec.insert("metrics".into(), json!([cpu_utilization_metric(DEFAULT_CPU_UTILIZATION)]));
        }
        if let Some(behavior) = inner(spec, "behavior") {
            let pods = json!({"type": "Pods", "value": 4, "periodSeconds": 15});
            let double = json!({"type": "Percent", "value": 100, "periodSeconds": 15});
            let up = ensure(behavior, "scaleUp");
            fill(up, "stabilizationWindowSeconds", 0);
            rules(up, json!([pods, double]));
            rules(ensure(behavior, "scaleDown"), json!([double]));
        }
    }
}

impl CreateStrategy for HorizontalPodAutoscalers {
    fn initial_status(&self, _: &Object) -> Option<Value> {
        Some(json!({"desiredReplicas": 0, "currentMetrics": null}))
    }
}

impl Validation for HorizontalPodAutoscalers {
    fn validate(&self, scaler: &Object, before: Option<&Object>, _: Limits, causes: &mut Causes) {
        validate::check(scaler, before, causes);
    }

    fn validate_status_update(&self, _: &Object, after: &Object, causes: &mut Causes) {
        let path = Path::root("status");
        for (nth, condition) in after.items("/status/conditions").iter().enumerate() {
            let path = path.child("conditions").item(nth).child("observedGeneration");
            causes.not_negative(&path, condition.get("observedGeneration"));
        }
        for field in ["currentReplicas", "desiredReplicas"] {
            causes.not_negative(&path.child(field), after.get(&format!("/status/{field}")));
        }
    }
}

impl TableConvertor for HorizontalPodAutoscalers {
    fn layout(&self) -> Layout {
        columns::LAYOUT
    }
}

impl_defaults!(HorizontalPodAutoscalers: UpdateStrategy, DeleteStrategy, Allocation);

/// The default target CPU utilization.
const DEFAULT_CPU_UTILIZATION: i64 = 80;

/// The metric spec for a target CPU utilization.
fn cpu_utilization_metric(percent: i64) -> Value {
    let target = json!({"type": "Utilization", "averageUtilization": percent});
    json!({"type": "Resource", "resource": {"name": "cpu", "target": target}})
}

fn rules(rules: &mut Fields, policies: Value) {
    fill_unset(rules, "selectPolicy", "Max");
    fill(rules, "policies", policies);
}

/// `autoscaling/v1`.
pub(super) struct HorizontalPodAutoscalersV1;

impl KindStrategy for HorizontalPodAutoscalersV1 {
    fn resource(&self) -> Resource {
        resource().with_status()
    }
}

impl Scheme for HorizontalPodAutoscalersV1 {
    fn storage_kind(&self) -> Option<&Kind> {
        Some(&HORIZONTAL_POD_AUTOSCALER)
    }

    fn convert_from_storage(&self, autoscaler: Object) -> Object {
        v1::from_v2(autoscaler)
    }

    fn convert_to_storage(&self, autoscaler: Object) -> Object {
        v1::to_v2(autoscaler)
    }

    fn set_defaults(&self, autoscaler: &mut Object) {
        if let Some(spec) = inner(autoscaler.content_mut(), "spec") {
            fill(spec, "minReplicas", 1);
        }
    }
}

impl TableConvertor for HorizontalPodAutoscalersV1 {
    fn layout(&self) -> Layout {
        columns::LAYOUT_V1
    }
}

impl_defaults!(
    HorizontalPodAutoscalersV1: CreateStrategy, UpdateStrategy, DeleteStrategy, Validation,
    Allocation
);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_open_is_filled_in_as_kubernetes_does() {
        let spec = json!({"maxReplicas": 3, "behavior": {"scaleDown": {"selectPolicy": "Min"}}});
        let mut autoscaler = Object::from_value(json!({"spec": spec})).expect("an object");
        HorizontalPodAutoscalers.set_defaults(&mut autoscaler);
        let double = json!({"type": "Percent", "value": 100, "periodSeconds": 15});
        let expected = json!({
            "minReplicas": 1, "maxReplicas": 3, "metrics": [cpu_utilization_metric(80)],
            "behavior": {
                "scaleUp": {
                    "stabilizationWindowSeconds": 0, "selectPolicy": "Max",
                    "policies": [{"type": "Pods", "value": 4, "periodSeconds": 15}, double],
                },
                "scaleDown": {"selectPolicy": "Min", "policies": [double]},
            },
        });
        assert_eq!(autoscaler.get("/spec"), Some(&expected));
    }
}
