//! `ephemeralcontainers` and `resize`: the two ways to change the containers of an existing pod.

use serde_json::Value;

use crate::lifecycle::Subresource;
use crate::object::Object;
use crate::resources::{self, PodResources, RESIZABLE};
use crate::schema;
use crate::validate::error::{Causes, Path, entries, list, text};

const EPHEMERAL: &str = "/spec/ephemeralContainers";
const LISTS: [&str; 2] = ["containers", "initContainers"];

/// The current pod with the fields that the subresource may take from the client's pod.
pub(super) fn merge(subresource: Subresource, current: &Object, desired: &Object) -> Object {
    let mut next = current.clone();
    if subresource == Subresource::EphemeralContainers {
        next.copy(desired, EPHEMERAL);
        return next;
    }

    if desired.get("/spec/resources").is_some() {
        next.copy(desired, "/spec/resources");
    }

    for at in LISTS.map(|name| format!("/spec/{name}")) {
        let old = current.items(&at);
        let new = desired.items(&at);
        if old
            .iter()
            .map(|container| &container["name"])
            .ne(new.iter().map(|container| &container["name"]))
        {
            // Take the changed list whole, so that validation rejects it.
            next.copy(desired, &at);
            continue;
        }
        for nth in 0..old.len() {
            next.copy(desired, &format!("{at}/{nth}/resources"));
            next.copy(desired, &format!("{at}/{nth}/resizePolicy"));
        }
    }
    next
}

/// Validates an update through a subresource.
pub(super) fn check(
    subresource: Subresource,
    before: &Object,
    after: &Object,
    causes: &mut Causes,
) {
    let mirror = crate::kinds::mirror_pod::is_mirror(before);
    let refusal = match subresource {
        Subresource::EphemeralContainers if mirror => {
            "static pods do not support ephemeral containers"
        }
        Subresource::EphemeralContainers => return check_ephemeral(before, after, causes),
        _ if mirror => "static pods cannot be resized",
        _ if before.text("/spec/os/name") == Some("windows") => "windows pods cannot be resized",
        _ => return check_resize(before, after, causes),
    };
    causes.forbidden(&Path::root("[]"), refusal);
}

fn check_ephemeral(before: &Object, after: &Object, causes: &mut Causes) {
    for old in before.items(EPHEMERAL) {
        let new = after.items(EPHEMERAL).iter().find(|new| new["name"] == old["name"]);
        if !schema::semantic_eq("io.k8s.api.core.v1.EphemeralContainer", Some(old), new) {
            let name = text(old, "name");
            let fate = new.map_or("removed", |_| "changed");
            let why = format!("existing ephemeral containers {name:?} may not be {fate}\n");
            causes.forbidden(&Path::root("spec.ephemeralContainers"), &why);
        }
    }
}

fn check_resize(before: &Object, after: &Object, causes: &mut Causes) {
    let spec = Path::root("spec");
    let class = PodResources::of(before).qos_class();
    if PodResources::of(after).qos_class() != class {
        causes.invalid(&spec, class.text(), "Pod QOS Class may not change as a result of resizing");
    }

    let old = &before["spec"];
    let new = &after["spec"];
    check_removals(old, new, "pod-level resource", &spec, causes);
    if changes_other_resources(old, new) {
        causes.forbidden(&spec, "only cpu and memory resources are mutable at pod-level");
    }

    for name in LISTS {
        let old = list(&old[name]);
        let new = list(&new[name]);
        let path = spec.child(name);
        if old.len() != new.len() {
            causes.forbidden(&path, &format!("{name} may not be added or removed on resize"));
            continue;
        }
        for (nth, (old, new)) in old.iter().zip(new).enumerate() {
            if old["name"] == new["name"] {
                check_container(old, new, name != "containers", &path.item(nth), causes);
            } else {
                let why = format!("{name} may not be renamed or reordered on resize");
                causes.forbidden(&path.item(nth).child("name"), &why);
            }
        }
    }
}

fn check_container(old: &Value, new: &Value, init: bool, path: &Path, causes: &mut Causes) {
    check_removals(old, new, "resource", path, causes);
    let policies = list(&new["resizePolicy"]);
    if changes_other_resources(old, new) || list(&old["resizePolicy"]) != policies {
        if init {
            causes.forbidden(
                path,
                "only cpu and memory resources for init or sidecar containers are mutable",
            );
        } else {
            causes.forbidden(&Path::root("spec"), "only cpu and memory resources are mutable");
        }
    }

    let restarts = policies.iter().any(|policy| policy["restartPolicy"] == "RestartContainer");
    let changed = !schema::semantic_eq("io.k8s.api.core.v1.Container", Some(old), Some(new));
    if init && new["restartPolicy"] != "Always" && restarts && changed {
        let why = "non-sidecar init containers with a resize policy of RestartContainer cannot be \
                   resized";
        causes.forbidden(path, why);
    }
}

fn check_removals(old: &Value, new: &Value, noun: &str, path: &Path, causes: &mut Causes) {
    for side in ["requests", "limits"] {
        if entries(&old["resources"], side).any(|(name, _)| new["resources"][side][name].is_null())
        {
            causes.forbidden(
                &path.child("resources").child(side),
                &format!("{noun} {side} cannot be removed"),
            );
        }
    }
}

fn changes_other_resources(old: &Value, new: &Value) -> bool {
    let others = |owner: &Value| {
        ["requests", "limits"].map(|side| {
            let mut amounts = resources::read(&owner["resources"][side]);
            amounts.retain(|name, _| !RESIZABLE.contains(&name.as_str()));
            amounts
        })
    };
    others(old) != others(new)
        || list(&old["resources"]["claims"]) != list(&new["resources"]["claims"])
}
