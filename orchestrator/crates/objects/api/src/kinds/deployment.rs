//! Deployments: replicated pods with rolling updates.

use serde_json::Value;

use super::pod;
use super::workload::{
    check_status, containers, default_template, int, is_zero_or_unset, name_warning, selector,
    spec, validate_int_or_percent, validate_non_negative, validate_restart_always,
    validate_selector_and_template,
};
use crate::defaults::{ensure, fill};
use crate::object::{Object, Part};
use crate::table::{Layout, age, column, name, wide};
use crate::validate::Limits;
use crate::validate::error::{Causes, Path, text};
use object_model::kind::Resource;
use object_model::kind::strategy::{
    CreateStrategy, KindStrategy, Scheme, TableConvertor, UpdateStrategy, Validation, impl_defaults,
};

pub(super) struct Deployments;

impl KindStrategy for Deployments {
    fn resource(&self) -> Resource {
        Resource::new("apps", "Deployment", "deployments")
            .short("deploy")
            .category("all")
            .with_generation()
            .with_scale()
            .with_status()
    }
}

impl Scheme for Deployments {
    fn set_defaults(&self, deployment: &mut Object) {
        let Some(spec) = deployment.undefaulted(Part::Spec) else { return };
        fill(spec, "replicas", 1);
        fill(spec, "revisionHistoryLimit", 10);
        fill(spec, "progressDeadlineSeconds", 600);
        let strategy = ensure(spec, "strategy");
        fill(strategy, "type", "RollingUpdate");
        if strategy["type"] == "RollingUpdate" {
            let rolling = ensure(strategy, "rollingUpdate");
            fill(rolling, "maxUnavailable", "25%");
            fill(rolling, "maxSurge", "25%");
        }
        default_template(spec);
    }
}

impl CreateStrategy for Deployments {
    fn warnings_on_create(&self, object: &Object) -> Vec<String> {
        name_warning(object).into_iter().collect()
    }
}

impl UpdateStrategy for Deployments {
    /// A status update cannot change the labels.
    fn status_reset_fields(&self) -> &'static [&'static str] {
        &["/spec", "/metadata/labels"]
    }

    /// Annotations are copied to the ReplicaSets, so the controller has work to do.
    fn metadata_bumps_generation(&self, before: &Object, after: &Object) -> bool {
        before.get("/metadata/annotations") != after.get("/metadata/annotations")
    }
}

impl Validation for Deployments {
    fn validate(&self, deployment: &Object, _: Option<&Object>, _: Limits, causes: &mut Causes) {
        check(deployment, causes);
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

impl TableConvertor for Deployments {
    fn layout(&self) -> Layout {
        LAYOUT
    }
}

impl_defaults!(Deployments: DeleteStrategy, Allocation);

fn check(object: &Object, causes: &mut Causes) {
    let spec = spec(object);
    let path = Path::root("spec");
    validate_non_negative(
        &spec,
        &path,
        &["replicas", "minReadySeconds", "revisionHistoryLimit"],
        causes,
    );

    validate_selector_and_template(&spec, &path, "deployment", causes);
    validate_restart_always(&spec, &path, "ReplicaSet", causes);
    if let Some(strategy) = spec.get("strategy") {
        check_strategy(strategy, &path.child("strategy"), causes);
    }

    let seconds = |field: &str| spec.get(field).and_then(Value::as_i64);
    if let Some(deadline) = seconds("progressDeadlineSeconds") {
        let path = path.child("progressDeadlineSeconds");
        causes.not_negative(&path, Some(&deadline.into()));
        if deadline <= seconds("minReadySeconds").unwrap_or(0) {
            causes.invalid(&path, deadline, "must be greater than minReadySeconds");
        }
    }
}

fn check_strategy(strategy: &Value, path: &Path, causes: &mut Causes) {
    let rolling = strategy.get("rollingUpdate");
    match text(strategy, "type") {
        "Recreate" if rolling.is_some() => {
            let why = "may not be specified when strategy `type` is 'Recreate'";
            causes.forbidden(&path.child("rollingUpdate"), why);
        }
        "RollingUpdate" => {
            if let Some(rolling) = rolling {
                check_rolling(rolling, &path.child("rollingUpdate"), causes);
            }
        }
        "Recreate" => {}
        _ => causes.unsupported(path, strategy, &["Recreate", "RollingUpdate"]),
    }
}

fn check_rolling(rolling: &Value, path: &Path, causes: &mut Causes) {
    let unavailable = rolling.get("maxUnavailable");
    let surge = rolling.get("maxSurge");
    validate_int_or_percent(unavailable, &path.child("maxUnavailable"), true, causes);
    validate_int_or_percent(surge, &path.child("maxSurge"), false, causes);
    if is_zero_or_unset(unavailable) && is_zero_or_unset(surge) {
        let given = unavailable.cloned().unwrap_or(Value::Null);
        causes.invalid(&path.child("maxUnavailable"), given, "may not be 0 when `maxSurge` is 0");
    }
}

const LAYOUT: Layout = Layout {
    columns: &[
        column("Name"),
        column("Ready"),
        column("Up-to-date"),
        column("Available"),
        column("Age"),
        wide("Containers"),
        wide("Images"),
        wide("Selector"),
    ],
    cells: |object, now| {
        let ready = int(object, "/status/readyReplicas");
        let wanted = int(object, "/spec/replicas");
        vec![
            name(object),
            format!("{ready}/{wanted}").into(),
            int(object, "/status/updatedReplicas").into(),
            int(object, "/status/availableReplicas").into(),
            age(object, now),
            containers(object, "name"),
            containers(object, "image"),
            selector(object),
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

    fn errors(spec: Value) -> Vec<String> {
        messages(check, json!({"spec": spec}))
    }

    fn template(app: &str) -> Value {
        json!({
            "metadata": {"labels": {"app": app}},
            "spec": {"containers": [{"name": "a", "image": "i"}], "restartPolicy": "Always"},
        })
    }

    #[test]
    fn the_selector_must_match_the_template() {
        let selector = json!({"matchLabels": {"app": "web"}});
        let good = json!({"selector": selector.clone(), "template": template("web")});
        assert!(errors(good).is_empty());
        assert_eq!(
            errors(json!({"selector": selector, "template": template("db")})),
            [
                "spec.template.metadata.labels: Invalid value: {\"app\":\"db\"}: `selector` does not \
              match template `labels`"
            ]
        );
        let neither = errors(json!({"template": template("web")}));
        assert_eq!(neither[0], "spec.selector: Required value");
        assert!(neither[1].ends_with("`selector` does not match template `labels`"));
    }

    #[test]
    fn a_rolling_update_must_be_able_to_roll() {
        let rolling = |unavailable: Value, surge: Value| {
            errors(json!({
                "selector": {"matchLabels": {"app": "web"}}, "template": template("web"),
                "strategy": {"type": "RollingUpdate", "rollingUpdate": {
                    "maxUnavailable": unavailable, "maxSurge": surge,
                }},
            }))
        };
        assert!(rolling(json!("25%"), json!(0)).is_empty());
        assert_eq!(
            rolling(json!(0), json!("0%")),
            ["spec.strategy.rollingUpdate.maxUnavailable: Invalid value: 0: may not be 0 when \
              `maxSurge` is 0"]
        );
        assert_eq!(rolling(json!("x"), json!(1)).len(), 1);
        assert_eq!(rolling(json!(-1), json!(1)).len(), 1);
    }

    #[test]
    fn a_bare_deployment_rolls() {
        let mut object = Object::from_value(json!({"spec": {"replicas": 0}})).expect("an object");
        Deployments.set_defaults(&mut object);
        let expected = json!({"spec": {
            "replicas": 0, "revisionHistoryLimit": 10, "progressDeadlineSeconds": 600,
            "strategy": {
                "type": "RollingUpdate",
                "rollingUpdate": {"maxUnavailable": "25%", "maxSurge": "25%"},
            },
        }});
        assert_eq!(object.as_value(), &expected);
    }

    #[test]
    fn a_deployment_that_recreates_has_no_rolling_update() {
        let value = json!({"spec": {"strategy": {"type": "Recreate"}}});
        let mut object = Object::from_value(value).expect("an object");
        Deployments.set_defaults(&mut object);
        assert_eq!(object.get("/spec/strategy"), Some(&json!({"type": "Recreate"})));
    }

    #[test]
    fn workloads_count_replicas() {
        let deployment = json!({
            "spec": {
                "replicas": 3, "selector": {"matchLabels": {"app": "web"}},
                "template": {"spec": {"containers": [{"name": "a", "image": "i:1"}]}},
            },
            "status": {"readyReplicas": 2, "updatedReplicas": 3, "availableReplicas": 2},
        });
        assert_eq!(
            shown(&kinds::DEPLOYMENT, deployment),
            json!(["x", "2/3", 3, 2, "5m", "a", "i:1", "app=web"])
        );
    }
}
