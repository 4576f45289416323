//! Security contexts of pods and containers.

use std::collections::BTreeSet;

use serde_json::Value;

use super::volume::descending;
use crate::validate::error::{Causes, Path, items, text};

/// Largest user or group id.
const ID_MAX: i64 = i32::MAX as i64;
const SYSCTL_BYTES_MAX: usize = 253;
const SYSCTL_TEXT: &str = "must have at most 253 characters and match regex \
    ^([a-z0-9]([-_a-z0-9]*[a-z0-9])?[\\./])*[a-z0-9]([-_a-z0-9]*[a-z0-9])?$";
/// Settings that belong to the pod's IPC namespace; those of the network begin with `net`.
const SYSCTLS_OF_IPC: [&str; 4] = ["kernel.shm", "kernel.msg", "kernel.sem", "fs.mqueue."];

/// Validates the pod's security context.
pub(super) fn of_pod(spec: &Value, path: &Path, causes: &mut Causes) {
    let Some(context) = spec.get("securityContext") else { return };
    let path = path.child("securityContext");
    ids(context, &["fsGroup", "runAsUser", "runAsGroup"], &path, causes);
    let groups = path.child("supplementalGroups");
    let list = context.get("supplementalGroups").and_then(Value::as_array);
    for (nth, group) in list.into_iter().flatten().enumerate() {
        id(Some(group), &groups.item(nth), causes);
    }
    sysctls(spec, context, &path, causes);
    for (field, known) in [
        ("fsGroupChangePolicy", ["Always", "OnRootMismatch"]),
        ("supplementalGroupsPolicy", ["Merge", "Strict"]),
        ("seLinuxChangePolicy", ["MountOption", "Recursive"]),
    ] {
        causes.supported(&path.child(field), context.get(field), &known);
    }
    profiles(context, &path, causes);
}

/// Validates a container's security context.
pub(super) fn of_container(container: &Value, own_users: bool, path: &Path, causes: &mut Causes) {
    let Some(context) = container.get("securityContext") else { return };
    let path = path.child("securityContext");
    ids(context, &["runAsUser", "runAsGroup"], &path, causes);
    let mount = path.child("procMount");
    causes.supported(&mount, context.get("procMount"), &["Default", "Unmasked"]);
    if text(context, "procMount") == "Unmasked" && !own_users {
        causes.invalid(&mount, "Unmasked", "`hostUsers` must be false to use `Unmasked`");
    }
    profiles(context, &path, causes);
    let flag = |field: &str| context.get(field).and_then(Value::as_bool);
    if flag("allowPrivilegeEscalation") != Some(false) {
        return;
    }
    if flag("privileged") == Some(true) {
        let why = "cannot set `allowPrivilegeEscalation` to false and `privileged` to true";
        causes.invalid(&path, context.clone(), why);
    }
    let added = context.pointer("/capabilities/add").and_then(Value::as_array);
    if added.is_some_and(|all| all.iter().any(|capability| capability == "CAP_SYS_ADMIN")) {
        let why = "cannot set `allowPrivilegeEscalation` to false and `capabilities.Add` \
                   CAP_SYS_ADMIN";
        causes.invalid(&path, context.clone(), why);
    }
}

fn ids(context: &Value, fields: &[&str], path: &Path, causes: &mut Causes) {
    for field in fields {
        id(context.get(*field), &path.child(field), causes);
    }
}

pub(super) fn id(value: Option<&Value>, path: &Path, causes: &mut Causes) {
    if let Some(id) = value.and_then(Value::as_i64)
        && !(0..=ID_MAX).contains(&id)
    {
        causes.invalid(path, id, "must be between 0 and 2147483647, inclusive");
    }
}

fn sysctls(spec: &Value, context: &Value, path: &Path, causes: &mut Causes) {
    let shares = |field: &str| spec.get(field) == Some(&Value::Bool(true));
    let mut seen = BTreeSet::new();
    for (path, sysctl) in items(context, "sysctls", path) {
        let path = path.child("name");
        let name = text(sysctl, "name");
        if name.is_empty() {
            causes.required(&path, "");
        } else if !is_sysctl(name) {
            causes.invalid(&path, name, SYSCTL_TEXT);
        } else if !seen.insert(name) {
            causes.duplicate(&path, name);
        }
        let dotted = name.replace('/', ".");
        if shares("hostNetwork") && dotted.starts_with("net.") {
            causes.invalid(&path, name, "may not be specified when 'hostNetwork' is true");
        }
        if shares("hostIPC") && SYSCTLS_OF_IPC.iter().any(|prefix| dotted.starts_with(prefix)) {
            causes.invalid(&path, name, "may not be specified when 'hostIPC' is true");
        }
    }
}

/// Words of small letters and digits, with `-` and `_` inside, between dots or slashes.
fn is_sysctl(name: &str) -> bool {
    let edge = |byte: Option<&u8>| {
        byte.is_some_and(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit())
    };
    let word = |word: &str| {
        let bytes = word.as_bytes();
        edge(bytes.first())
            && edge(bytes.last())
            && bytes.iter().all(|byte| edge(Some(byte)) || b"-_".contains(byte))
    };
    name.len() <= SYSCTL_BYTES_MAX && name.split(['.', '/']).all(word)
}

/// Profiles of seccomp and AppArmor: of the runtime, none, or a file on the node.
fn profiles(context: &Value, path: &Path, causes: &mut Causes) {
    super::os::windows_options(&context["windowsOptions"], path, causes);
    for (field, name) in [("seccompProfile", "seccomp"), ("appArmorProfile", "AppArmor")] {
        let Some(profile) = context.get(field) else { continue };
        let path = path.child(field);
        let kind = text(profile, "type");
        let is_seccomp = name == "seccomp";
        let file = path.child("localhostProfile");
        if kind.is_empty() {
            causes.required(&path.child("type"), &format!("type is required when {field} is set"));
        } else {
            causes.supported_field(
                profile,
                "type",
                &path,
                &["Localhost", "RuntimeDefault", "Unconfined"],
            );
        }
        let when = format!("be set when {name} type is Localhost");
        match (kind, profile["localhostProfile"].as_str()) {
            ("Localhost", Some(local)) if is_seccomp => descending(local, &file, causes),
            ("Localhost", None | Some("")) => causes.required(&file, &format!("must {when}")),
            ("Localhost", Some(local)) if local.trim() != local => {
                causes.invalid(&file, local, "must not be padded with whitespace")
            }
            ("Localhost", _) => causes.max_bytes(profile, "localhostProfile", &path, 4095),
            (_, Some(_)) if is_seccomp => {
                causes.invalid(&file, profile.clone(), &format!("can only {when}"))
            }
            ("RuntimeDefault" | "Unconfined", Some(local)) => {
                causes.invalid(&file, local, &format!("can only {when}"))
            }
            _ => {}
        }
    }
}

/// Forbids conflicting combinations of host namespaces.
pub(super) fn namespaces(spec: &Value, path: &Path, causes: &mut Causes) {
    const WHY: &str = "when `hostUsers` is false";
    if spec["hostPID"] == true && spec["shareProcessNamespace"] == true {
        let why = "ShareProcessNamespace and HostPID cannot both be enabled";
        causes.invalid_field(spec, "shareProcessNamespace", path, why);
    }
    if spec["hostUsers"] == false {
        for (field, shown) in
            [("hostNetwork", "hostNetwork"), ("hostPID", "HostPID"), ("hostIPC", "HostIPC")]
        {
            if spec[field] == true {
                causes.forbidden(&path.child(shown), WHY);
            }
        }
        for (path, container) in super::all_containers(spec, path) {
            causes.forbid_fields(container, &["volumeDevices"], &path, WHY);
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn fields(spec: Value) -> Vec<String> {
        let mut causes = Causes::default();
        of_pod(&spec, &Path::root("s"), &mut causes);
        of_container(&spec, false, &Path::root("c"), &mut causes);
        causes.into_vec().into_iter().map(|cause| cause.field).collect()
    }

    #[test]
    fn what_ordinary_pods_ask_for_passes() {
        let context = json!({
            "runAsUser": 1000, "runAsNonRoot": true, "privileged": true,
            "seccompProfile": {"type": "RuntimeDefault"},
            "sysctls": [{"name": "net.ipv4.ip_unprivileged_port_start", "value": "0"}],
        });
        assert!(fields(json!({"securityContext": context})).is_empty());
    }

    #[test]
    fn names_of_sysctls_are_checked() {
        let reported = |name: &str, shared: bool| {
            let context = json!({"sysctls": [{"name": name, "value": "1"}]});
            fields(json!({"securityContext": context, "hostNetwork": shared}))
        };
        for good in ["kernel.shm_rmid_forced", "net/ipv4/x", "a.b-c"] {
            assert!(reported(good, false).is_empty(), "{good}");
        }
        for bad in ["foo-", "a..b", "A.b", "", "-a"] {
            assert_eq!(reported(bad, false), ["s.securityContext.sysctls[0].name"], "{bad}");
        }
        assert_eq!(reported("net.core.somaxconn", true).len(), 1);
    }

    #[test]
    fn a_profile_on_the_node_has_a_name() {
        let reported =
            |profile: Value| fields(json!({"securityContext": {"seccompProfile": profile}})).len();
        // Once for the pod and once for the container.
        assert_eq!(reported(json!({"type": "Localhost", "localhostProfile": "a/b"})), 0);
        assert_eq!(reported(json!({"type": "Localhost"})), 2);
        assert_eq!(reported(json!({"type": "Unconfined", "localhostProfile": "a"})), 2);
        assert_eq!(reported(json!({"type": "None"})), 2);
    }
}
