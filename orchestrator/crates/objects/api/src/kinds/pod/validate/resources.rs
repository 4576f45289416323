//! Requests and limits: names of resources, amounts, and how the two relate.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize as _;
use serde_json::{Value, json};

use crate::kinds::{resource_quota, usage};
use crate::quantity::Quantity;
use crate::resources::{PodResources, Resources};
use crate::validate::error::{Causes, Path, entries, items, text};
use crate::validate::names;

/// Resources that a container can ask for by a bare name.
const OF_CONTAINERS: [&str; 3] = ["cpu", "memory", "ephemeral-storage"];

/// Checks `requests` and `limits`.
pub(super) fn check(resources: &Value, path: &Path, causes: &mut Causes) {
    for field in ["limits", "requests"] {
        amounts(resources.get(field), &path.child(field), causes);
    }
    requests_within_limits(resources, path, causes);
}

fn requests_within_limits(resources: &Value, path: &Path, causes: &mut Causes) {
    let amount = |field: &str, name: &str| {
        resources.get(field).and_then(|all| all.get(name)).and_then(Quantity::from_json)
    };

    let requests = path.child("requests");
    for (name, given) in entries(resources, "requests") {
        let Some(request) = Quantity::from_json(given) else { continue };
        let Some(limit) = amount("limits", name) else {
            if !overcommits(name) {
                let why = "Limit must be set for non overcommitable resources";
                causes.required(&path.child("limits"), why);
            }
            continue;
        };
        let shown = resources["limits"][name].as_str().unwrap_or_default();
        if request != limit && !overcommits(name) {
            let why = format!("must be equal to {name} limit of {shown}");
            causes.invalid(&requests, given.clone(), &why);
        } else if request > limit {
            let why = format!("must be less than or equal to {name} limit of {shown}");
            causes.invalid(&requests, given.clone(), &why);
        }
    }

    let mut all = entries(resources, "limits").chain(entries(resources, "requests"));
    let pages = all.any(|(name, _)| name.starts_with("hugepages-"));
    let other = ["cpu", "memory"]
        .iter()
        .any(|name| amount("limits", name).or_else(|| amount("requests", name)).is_some());
    if pages && !other {
        causes.forbidden(path, "HugePages require cpu or memory");
    }
}

/// Checks a map of amounts of container resources.
pub(in crate::kinds) fn amounts(map: Option<&Value>, path: &Path, causes: &mut Causes) {
    for (name, given) in map.and_then(Value::as_object).into_iter().flatten() {
        let path = path.key(name);
        resource_name(name, &path, causes);
        amount(name, given, &path, causes);
    }
}

/// Checks the name of something that containers can ask for.
pub(in crate::kinds) fn resource_name(name: &str, path: &Path, causes: &mut Causes) {
    causes.invalid_all(path, name, resource_quota::resource_name(name));
    if !name.contains('/') && !OF_CONTAINERS.contains(&name) && !name.starts_with("hugepages-") {
        causes.invalid(path, name, "must be a standard resource for containers");
    } else if !is_native(name) && !is_extended(name) {
        causes.invalid(path, name, "doesn't follow extended resource name standard");
    }
}

fn amount(name: &str, given: &Value, path: &Path, causes: &mut Causes) {
    resource_quota::amount(name, given, path, causes);
    if let (Some(page), Some(amount)) =
        (name.strip_prefix("hugepages-"), Quantity::from_json(given))
        && !Quantity::parse(page)
            .is_some_and(|page| page.units() > 0 && amount.units() % page.units() == 0)
    {
        let given = given.as_str().unwrap_or_default();
        causes.invalid(path, given, &format!("{given} is not positive integer multiple of {name}"));
    }
}

/// Checks the claims that a container uses against those of its pod.
pub(super) fn claims(resources: &Value, known: &BTreeSet<&str>, path: &Path, causes: &mut Causes) {
    let mut seen: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for (path, claim) in items(resources, "claims", path) {
        let name = text(claim, "name");
        let request = text(claim, "request");
        if name.is_empty() {
            causes.required(&path, "");
            continue;
        }
        causes.optional_name(claim, "request", &path, names::dns_label);

        // No request stands for all of them.
        let requests = seen.entry(name).or_default();
        if requests.contains("") || (request.is_empty() && !requests.is_empty()) {
            causes.duplicate(&path, name);
        } else if !requests.insert(request) {
            causes.duplicate(&path, format!("{name}/{request}"));
        }

        if !known.contains(name) && !causes.is_full() {
            let all = if known.is_empty() {
                " which is empty".to_owned()
            } else {
                format!(": {}", Vec::from_iter(known.iter().copied()).join(", "))
            };
            causes.not_found(&path, name);
            causes.explain(&format!("must be one of the names in pod.spec.resourceClaims{all}"));
        }
    }
}

/// Checks the resources of the pod as a whole, which must cover those of its containers.
pub(super) fn of_pod(spec: &Value, path: &Path, causes: &mut Causes) {
    let Some(resources) = spec.get("resources") else { return };
    let path = &path.child("resources");
    if spec["os"]["name"] == "windows" {
        return causes.forbidden(path, "may not be set for a windows pod");
    }
    causes.forbid_fields(
        resources,
        &["claims"],
        path,
        "claims may not be set for Resources at pod-level",
    );

    let pod = PodResources::deserialize(spec).unwrap_or_default();
    for (side, sums) in [
        ("limits", pod.of_containers(|own| own.limits.clone())),
        ("requests", pod.of_containers(|own| own.requests.clone())),
    ] {
        for (name, given) in entries(resources, side) {
            let path = path.child(side).key(name);
            let wrong = resource_quota::resource_name(name);
            if wrong.is_empty() && !Resources::counts_for_the_pod(name) {
                causes.unsupported(&path, &json!(name), &["cpu", "hugepages-", "memory"]);
            }
            causes.invalid_all(&path, name, wrong);
            amount(name, given, &path, causes);

            let must_cover_containers = side == "requests" || !overcommits(name);
            if must_cover_containers
                && let Some(sum) = sums.get(name)
                && Some(*sum) > Quantity::from_json(given)
            {
                let sum = usage::show(name, *sum);
                let why =
                    format!("must be greater than or equal to aggregate container {side} of {sum}");
                causes.invalid(&path, given.clone(), &why);
            }
        }
    }
    requests_within_limits(resources, path, causes);

    for (path, container) in items(spec, "containers", path) {
        for (name, given) in entries(&container["resources"], "limits") {
            if pod
                .resources
                .limits
                .get(name)
                .is_some_and(|limit| Quantity::from_json(given) > Some(*limit))
            {
                let limit = text(&resources["limits"], name);
                let why = format!("must be less than or equal to pod limits of {limit}");
                causes.invalid(&path.key(name).child("limits"), given.clone(), &why);
            }
        }
    }
}

/// Whether a resource is defined by Kubernetes itself.
pub(in crate::kinds) fn is_native(name: &str) -> bool {
    !name.contains('/') || name.contains("kubernetes.io/")
}

/// Whether it is an extended resource, such as `example.com/gpu`: whole units, never shared.
pub(in crate::kinds) fn is_extended(name: &str) -> bool {
    let in_quota = format!("requests.{name}");
    !is_native(name)
        && !name.starts_with("requests.")
        && names::qualified_name(&in_quota).is_empty()
}

/// Whether a resource can be overcommitted, so that a request may be below its limit.
pub(in crate::kinds) fn overcommits(name: &str) -> bool {
    is_native(name) && !name.starts_with("hugepages-")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn errors(resources: Value) -> Vec<String> {
        let mut causes = Causes::default();
        check(&resources, &Path::root("r"), &mut causes);
        let causes = causes.into_vec();
        causes.into_iter().map(|cause| format!("{}: {}", cause.field, cause.message)).collect()
    }

    #[test]
    fn a_request_is_within_its_limit() {
        assert!(
            errors(json!({"requests": {"memory": "64Mi"}, "limits": {"memory": "1Gi"}})).is_empty()
        );
        assert_eq!(
            errors(json!({"requests": {"cpu": "2"}, "limits": {"cpu": "1"}})),
            ["r.requests: Invalid value: \"2\": must be less than or equal to cpu limit of 1"]
        );
    }

    #[test]
    fn devices_are_whole_and_never_shared() {
        let gpu = "example.com/gpu";
        assert!(errors(json!({"requests": {gpu: "1"}, "limits": {gpu: "1"}})).is_empty());
        assert_eq!(
            errors(json!({"requests": {gpu: "1"}})),
            ["r.limits: Required value: Limit must be set for non overcommitable resources"]
        );
        assert_eq!(
            errors(json!({"limits": {gpu: "500m"}})),
            ["r.limits[example.com/gpu]: Invalid value: \"500m\": must be an integer"]
        );
    }

    #[test]
    fn names_are_known_or_qualified() {
        assert_eq!(errors(json!({"limits": {"gpu": "1"}})).len(), 2);
        assert!(errors(json!({"limits": {"memory": "1Gi", "hugepages-2Mi": "4Mi"}})).is_empty());
        assert_eq!(
            errors(json!({"limits": {"hugepages-2Mi": "4Mi"}})),
            ["r: Forbidden: HugePages require cpu or memory"]
        );
    }
}
