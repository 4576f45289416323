//! StatefulSets: pods with stable names and volumes.

use serde_json::{Value, json};

use super::workload::{
    check_status, containers, default_template, int, is_zero_or_unset, spec,
    validate_int_or_percent, validate_non_negative, validate_restart_always,
    validate_selector_and_template,
};
use super::{persistent_volume_claim, pod};
use crate::defaults::{each, ensure, fill, inner};
use crate::object::{Object, Part};
use crate::schema;
use crate::table::{Layout, age, column, name, wide};
use crate::validate::error::{Causes, Path, items, text};
use crate::validate::{Limits, names};
use object_model::kind::Resource;
use object_model::kind::strategy::{
    CreateStrategy, KindStrategy, Scheme, TableConvertor, Validation, impl_defaults,
};

const SPEC: &str = "io.k8s.api.apps.v1.StatefulSetSpec";

pub(super) struct StatefulSets;

impl KindStrategy for StatefulSets {
    fn resource(&self) -> Resource {
        Resource::new("apps", "StatefulSet", "statefulsets")
            .short("sts")
            .category("all")
            .with_generation()
            .with_scale()
            .with_status()
    }
}

impl Scheme for StatefulSets {
    fn set_defaults(&self, set: &mut Object) {
        let Some(spec) = set.undefaulted(Part::Spec) else { return };
        fill(spec, "podManagementPolicy", "OrderedReady");
        let strategy = ensure(spec, "updateStrategy");
        if strategy.get("type").is_none_or(|kind| kind == "" || kind.is_null()) {
            fill(strategy, "type", "RollingUpdate");
            ensure(strategy, "rollingUpdate");
        }
        if strategy["type"] == "RollingUpdate"
            && let Some(rolling) = inner(strategy, "rollingUpdate")
        {
            fill(rolling, "partition", 0);
            fill(rolling, "maxUnavailable", 1);
        }
        let retention = ensure(spec, "persistentVolumeClaimRetentionPolicy");
        fill(retention, "whenDeleted", "Retain");
        fill(retention, "whenScaled", "Retain");
        fill(spec, "replicas", 1);
        fill(spec, "revisionHistoryLimit", 10);
        for claim in each(spec, "volumeClaimTemplates") {
            fill(claim, "apiVersion", "v1");
            fill(claim, "kind", "PersistentVolumeClaim");
            persistent_volume_claim::default_spec(claim);
            fill(ensure(claim, "status"), "phase", "Pending");
        }
        default_template(spec);
    }
}

impl CreateStrategy for StatefulSets {
    fn initial_status(&self, _: &Object) -> Option<Value> {
        Some(json!({"replicas": 0, "availableReplicas": 0}))
    }
}

impl Validation for StatefulSets {
    /// Names of its pods are host names.
    fn validate_name(&self, name: &str) -> Vec<String> {
        names::dns_label(name)
    }

    fn validate(&self, set: &Object, _: Option<&Object>, _: Limits, causes: &mut Causes) {
        check(set, causes);
    }

    fn validate_create(&self, set: &Object, causes: &mut Causes) {
        let service = set.text("/spec/serviceName").unwrap_or("");
        if !service.is_empty() {
            let why = names::dns_label(service);
            causes.invalid_all(&Path::root("spec.serviceName"), service, why);
        }
        for (path, claim) in items(&spec(set), "volumeClaimTemplates", &Path::root("spec")) {
            let path = path.child("spec");
            persistent_volume_claim::check_spec(&claim["spec"], &path, causes);
        }
    }

    fn validate_update(&self, before: &Object, after: &Object, causes: &mut Causes) {
        let before = spec(before);
        let after = spec(after);
        let (Value::Object(before), Value::Object(after)) = (before, after) else { return };
        for field in ["selector", "volumeClaimTemplates", "serviceName", "podManagementPolicy"] {
            if !schema::semantic_eq_field(SPEC, field, &before, &after) {
                let value = after.get(field).cloned().unwrap_or_default();
                causes.invalid(&Path::root("spec").child(field), value, "field is immutable");
            }
        }
    }

    fn spec_warnings(&self, set: &Object) -> Vec<String> {
        let limit = set.int("/spec/revisionHistoryLimit").filter(|limit| *limit < 0);
        let text = "spec.revisionHistoryLimit: a negative value retains all historical revisions; \
                    a value >= 0 is recommended";
        let mut all = pod::warnings(set, "/spec/template");
        for (path, claim) in items(&set["spec"], "volumeClaimTemplates", &Path::root("spec")) {
            all.extend(persistent_volume_claim::size_warnings(&claim["spec"], &path));
        }
        all.extend(limit.map(|_| text.to_owned()));
        all
    }

    fn validate_status_update(&self, before: &Object, after: &Object, causes: &mut Causes) {
        check_status(before, after, "status.readyReplicas", causes);
    }
}

impl TableConvertor for StatefulSets {
    fn layout(&self) -> Layout {
        LAYOUT
    }
}

impl_defaults!(StatefulSets: UpdateStrategy, DeleteStrategy, Allocation);

fn check(set: &Object, causes: &mut Causes) {
    let spec = with_volumes(spec(set));
    let path = Path::root("spec");
    let policy = text(&spec, "podManagementPolicy");
    if !matches!(policy, "OrderedReady" | "Parallel") {
        let why = "must be 'OrderedReady' or 'Parallel'";
        causes.invalid(&path.child("podManagementPolicy"), policy, why);
    }
    check_strategy(&spec, &path.child("updateStrategy"), causes);
    if let Some(policy) = spec.get("persistentVolumeClaimRetentionPolicy") {
        let path = path.child("persistentVolumeClaimRetentionPolicy");
        for field in ["whenDeleted", "whenScaled"] {
            causes.supported(&path.child(field), policy.get(field), &["Retain", "Delete"]);
        }
    }
    validate_non_negative(&spec, &path, &["replicas", "minReadySeconds"], causes);
    causes.not_negative(&path.child("ordinals.start"), spec.pointer("/ordinals/start"));
    validate_selector_and_template(&spec, &path, "statefulset", causes);
    validate_restart_always(&spec, &path, "StatefulSet", causes);
}

/// The spec with the template as pods will have it: with a volume for each claim, and with names
/// that the controller gives.
fn with_volumes(mut spec: Value) -> Value {
    let claims = spec.get("volumeClaimTemplates").and_then(Value::as_array).into_iter().flatten();
    let names = claims.map(|claim| text(&claim["metadata"], "name"));
    let mut volumes: Vec<Value> = names
        .map(|name| json!({"name": name, "persistentVolumeClaim": {"claimName": name}}))
        .collect();
    if let Some(pod) = spec.pointer_mut("/template/spec").and_then(Value::as_object_mut) {
        pod.remove("hostname");
        pod.remove("subdomain");
        if !volumes.is_empty() {
            let other = |one: &&Value| !volumes.iter().any(|volume| volume["name"] == one["name"]);
            let own = pod.get("volumes").and_then(Value::as_array).into_iter().flatten();
            let own: Vec<Value> = own.filter(other).cloned().collect();
            volumes.extend(own);
            pod.insert("volumes".into(), volumes.into());
        }
    }
    spec
}

fn check_strategy(spec: &Value, path: &Path, causes: &mut Causes) {
    let Some(strategy) = spec.get("updateStrategy") else { return causes.required(path, "") };
    let field = path.child("rollingUpdate");
    let rolling = strategy.get("rollingUpdate");
    match (text(strategy, "type"), rolling) {
        ("RollingUpdate", Some(rolling)) => {
            causes.not_negative(&field.child("partition"), rolling.get("partition"));
            let path = field.child("maxUnavailable");
            let most = rolling.get("maxUnavailable");
            validate_int_or_percent(most, &path, true, causes);
            if let Some(most) = most.filter(|most| is_zero_or_unset(Some(most))) {
                causes.invalid(&path, most.clone(), "cannot be 0");
            }
        }
        ("OnDelete", Some(rolling)) => {
            let why = "only allowed for updateStrategy 'RollingUpdate'";
            causes.invalid(&field, rolling.clone(), why);
        }
        ("RollingUpdate" | "OnDelete", None) => {}
        _ => {
            causes.invalid(path, strategy.clone(), "must be 'RollingUpdate' or 'OnDelete'");
        }
    }
}

const LAYOUT: Layout = Layout {
    columns: &[column("Name"), column("Ready"), column("Age"), wide("Containers"), wide("Images")],
    cells: |set, now| {
        let ready = int(set, "/status/readyReplicas");
        let wanted = int(set, "/spec/replicas");
        vec![
            name(set),
            format!("{ready}/{wanted}").into(),
            age(set, now),
            containers(set, "name"),
            containers(set, "image"),
        ]
    },
};

#[cfg(test)]
mod tests {
    use super::*;
    use crate::validate::testing::messages;

    fn set(more: &Value) -> Object {
        let labels = json!({"app": "db"});
        let mount = json!({"name": "data", "mountPath": "/data"});
        let pod = json!({"containers": [{"name": "c", "image": "i", "volumeMounts": [mount]}]});
        let claim = json!({"metadata": {"name": "data"}, "spec": {
            "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}});
        let mut value = json!({"metadata": {"name": "db"}, "spec": {
            "selector": {"matchLabels": labels}, "volumeClaimTemplates": [claim],
            "template": {"metadata": {"labels": labels}, "spec": pod},
        }});
        json_patch::merge(&mut value, more);
        let mut set = Object::from_value(value).expect("an object");
        StatefulSets.set_defaults(&mut set);
        set
    }

    fn errors(more: &Value) -> Vec<String> {
        messages(check, set(more).as_value().clone())
    }

    #[test]
    fn a_bare_set_rolls_in_order_and_keeps_its_disks() {
        assert_eq!(errors(&json!({})), Vec::<String>::new(), "the claim is a volume");
        let set = set(&json!({}));
        let strategy = json!({
            "type": "RollingUpdate", "rollingUpdate": {"partition": 0, "maxUnavailable": 1},
        });
        assert_eq!(set.get("/spec/updateStrategy"), Some(&strategy));
        assert_eq!(set.text("/spec/podManagementPolicy"), Some("OrderedReady"));
        let claim = set.get("/spec/volumeClaimTemplates/0").expect("it is there");
        assert_eq!(
            (&claim["kind"], &claim["status"]["phase"]),
            (&json!("PersistentVolumeClaim"), &json!("Pending"))
        );
    }

    #[test]
    fn a_strategy_that_never_replaces_a_pod_is_refused() {
        let rolling = |most: Value| {
            errors(&json!({"spec": {"updateStrategy": {
                "type": "RollingUpdate", "rollingUpdate": {"maxUnavailable": most}}}}))
        };
        assert!(rolling(json!("50%")).is_empty());
        assert_eq!(rolling(json!(0)).len(), 1);
        assert_eq!(errors(&json!({"spec": {"updateStrategy": {"type": "Recreate"}}})).len(), 1);
    }

    #[test]
    fn disks_and_names_stay() {
        let mut causes = Causes::default();
        let after = set(&json!({"spec": {"serviceName": "other", "replicas": 3}}));
        StatefulSets.validate_update(&set(&json!({})), &after, &mut causes);
        let fields: Vec<String> = causes.into_vec().into_iter().map(|cause| cause.field).collect();
        assert_eq!(fields, ["spec.serviceName"]);
    }
}
