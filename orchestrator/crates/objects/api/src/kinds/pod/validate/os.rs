//! Validation of the fields that depend on `spec.os`.

use serde_json::Value;

use super::all_containers;
use crate::validate::error::{Causes, Path, text};
use crate::validate::names;

/// Fields of a security context, a pod's or a container's.
const LINUX_ONLY: &[&str] = &[
    "allowPrivilegeEscalation",
    "appArmorProfile",
    "capabilities",
    "fsGroup",
    "fsGroupChangePolicy",
    "privileged",
    "procMount",
    "readOnlyRootFilesystem",
    "runAsGroup",
    "runAsUser",
    "seccompProfile",
    "seLinuxChangePolicy",
    "seLinuxOptions",
    "supplementalGroups",
    "supplementalGroupsPolicy",
    "sysctls",
];

pub(super) fn check(spec: &Value, path: &Path, causes: &mut Causes) {
    host_processes(spec, path, causes);
    let Some(os) = spec.get("os") else { return };
    let (fields, why) = match text(os, "name") {
        "linux" => (&["windowsOptions"][..], "windows options cannot be set for a linux pod"),
        "windows" => {
            let why = "cannot be set for a windows pod";
            causes.forbid_fields(
                spec,
                &["hostUsers", "hostPID", "hostIPC", "shareProcessNamespace"],
                path,
                why,
            );
            (LINUX_ONLY, why)
        }
        "" => return causes.required(&path.child("os.name"), ""),
        _ => return causes.unsupported(&path.child("os"), &os["name"], &["linux", "windows"]),
    };
    for (path, owner) in [(path.clone(), spec)].into_iter().chain(all_containers(spec, path)) {
        causes.forbid_fields(
            &owner["securityContext"],
            fields,
            &path.child("securityContext"),
            why,
        );
    }
}

fn host_processes(spec: &Value, path: &Path, causes: &mut Causes) {
    let flag = |owner: &Value| owner["securityContext"]["windowsOptions"]["hostProcess"].as_bool();
    let mut any = false;
    let mut all = true;
    for (path, container) in all_containers(spec, path) {
        if let (Some(pod), Some(own)) = (flag(spec), flag(container))
            && pod != own
        {
            let why =
                format!("pod hostProcess value must be identical if both are specified, was {pod}");
            causes.invalid(&path.child("securityContext.windowsOptions.hostProcess"), own, &why);
        }
        let is_one = flag(container).or_else(|| flag(spec)) == Some(true);
        (any, all) = (any || is_one, all && is_one);
    }
    if any && !all {
        let why = "If pod contains any hostProcess containers then all containers must be \
                   HostProcess containers";
        causes.invalid(path, "", why);
    }
    if any && spec["hostNetwork"] != true {
        let why = "hostNetwork must be true if pod contains any hostProcess containers";
        causes.invalid(&path.child("hostNetwork"), false, why);
    }
}

/// `path` is that of the security context.
pub(super) fn windows_options(options: &Value, path: &Path, causes: &mut Causes) {
    let path = &path.child("windowsOptions");
    causes.format_if_set(options, "gmsaCredentialSpecName", path, names::dns_subdomain);
    causes.format_if_set(options, "gmsaCredentialSpec", path, |spec| match spec.len() {
        0 => vec!["gmsaCredentialSpec cannot be an empty string".into()],
        1..=65_536 => Vec::new(),
        _ => vec!["gmsaCredentialSpec size must be under 64 KiB".into()],
    });
    causes.format_if_set(options, "runAsUserName", path, user_name);
}

fn user_name(name: &str) -> Vec<String> {
    const NOT_IN_USER: &str = r#""/\:;|=,+*?<>@[]"#;
    let unreadable = [
        (name.is_empty(), "be an empty string"),
        (name.contains(|letter: char| letter.is_ascii_control()), "contain control characters"),
        (name.matches('\\').count() > 1, "contain more than one backslash"),
    ];
    if let Some((_, why)) = unreadable.iter().find(|(holds, _)| *holds) {
        return vec![format!("runAsUserName cannot {why}")];
    }
    let (domain, user) =
        name.split_once('\\').map_or((None, name), |(domain, user)| (Some(domain), user));
    let is_domain = |domain: &str| {
        let netbios = (1..=15).contains(&domain.len())
            && !domain.starts_with('.')
            && !domain.contains(|letter| r#"/:*?"<>|"#.contains(letter));
        netbios || domain.to_lowercase().split('.').all(|label| names::dns_label(label).is_empty())
    };
    let characters = format!("User cannot contain the following characters: {NOT_IN_USER}");
    let rules = [
        (
            domain.is_some_and(|domain| domain.len() >= 256),
            "Domain length must be under 256 characters",
        ),
        (!domain.is_none_or(is_domain), "Domain doesn't match the NetBios nor the DNS format"),
        (user.is_empty(), "User cannot be empty"),
        (user.len() > 104, "User length must not be longer than 104 characters"),
        (
            !user.is_empty() && user.trim_matches(['.', ' ']).is_empty(),
            "User cannot contain only periods or spaces",
        ),
        (user.contains(|letter| NOT_IN_USER.contains(letter)), characters.as_str()),
    ];
    rules
        .iter()
        .filter(|(broken, _)| *broken)
        .map(|(_, why)| format!("runAsUserName's {why}"))
        .collect()
}
