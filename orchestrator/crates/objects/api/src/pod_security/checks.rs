//! The checks of the Pod Security Standards, with upstream's order and messages.

use std::collections::BTreeSet;

use serde_json::Value;

use super::{Level, Standard};
use crate::table::texts;
use crate::validate::error::{entries, list, text};

const DEFAULT_CAPABILITIES: &[&str] = &[
    "AUDIT_WRITE",
    "CHOWN",
    "DAC_OVERRIDE",
    "FOWNER",
    "FSETID",
    "KILL",
    "MKNOD",
    "NET_BIND_SERVICE",
    "SETFCAP",
    "SETGID",
    "SETPCAP",
    "SETUID",
    "SYS_CHROOT",
];
/// Each with the version that first allowed it.
const SYSCTLS: &[(&str, u32)] = &[
    ("kernel.shm_rmid_forced", 0),
    ("net.ipv4.ip_local_port_range", 0),
    ("net.ipv4.tcp_syncookies", 0),
    ("net.ipv4.ping_group_range", 0),
    ("net.ipv4.ip_unprivileged_port_start", 0),
    ("net.ipv4.ip_local_reserved_ports", 27),
    ("net.ipv4.tcp_keepalive_time", 29),
    ("net.ipv4.tcp_fin_timeout", 29),
    ("net.ipv4.tcp_keepalive_intvl", 29),
    ("net.ipv4.tcp_keepalive_probes", 29),
    ("net.ipv4.tcp_rmem", 32),
    ("net.ipv4.tcp_wmem", 32),
    ("net.ipv4.tcp_slow_start_after_idle", 37),
    ("net.ipv4.tcp_notsent_lowat", 37),
];
const SELINUX_TYPES: &[(&str, u32)] = &[
    ("", 0),
    ("container_t", 0),
    ("container_init_t", 0),
    ("container_kvm_t", 0),
    ("container_engine_t", 31),
];
const VOLUME_FIELDS: &[&str] = &[
    "name",
    "configMap",
    "csi",
    "downwardAPI",
    "emptyDir",
    "ephemeral",
    "image",
    "persistentVolumeClaim",
    "projected",
    "secret",
];

/// A failed check: its short reason and its detail.
pub type Violation = (&'static str, String);

impl Standard {
    /// The violations of a pod or a pod template.
    pub fn violations(self, pod: &Value) -> Vec<Violation> {
        self.violations_of(&pod["metadata"], &pod["spec"])
    }

    /// [`Self::violations`] of a pod with this metadata and spec.
    #[doc(hidden)]
    pub fn violations_of(self, metadata: &Value, spec: &Value) -> Vec<Violation> {
        if self.level == Level::Privileged {
            return Vec::new();
        }
        let pod = Pod { metadata, spec, minor: self.minor };
        let restricted = |since| self.level == Level::Restricted && self.minor >= since;
        let linux = self.minor < 25 || pod.spec["os"]["name"] != "windows";
        let host_users = self.minor < 35 || pod.spec["hostUsers"] != false;
        let checks = [
            (true, pod.app_armor()),
            (
                !restricted(22),
                pod.added(DEFAULT_CAPABILITIES).map(|why| ("non-default capabilities", why)),
            ),
            (true, pod.host_namespaces()),
            (!restricted(0), pod.host_paths()),
            (true, pod.host_ports()),
            (self.minor >= 34, pod.probe_hosts()),
            (true, pod.must_not_set("privileged", "privileged", true)),
            (host_users && !restricted(35), pod.proc_mount()),
            (true, pod.selinux()),
            (self.minor < 19, pod.seccomp_annotations()),
            (self.minor >= 19 && !restricted(19), pod.seccomp()),
            (true, pod.sysctls()),
            (true, pod.must_not_set("hostProcess", "windowsOptions.hostProcess", true)),
            (restricted(8) && linux, pod.escalation()),
            (restricted(22) && linux, pod.capabilities()),
            (restricted(35), pod.proc_mount()),
            (restricted(0), pod.volume_types()),
            (restricted(0) && host_users, pod.non_root()),
            (restricted(23) && host_users, pod.root_user()),
            (restricted(19) && linux, pod.seccomp().or_else(|| pod.no_seccomp())),
        ];
        checks.into_iter().filter(|(applies, _)| *applies).filter_map(|(_, found)| found).collect()
    }
}

struct Pod<'a> {
    metadata: &'a Value,
    spec: &'a Value,
    minor: u32,
}

/// The containers, volumes or pod that set forbidden values, and those values.
struct Offenders {
    /// `containers "a", "b"`.
    who: String,
    /// `uses` or `use`.
    verb: &'static str,
    values: Vec<String>,
}

impl Offenders {
    fn among<'a, V: IntoIterator<Item = String>>(
        noun: &str,
        all: impl IntoIterator<Item = &'a Value>,
        forbidden: impl Fn(&'a Value) -> V,
    ) -> Option<Self> {
        let mut names = Vec::new();
        let mut values = BTreeSet::new();
        for one in all {
            let mut own = forbidden(one).into_iter().peekable();
            names.extend(own.peek().map(|_| text(one, "name").to_owned()));
            values.extend(own);
        }
        let verb = if names.len() == 1 { "uses" } else { "use" };
        let values = values.into_iter().collect();
        (!names.is_empty()).then(|| Self { who: counted(noun, &names), verb, values })
    }

    fn using(&self, noun: &str) -> String {
        format!("{} {} {}", self.who, self.verb, counted(noun, &self.values))
    }
}

fn quote(all: &[String]) -> String {
    format!("\"{}\"", all.join("\", \""))
}

fn plural(noun: &str, all: &[String]) -> String {
    if all.len() == 1 { noun.to_owned() } else { format!("{noun}s") }
}

fn counted(noun: &str, all: &[String]) -> String {
    format!("{} {}", plural(noun, all), quote(all))
}

/// A field of the security context of a container or a pod, such as `seccompProfile.type`.
fn setting<'a>(owner: &'a Value, field: &str) -> &'a Value {
    field.split('.').fold(&owner["securityContext"], |value, step| &value[step])
}

/// The type of a profile that confines nothing.
fn unconfined(profile: &Value) -> Option<String> {
    let kind = text(profile, "type");
    (!profile.is_null() && !matches!(kind, "RuntimeDefault" | "Localhost")).then(|| kind.to_owned())
}

impl<'a> Pod<'a> {
    fn all_containers(&self) -> impl Iterator<Item = &'a Value> {
        let fields = ["initContainers", "containers", "ephemeralContainers"];
        fields.into_iter().flat_map(|field| list(&self.spec[field]))
    }

    fn containers<V: IntoIterator<Item = String>>(
        &self,
        forbidden: impl Fn(&'a Value) -> V,
    ) -> Option<Offenders> {
        Offenders::among("container", self.all_containers(), forbidden)
    }

    fn containers_where(&self, field: &str, wrong: impl Fn(&Value) -> bool) -> Option<String> {
        Some(self.containers(|container| wrong(setting(container, field)).then(String::new))?.who)
    }

    /// The pod and the containers whose security context has a forbidden value in `field`.
    fn setters(
        &self,
        field: &str,
        forbidden: impl Fn(&Value) -> Option<String>,
    ) -> Option<Offenders> {
        let containers = self.containers(|container| forbidden(setting(container, field)));
        let Some(own) = forbidden(setting(self.spec, field)) else { return containers };
        let who =
            containers.as_ref().map_or_else(|| "pod".into(), |all| format!("pod and {}", all.who));
        let values: BTreeSet<_> =
            containers.into_iter().flat_map(|all| all.values).chain([own]).collect();
        Some(Offenders { who, verb: "use", values: values.into_iter().collect() })
    }

    fn must_not_set(&self, reason: &'static str, field: &str, value: bool) -> Option<Violation> {
        let who = self.setters(field, |own| (*own == value).then(String::new))?.who;
        Some((reason, format!("{who} must not set securityContext.{field}={value}")))
    }

    /// Containers that neither set a field nor inherit it.
    fn containers_without(&self, field: &str) -> Option<String> {
        self.containers_where(field, |own| own.is_null() && setting(self.spec, field).is_null())
    }

    fn allows(&self, table: &[(&str, u32)], name: &str) -> bool {
        table.iter().any(|(known, since)| *known == name && self.minor >= *since)
    }

    /// Annotations that name a profile other than the usual ones.
    fn annotations(&self, about: impl Fn(&str) -> bool, also_allowed: &str) -> Vec<String> {
        let allowed = |value: &str| {
            ["runtime/default", also_allowed].contains(&value) || value.starts_with("localhost/")
        };
        entries(self.metadata, "annotations")
            .filter(|(key, value)| about(key) && !value.as_str().is_some_and(allowed))
            .map(|(key, value)| format!("{key}={value}"))
            .collect()
    }

    fn app_armor(&self) -> Option<Violation> {
        let about = |key: &str| key.starts_with("container.apparmor.security.beta.kubernetes.io/");
        let fields = self.setters("appArmorProfile", unconfined);
        let annotations = self.annotations(about, "");
        let (mut who, mut values) =
            fields.map(|all| (vec![all.who], all.values)).unwrap_or_default();
        who.extend((!annotations.is_empty()).then(|| plural("annotation", &annotations)));
        values.extend(annotations);
        let reason = match values.len() {
            0 => return None,
            1 => "forbidden AppArmor profile",
            _ => "forbidden AppArmor profiles",
        };
        let who = who.join(" and ");
        Some((reason, format!("{who} must not set AppArmor profile type to {}", quote(&values))))
    }

    fn added(&self, allowed: &[&str]) -> Option<String> {
        let Offenders { who, values, .. } = self.containers(|container| {
            let added = texts(list(setting(container, "capabilities.add")));
            added.into_iter().filter(|name| !allowed.contains(&name.as_str()))
        })?;
        Some(format!(
            "{who} must not include {} in securityContext.capabilities.add",
            quote(&values)
        ))
    }

    fn capabilities(&self) -> Option<Violation> {
        let keep = self.containers_where("capabilities.drop", |all| {
            !list(all).iter().any(|capability| capability == "ALL")
        });
        let keep =
            keep.map(|who| format!("{who} must set securityContext.capabilities.drop=[\"ALL\"]"));
        let details: Vec<_> = keep.into_iter().chain(self.added(&["NET_BIND_SERVICE"])).collect();
        (!details.is_empty()).then(|| ("unrestricted capabilities", details.join("; ")))
    }

    fn host_namespaces(&self) -> Option<Violation> {
        let shared = ["hostNetwork", "hostPID", "hostIPC"]
            .into_iter()
            .filter(|field| self.spec[field] == true);
        let shared: Vec<_> = shared.map(|field| format!("{field}=true")).collect();
        (!shared.is_empty()).then(|| ("host namespaces", shared.join(", ")))
    }

    fn volumes(&self, forbidden: fn(&str) -> bool) -> Option<Offenders> {
        Offenders::among("volume", list(&self.spec["volumes"]), |volume| {
            volume.as_object()?.keys().find(|field| forbidden(field)).cloned()
        })
    }

    fn host_paths(&self) -> Option<Violation> {
        Some(("hostPath volumes", self.volumes(|field| field == "hostPath")?.who))
    }

    fn volume_types(&self) -> Option<Violation> {
        let found = self.volumes(|field| !VOLUME_FIELDS.contains(&field))?;
        Some(("restricted volume types", found.using("restricted volume type")))
    }

    fn host_ports(&self) -> Option<Violation> {
        let Offenders { who, verb, values } = self.containers(|container| {
            let ports =
                list(&container["ports"]).iter().filter_map(|port| port["hostPort"].as_i64());
            ports.filter(|port| *port != 0).map(|port| port.to_string())
        })?;
        Some((
            "hostPort",
            format!("{who} {verb} {} {}", plural("hostPort", &values), values.join(", ")),
        ))
    }

    fn probe_hosts(&self) -> Option<Violation> {
        const WHAT: &str = "probe or lifecycle host";
        let found = self.containers(|container| {
            let probes =
                ["livenessProbe", "readinessProbe", "startupProbe"].map(|field| &container[field]);
            let hooks = ["postStart", "preStop"].map(|field| &container["lifecycle"][field]);
            let calls = probes
                .into_iter()
                .chain(hooks)
                .flat_map(|handler| [&handler["httpGet"], &handler["tcpSocket"]]);
            calls.map(|call| text(call, "host").to_owned()).filter(|host| !host.is_empty())
        })?;
        Some((WHAT, found.using(WHAT)))
    }

    fn proc_mount(&self) -> Option<Violation> {
        let other = |own: &Value| own.as_str().filter(|own| *own != "Default").map(str::to_owned);
        let Offenders { who, values, .. } = self.setters("procMount", other)?;
        Some((
            "procMount",
            format!("{who} must not set securityContext.procMount to {}", quote(&values)),
        ))
    }

    fn selinux(&self) -> Option<Violation> {
        let wrong = |options: &Value, field: &str| {
            let own = text(options, field);
            let allowed = own.is_empty() || (field == "type" && self.allows(SELINUX_TYPES, own));
            (!allowed).then(|| own.to_owned())
        };
        let fields = ["type", "user", "role"];
        let who = self
            .setters("seLinuxOptions", |own| fields.iter().find_map(|field| wrong(own, field)))?
            .who;
        let details = fields.into_iter().filter_map(|field| {
            let values = self.setters("seLinuxOptions", |own| wrong(own, field))?.values;
            Some(if field == "type" {
                counted(field, &values)
            } else {
                format!("{field} may not be set")
            })
        });
        let details = details.collect::<Vec<_>>().join("; ");
        Some((
            "seLinuxOptions",
            format!("{who} set forbidden securityContext.seLinuxOptions: {details}"),
        ))
    }

    fn seccomp_annotations(&self) -> Option<Violation> {
        let about =
            |key: &str| match key.strip_prefix("container.seccomp.security.alpha.kubernetes.io/") {
                Some(name) => self.all_containers().any(|container| container["name"] == name),
                None => key == "seccomp.security.alpha.kubernetes.io/pod",
            };
        let all = Some(self.annotations(about, "docker/default")).filter(|all| !all.is_empty())?;
        Some((
            "seccompProfile",
            format!("forbidden {} {}", plural("annotation", &all), all.join(", ")),
        ))
    }

    fn seccomp(&self) -> Option<Violation> {
        let Offenders { who, values, .. } = self.setters("seccompProfile", unconfined)?;
        let why =
            format!("{who} must not set securityContext.seccompProfile.type to {}", quote(&values));
        Some(("seccompProfile", why))
    }

    fn no_seccomp(&self) -> Option<Violation> {
        let who = self.containers_without("seccompProfile")?;
        let types = r#""RuntimeDefault" or "Localhost""#;
        let why = format!("pod or {who} must set securityContext.seccompProfile.type to {types}");
        Some(("seccompProfile", why))
    }

    fn sysctls(&self) -> Option<Violation> {
        let names = list(setting(self.spec, "sysctls")).iter().map(|sysctl| text(sysctl, "name"));
        let names: Vec<_> = names.filter(|name| !self.allows(SYSCTLS, name)).collect();
        (!names.is_empty()).then(|| ("forbidden sysctls", names.join(", ")))
    }

    fn escalation(&self) -> Option<Violation> {
        let who = self.containers_where("allowPrivilegeEscalation", |own| *own != false)?;
        let why = format!("{who} must set securityContext.allowPrivilegeEscalation=false");
        Some(("allowPrivilegeEscalation != false", why))
    }

    fn non_root(&self) -> Option<Violation> {
        const REASON: &str = "runAsNonRoot != true";
        self.must_not_set(REASON, "runAsNonRoot", false).or_else(|| {
            let who = self.containers_without("runAsNonRoot")?;
            Some((REASON, format!("pod or {who} must set securityContext.runAsNonRoot=true")))
        })
    }

    fn root_user(&self) -> Option<Violation> {
        let who = self.setters("runAsUser", |own| (*own == 0).then(String::new))?.who;
        Some(("runAsUser=0", format!("{who} must not set runAsUser=0")))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn levels_and_versions_differ() {
        let pod = json!({"spec": {
            "securityContext": {"runAsUser": 0, "sysctls": [{"name": "net.ipv4.tcp_rmem"}]},
            "volumes": [{"name": "v", "hostPath": {}}],
            "containers": [{"name": "a", "securityContext": {"runAsUser": 0}}],
        }});
        let found = |level, minor| Standard { level, minor }.violations(&pod);
        assert_eq!(found(Level::Privileged, 37), []);
        assert_eq!(found(Level::Baseline, 32), [("hostPath volumes", "volume \"v\"".to_owned())]);
        assert_eq!(found(Level::Baseline, 31)[1].0, "forbidden sysctls");
        let restricted = found(Level::Restricted, 37);
        assert_eq!(restricted.len(), 6);
        assert_eq!(restricted[4].1, "pod and container \"a\" must not set runAsUser=0");
    }
}
