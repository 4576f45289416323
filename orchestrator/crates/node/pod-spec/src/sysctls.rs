//! Which sysctls a pod may set. Pure.

use std::fmt;
use std::str::FromStr;

use api::Object;
use api::validate::error::text;
use linux::sysctl::dotted;

/// Upstream's safe sysctls: namespaced, and without effect on other pods.
const SAFE_SYSCTLS: [&str; 14] = [
    "kernel.shm_rmid_forced",
    "net.ipv4.ip_local_port_range",
    "net.ipv4.ip_local_reserved_ports",
    "net.ipv4.ip_unprivileged_port_start",
    "net.ipv4.ping_group_range",
    "net.ipv4.tcp_fin_timeout",
    "net.ipv4.tcp_keepalive_intvl",
    "net.ipv4.tcp_keepalive_probes",
    "net.ipv4.tcp_keepalive_time",
    "net.ipv4.tcp_notsent_lowat",
    "net.ipv4.tcp_rmem",
    "net.ipv4.tcp_slow_start_after_idle",
    "net.ipv4.tcp_syncookies",
    "net.ipv4.tcp_wmem",
];

/// The names that the kernel keeps for each namespace, by how they begin.
const NAMESPACED: [(&str, Namespace); 7] = [
    ("fs.mqueue.", Namespace::Ipc),
    ("kernel.domainname", Namespace::Uts),
    ("kernel.msg", Namespace::Ipc),
    ("kernel.sem", Namespace::Ipc),
    ("kernel.shm", Namespace::Ipc),
    ("net.", Namespace::Net),
    ("user.", Namespace::User),
];

#[derive(Clone, Copy)]
enum Namespace {
    Ipc,
    Net,
    User,
    Uts,
}

/// The name of a namespaced sysctl, or the beginning of such names and a `*`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SysctlPattern(String);

impl SysctlPattern {
    fn matches(&self, name: &str) -> bool {
        self.0 == name || self.0.strip_suffix('*').is_some_and(|prefix| name.starts_with(prefix))
    }
}

impl FromStr for SysctlPattern {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let pattern = dotted(text.trim());
        let name = pattern.strip_suffix('*').unwrap_or(&pattern);
        if !name.chars().all(|c| matches!(c, 'a'..='z' | '0'..='9' | '_' | '-' | '.' | '/')) {
            return Err("write it like net.core.somaxconn or kernel.msg*".to_owned());
        }
        if namespace(name).is_none() {
            let known = NAMESPACED.map(|(prefix, _)| format!("{prefix}*")).join(", ");
            return Err(format!(
                "a pod would set it for the whole node; pods have their own {known}"
            ));
        }
        Ok(Self(pattern))
    }
}

impl fmt::Display for SysctlPattern {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.0)
    }
}

/// Refuses a sysctl that is neither safe nor `allowed`, or whose namespace is the node's.
pub fn check(pod: &Object, allowed: &[SysctlPattern]) -> Result<(), String> {
    for sysctl in pod.items("/spec/securityContext/sysctls") {
        let name = dotted(text(sysctl, "name"));
        let is_listed = SAFE_SYSCTLS.contains(&name.as_str())
            || allowed.iter().any(|pattern| pattern.matches(&name));
        let scope = match namespace(&name) {
            Some(scope) if is_listed => scope,
            _ => return Err(format!("forbidden sysctl: {name:?} not allowlisted")),
        };

        let shared = match scope {
            Namespace::Ipc if pod.flag("/spec/hostIPC") => "IPC",
            Namespace::Net if pod.flag("/spec/hostNetwork") => "Net",
            Namespace::User if pod["spec"]["hostUsers"] != false => "User",
            _ => continue,
        };
        return Err(format!("forbidden sysctl: {name:?} not allowed with host {shared} enabled"));
    }
    Ok(())
}

fn namespace(name: &str) -> Option<Namespace> {
    NAMESPACED.into_iter().find_map(|(prefix, of)| name.starts_with(prefix).then_some(of))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn no_pattern_reaches_beyond_a_pods_namespaces() {
        for text in ["", "*", "kernel.*", "kernel.s*", "net*", "vm.swappiness", "net.*.a"] {
            assert!(text.parse::<SysctlPattern>().is_err(), "{text}");
        }
    }

    #[test]
    fn a_listed_sysctl_is_allowed_in_a_namespace_of_the_pod() {
        let allowed: [SysctlPattern; 3] =
            ["net/core/somaxconn", "kernel.msg*", "user.*"].map(|text| text.parse().expect(text));
        for (name, shared, is_allowed) in [
            ("net.core.somaxconn", "hostIPC", true),
            ("net.core.somaxconn", "hostNetwork", false),
            ("net.core.somaxconn2", "hostIPC", false),
            ("kernel/msgmax", "hostNetwork", true),
            ("kernel.msgmax", "hostIPC", false),
            ("kernel.shmmax", "hostPID", false),
            ("user.max_user_namespaces", "hostPID", false),
        ] {
            let spec = json!({shared: true, "securityContext": {"sysctls": [{"name": name}]}});
            let pod = Object::from_value(json!({"spec": spec})).expect("an object");
            assert_eq!(check(&pod, &allowed).is_ok(), is_allowed, "{name} {shared}");
        }
        let context = json!({"sysctls": [{"name": "user.max_user_namespaces"}]});
        let pod = json!({"spec": {"hostUsers": false, "securityContext": context}});
        assert_eq!(check(&Object::from_value(pod).expect("an object"), &allowed), Ok(()));
    }
}
