//! Annotations that mean something on a pod, most of them forerunners of fields.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::all_containers;
use super::volume::descending;
use crate::kinds::mirror_pod::ANNOTATION as MIRROR;
use crate::object::Object;
use crate::validate::error::{Causes, Path, entries, list, text};

pub(in super::super) const APPARMOR: &str = "container.apparmor.security.beta.kubernetes.io/";
pub(in super::super) const CONTAINER_SECCOMP: &str =
    "container.seccomp.security.alpha.kubernetes.io/";
pub(in super::super) const POD_SECCOMP: &str = "seccomp.security.alpha.kubernetes.io/pod";
const DELETION_COST: &str = "controller.kubernetes.io/pod-deletion-cost";

/// The field that the value of a seccomp or AppArmor annotation stands for.
pub(in super::super) fn profile(annotation: &str) -> Option<Value> {
    Some(match annotation {
        "unconfined" => json!({"type": "Unconfined"}),
        "runtime/default" | "docker/default" => json!({"type": "RuntimeDefault"}),
        _ => {
            json!({"type": "Localhost", "localhostProfile": annotation.strip_prefix("localhost/")?})
        }
    })
}

/// Checks a pod or a template. `path` is that of its annotations.
pub(super) fn check(metadata: &Value, spec: &Value, path: &Path, causes: &mut Causes) {
    if metadata.get("annotations").is_none() {
        return;
    }
    let containers: BTreeSet<&str> =
        all_containers(spec, path).map(|(_, one)| text(one, "name")).collect();
    for (key, value) in entries(metadata, "annotations") {
        let value = value.as_str().unwrap_or("");
        if key == MIRROR {
            if text(spec, "nodeName").is_empty() {
                let why = "must set spec.nodeName if mirror pod annotation is set";
                causes.invalid(&path.key(key), value, why);
            }
            if !list(&spec["resourceClaims"]).is_empty() {
                causes.forbidden(&Path::root("[]"), "static pods do not support resource claims");
            }
        } else if key == DELETION_COST {
            if value.parse::<i32>().is_err() || (value != "0" && value.starts_with(['+', '0'])) {
                causes.invalid(&path.key(key), value, "must be a 32bit integer");
            }
        } else if key == POD_SECCOMP || key.starts_with(CONTAINER_SECCOMP) {
            match profile(value) {
                Some(profile) => {
                    descending(text(&profile, "localhostProfile"), &path.child(key), causes)
                }
                None => causes.invalid(&path.child(key), value, "must be a valid seccomp profile"),
            }
        } else if let Some(name) = key.strip_prefix(APPARMOR) {
            if !containers.contains(name) {
                causes.invalid(&path.key(key), name, "container not found");
            }
            if value == "docker/default" || (!value.is_empty() && profile(value).is_none()) {
                causes.invalid(
                    &path.key(key),
                    value,
                    &format!("invalid AppArmor profile name: {value:?}"),
                );
            }
        }
    }
}

/// Where both an annotation and a field name a profile, they agree. `path` is that of the spec.
pub(super) fn match_fields(metadata: &Value, spec: &Value, path: &Path, causes: &mut Causes) {
    let Some(annotations) = metadata.get("annotations") else {
        return;
    };
    let mut compare = |key: &str, owner: &Value, field: &str, path: &Path| {
        let own = &owner["securityContext"][field];
        let is_known = matches!(text(own, "type"), "Localhost" | "RuntimeDefault" | "Unconfined");
        if !is_known {
            return;
        }

        let Some(annotation) = annotations[key].as_str() else { return };
        let meant = profile(annotation).unwrap_or_default();
        let parts = [("type", "type"), ("localhostProfile", "profile")];
        if let Some((part, noun)) = parts.iter().find(|(part, _)| own[part] != meant[part]) {
            let what = field.trim_end_matches("Profile").to_lowercase();
            let why = format!("{what} {noun} in annotation and field must match");
            causes.forbidden(&path.child("securityContext").child(field).child(part), &why);
        }
    };
    compare(POD_SECCOMP, spec, "seccompProfile", path);
    for (path, container) in all_containers(spec, path) {
        let name = text(container, "name");
        compare(&format!("{CONTAINER_SECCOMP}{name}"), container, "seccompProfile", &path);
        let owner = if container["securityContext"]["appArmorProfile"].is_null() {
            spec
        } else {
            container
        };
        compare(&format!("{APPARMOR}{name}"), owner, "appArmorProfile", &path);
    }
}

pub(super) fn check_change(before: &Object, after: &Object, causes: &mut Causes) {
    let changed = before.annotations().filter(|(key, value)| after.annotation(key) != Some(value));
    let added = after.annotations().filter(|(key, _)| before.annotation(key).is_none());
    for (key, verb) in
        changed.map(|(key, _)| (key, "remove or update")).chain(added.map(|(key, _)| (key, "add")))
    {
        let what = match key {
            MIRROR => "mirror pod annotation",
            _ if key.starts_with(APPARMOR) => "AppArmor annotations",
            _ => continue,
        };
        causes.forbidden(
            &Path::root("metadata.annotations").key(key),
            &format!("may not {verb} {what}"),
        );
    }
}
