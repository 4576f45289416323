//! The `LimitRanger` plugin: default resources for containers, and bounds for containers, pods and
//! claims.

use std::sync::Arc;

use serde_json::Value;

use super::Attempt;
use crate::{Registry, Subresource};
use api::defaults::{Fields, each, ensure};
use api::kinds::usage::show;
use api::kinds::{LIMIT_RANGE, PERSISTENT_VOLUME_CLAIM, POD};
use api::resources::{self, PodResources, Resources};
use api::status::aggregate;
use api::validate::error::{entries, text};
use api::{Object, Quantity, Status};

impl Registry {
    async fn limit_ranges(&self, object: &Object) -> Result<Vec<Arc<Object>>, Status> {
        self.lookup_all(&LIMIT_RANGE, object.namespace()).await
    }

    /// Fills in the default requests and limits of a new pod's containers.
    pub(super) async fn apply_limit_ranges(&self, pod: &mut Object) -> Result<(), Status> {
        self.limit_ranges(pod).await?.iter().for_each(|range| fill(pod, range));
        Ok(())
    }

    pub(super) async fn check_limit_ranges(&self, attempt: &Attempt<'_>) -> Result<(), Status> {
        let Attempt { kind, part: subresource, before, after, .. } = *attempt;
        let is_pod = kind == &*POD && (before.is_none() || subresource == Subresource::Resize);
        let is_claim = kind == &*PERSISTENT_VOLUME_CLAIM && subresource == Subresource::Main;
        let object = after.filter(|object| (is_pod || is_claim) && !object.is_deleting());
        let Some(object) = object else { return Ok(()) };
        for range in self.limit_ranges(object).await? {
            let mut errors = Vec::new();
            for limit in range.items("/spec/limits") {
                let bounded = bounded(text(limit, "type"), object, is_pod);
                errors.extend(bounded.iter().flat_map(|own| violations(limit, own)));
            }
            if !errors.is_empty() {
                return Err(attempt.forbidden(&aggregate(&errors)));
            }
        }
        Ok(())
    }
}

fn fill(pod: &mut Object, range: &Object) {
    let limit = range.items("/spec/limits").iter().find(|limit| limit["type"] == "Container");
    let Some(limit) = limit else { return };
    let mut notes = Vec::new();
    for (field, noun) in [("containers", "container"), ("initContainers", "init container")] {
        for container in each(ensure(pod.content_mut(), "spec"), field) {
            notes.extend(fill_side(container, noun, "request", entries(limit, "defaultRequest")));
            notes.extend(fill_side(container, noun, "limit", entries(limit, "default")));
        }
    }
    if !notes.is_empty() {
        let note = format!("LimitRanger plugin set: {}", notes.join("; "));
        pod.set_annotation("kubernetes.io/limit-ranger", &note);
    }
}

/// Fills in requests or limits, and returns a note of which were set.
fn fill_side<'a>(
    container: &mut Fields,
    noun: &str,
    side: &str,
    defaults: impl Iterator<Item = (&'a String, &'a Value)>,
) -> Option<String> {
    let mut set = Vec::new();
    for (name, amount) in defaults {
        let own = ensure(ensure(container, "resources"), &format!("{side}s"));
        if !own.contains_key(name) {
            own.insert(name.clone(), amount.clone());
            set.push(name.as_str());
        }
    }
    let name = container.get("name").and_then(Value::as_str).unwrap_or_default();
    (!set.is_empty()).then(|| format!("{} {side} for {noun} {name}", set.join(", ")))
}

/// The resources within a pod or a claim that limits of a type are about.
fn bounded(kind: &str, object: &Object, is_pod: bool) -> Vec<Resources> {
    let mut spec = PodResources::of(object);
    spec.overhead.clear();
    match (kind, is_pod) {
        ("Container", true) => spec
            .containers
            .into_iter()
            .chain(spec.init_containers)
            .map(|container| container.resources)
            .collect(),
        ("Pod", true) => vec![Resources { requests: spec.requests(), limits: spec.limits() }],
        ("PersistentVolumeClaim", false) => {
            vec![Resources { requests: spec.resources.requests, ..Resources::default() }]
        }
        _ => Vec::new(),
    }
}

fn violations(limit: &Value, own: &Resources) -> Vec<String> {
    let kind = text(limit, "type");
    let mut found = Vec::new();
    let is_claim = kind == PERSISTENT_VOLUME_CLAIM.kind;
    let request = ("request", &own.requests);
    let cap = ("limit", &own.limits);
    // The first of each pair is required.
    let upper = if is_claim { [request, cap] } else { [cap, request] };
    for (field, sides) in [("min", [request, cap]), ("max", upper)] {
        for (name, bound) in resources::read(&limit[field]) {
            let rule =
                format!("{field}imum {name} usage per {kind} is {}", text(&limit[field], &name));
            let beyond =
                |own: &&Quantity| if field == "min" { **own < bound } else { **own > bound };
            if !sides[0].1.contains_key(&name) {
                found.push(format!("{rule}.  No {} is specified", sides[0].0));
                continue;
            }
            found.extend(sides.iter().find_map(|(side, amounts)| {
                let amount = amounts.get(&name).filter(beyond)?;
                Some(format!("{rule}, but {side} is {}", show(&name, *amount)))
            }));
        }
    }
    if is_claim {
        return found;
    }

    for (name, most) in resources::read(&limit["maxLimitRequestRatio"]).iter() {
        let milli = [&own.requests, &own.limits]
            .map(|side| side.get(name).map_or(0, |amount| amount.milli()));
        let why = match milli.map(i128::from) {
            [0, _] => "no request is specified or request is 0".to_owned(),
            [_, 0] => "no limit is specified or limit is 0".to_owned(),
            [request, limit] if limit * 1000 <= request * i128::from(most.milli()) => continue,
            [request, limit] => format!("provided ratio is {:.6}", limit as f64 / request as f64),
        };
        let most = text(&limit["maxLimitRequestRatio"], name);
        found.push(format!("{name} max limit to request ratio per {kind} is {most}, but {why}"));
    }
    found
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn each_bound_is_named() {
        let limit = json!({
            "type": "Pod", "min": {"cpu": "1"}, "max": {"cpu": "4"},
            "maxLimitRequestRatio": {"cpu": "2"},
        });
        let messages = |request: &str, cap: &str| {
            let [requests, limits] =
                [request, cap].map(|cpu| resources::read(&json!({"cpu": cpu})));
            violations(&limit, &Resources { requests, limits }).join("; ")
        };
        assert_eq!(messages("2", "4"), "");
        assert_eq!(messages("500m", "1"), "minimum cpu usage per Pod is 1, but request is 500m");
        assert_eq!(messages("4", "5"), "maximum cpu usage per Pod is 4, but limit is 5");
        assert!(messages("1", "3").ends_with("is 2, but provided ratio is 3.000000"));
        assert!(messages("1", "").contains("No limit is specified"));
    }
}
