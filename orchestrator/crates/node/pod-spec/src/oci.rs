//! Builds a container's OCI runtime spec (`config.json`).

use std::collections::BTreeSet;
use std::path::PathBuf;

use k8s_openapi::api::core::v1::{Container, PodSpec, SeccompProfile};
use serde_json::{Value, json};

use crate::budget::Budget;
use crate::devices;
use crate::env::{ConfigError, by_name};
use crate::limits::{PodLimits, spare_memory, with_pod_limits};
use crate::user::User;
use api::quantity::Quantity;
pub use api::resources::QosClass as Qos;
use images::ImageConfig;

/// The default capabilities of container engines.
const DEFAULT_CAPABILITIES: [&str; 14] = [
    "CAP_AUDIT_WRITE",
    "CAP_CHOWN",
    "CAP_DAC_OVERRIDE",
    "CAP_FOWNER",
    "CAP_FSETID",
    "CAP_KILL",
    "CAP_MKNOD",
    "CAP_NET_BIND_SERVICE",
    "CAP_NET_RAW",
    "CAP_SETFCAP",
    "CAP_SETGID",
    "CAP_SETPCAP",
    "CAP_SETUID",
    "CAP_SYS_CHROOT",
];
const MASKED_PATHS: [&str; 11] = [
    "/proc/acpi",
    "/proc/asound",
    "/proc/interrupts",
    "/proc/kcore",
    "/proc/keys",
    "/proc/latency_stats",
    "/proc/sched_debug",
    "/proc/scsi",
    "/proc/timer_list",
    "/sys/devices/virtual/powercap",
    "/sys/firmware",
];
const READONLY_PATHS: [&str; 5] =
    ["/proc/bus", "/proc/fs", "/proc/irq", "/proc/sys", "/proc/sysrq-trigger"];
const DEFAULT_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
/// The most bytes that `$(NAME)` may insert into `command` and `args` together.
const ARGUMENT_BYTES_MAX: usize = 1 << 20;
/// The umask of every process in a container, as under runc.
const UMASK: u32 = 0o022;
/// The CFS period in microseconds, to which every CPU quota refers.
pub const CPU_PERIOD_US: i64 = 100_000;

/// A bind mount of a directory or file of the node into the container.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Bind {
    /// The path on the node.
    pub source: PathBuf,
    /// The path in the container.
    pub target: String,
    /// The container may not write there.
    pub read_only: bool,
    /// Submounts are read-only too.
    pub recursive_read_only: bool,
    /// Mounts made by the container propagate to the outside.
    pub shared: bool,
}

/// Names of the kernel's capabilities, by number.
pub const CAPABILITIES: [&str; 41] = [
    "CAP_CHOWN",
    "CAP_DAC_OVERRIDE",
    "CAP_DAC_READ_SEARCH",
    "CAP_FOWNER",
    "CAP_FSETID",
    "CAP_KILL",
    "CAP_SETGID",
    "CAP_SETUID",
    "CAP_SETPCAP",
    "CAP_LINUX_IMMUTABLE",
    "CAP_NET_BIND_SERVICE",
    "CAP_NET_BROADCAST",
    "CAP_NET_ADMIN",
    "CAP_NET_RAW",
    "CAP_IPC_LOCK",
    "CAP_IPC_OWNER",
    "CAP_SYS_MODULE",
    "CAP_SYS_RAWIO",
    "CAP_SYS_CHROOT",
    "CAP_SYS_PTRACE",
    "CAP_SYS_PACCT",
    "CAP_SYS_ADMIN",
    "CAP_SYS_BOOT",
    "CAP_SYS_NICE",
    "CAP_SYS_RESOURCE",
    "CAP_SYS_TIME",
    "CAP_SYS_TTY_CONFIG",
    "CAP_MKNOD",
    "CAP_LEASE",
    "CAP_AUDIT_WRITE",
    "CAP_AUDIT_CONTROL",
    "CAP_SETFCAP",
    "CAP_MAC_OVERRIDE",
    "CAP_MAC_ADMIN",
    "CAP_SYSLOG",
    "CAP_WAKE_ALARM",
    "CAP_BLOCK_SUSPEND",
    "CAP_AUDIT_READ",
    "CAP_PERFMON",
    "CAP_BPF",
    "CAP_CHECKPOINT_RESTORE",
];

/// Facts about the node that shape every container.
#[derive(Debug, Clone)]
pub struct Host {
    /// The node runs cgroup v2 alone.
    pub cgroup_v2: bool,
    /// Capabilities this process itself has; no container can have more.
    pub capabilities: BTreeSet<String>,
    /// The least OOM score adjustment this process may set.
    pub oom_score_floor: i64,
    /// The node's memory in bytes.
    pub memory: i64,
}

/// The input from which a container's OCI runtime spec is built.
#[derive(Debug)]
pub struct SpecInput<'a> {
    /// The pod's spec.
    pub spec: &'a PodSpec,
    /// The container's spec.
    pub container: &'a Container,
    /// The image's configuration.
    pub image: &'a ImageConfig,
    /// The container's variables, from [`crate::env::environment`].
    pub environment: &'a [(String, String)],
    /// The container's user and groups, from [`crate::user::resolve`].
    pub user: &'a User,
    /// Volumes and the files every pod gets.
    pub binds: &'a [Bind],
    /// Shared memory of the pod, on the node.
    pub shm: PathBuf,
    /// The value of the variable `HOSTNAME`.
    pub hostname: &'a str,
    /// A process whose pid namespace the container joins.
    pub pids_of: Option<i32>,
    /// Cgroup path.
    pub cgroup: &'a str,
    /// Quality of service class.
    pub qos: Qos,
    /// The node.
    pub host: &'a Host,
}

/// The OCI runtime spec and, if the container gets a seccomp filter, the capabilities to keep once
/// it is loaded. The caller adds the profiles that are the node's: of AppArmor, and a `Localhost`
/// one of seccomp.
pub fn build(input: &SpecInput<'_>) -> Result<(Value, Option<Vec<String>>), ConfigError> {
    let security = input.container.security_context.as_ref();
    let privileged = is_privileged(input.container);
    let wanted = if privileged { input.host.capabilities.clone() } else { capabilities(input)? };
    let filter = seccomp_profile(input.spec, input.container).is_some();
    // Mounts propagate out of the container only if its root mount is shared.
    let propagation = if input.binds.iter().any(|bind| bind.shared) { "shared" } else { "slave" };
    let [masked, read_only] = protected_paths(input.container);

    let spec = json!({
        "ociVersion": "1.0.2",
        "process": process(input, &wanted, filter)?,
        "root": {
            "path": "",
            "readonly": security.and_then(|context| context.read_only_root_filesystem) == Some(true),
        },
        "mounts": mounts(input),
        "linux": {
            "namespaces": namespaces(input),
            "cgroupsPath": input.cgroup,
            "rootfsPropagation": propagation,
            "resources": resources(&with_pod_limits(input.container, input.spec.resources.as_ref())),
            "maskedPaths": masked,
            "readonlyPaths": read_only,
        },
    });

    let kept_capabilities = if filter { Some(Vec::from_iter(wanted)) } else { None };
    Ok((spec, kept_capabilities))
}

/// The `process` section. `wanted` are its capabilities, `filter` whether it gets a seccomp filter.
fn process(
    input: &SpecInput<'_>,
    wanted: &BTreeSet<String>,
    filter: bool,
) -> Result<Value, ConfigError> {
    let security = input.container.security_context.as_ref();
    let no_new_privileges =
        security.and_then(|context| context.allow_privilege_escalation) == Some(false);
    let mut granted = wanted.clone();
    if filter && !no_new_privileges {
        // Needed to load the filter and to drop to the wanted set afterwards.
        granted.extend(["CAP_SYS_ADMIN".to_owned(), "CAP_SETPCAP".to_owned()]);
    }

    let mut environment = environment(input)?;
    environment.insert(0, format!("HOSTNAME={}", input.hostname));
    let terminal = input.container.tty == Some(true);
    if terminal && !environment.iter().any(|line| line.starts_with("TERM=")) {
        environment.push("TERM=xterm".to_owned());
    }

    let directory =
        [input.container.working_dir.as_deref(), Some(input.image.working_dir.as_str())]
            .into_iter()
            .flatten()
            .find(|directory| !directory.is_empty())
            .unwrap_or("/");
    let mut process = json!({
        "terminal": terminal,
        "user": {
            "uid": input.user.uid, "gid": input.user.gid, "additionalGids": input.user.groups,
            "umask": UMASK,
        },
        "args": arguments(input)?,
        "env": environment,
        "cwd": directory,
        "capabilities": {
            "bounding": granted, "effective": granted, "permitted": granted,
            "inheritable": [], "ambient": [],
        },
        "oomScoreAdj": oom_score(input.spec, input.container, input.qos, input.host),
    });
    if no_new_privileges {
        process["noNewPrivileges"] = json!(true);
    }
    Ok(process)
}

/// The paths that are hidden from the container, and those that it may only read.
pub fn protected_paths(container: &Container) -> [&'static [&'static str]; 2] {
    let proc_mount = container.security_context.as_ref().and_then(|own| own.proc_mount.as_deref());
    if is_privileged(container) || proc_mount == Some("Unmasked") {
        return [&[], &[]];
    }
    [&MASKED_PATHS, &READONLY_PATHS]
}

/// Whether the container is privileged.
pub fn is_privileged(container: &Container) -> bool {
    container.security_context.as_ref().and_then(|context| context.privileged) == Some(true)
}

/// The namespaces that the container creates or joins. It inherits the shim's network, IPC and UTS
/// namespaces, which are therefore not named.
fn namespaces(input: &SpecInput<'_>) -> Vec<Value> {
    let mut namespaces = Vec::new();
    if input.spec.host_pid != Some(true) {
        namespaces.push(match input.pids_of {
            Some(process) => json!({"type": "pid", "path": format!("/proc/{process}/ns/pid")}),
            None => json!({"type": "pid"}),
        });
    }
    namespaces.push(json!({"type": "mount"}));

    // On v1 only the container's own cgroup is mounted. On v2 it takes a namespace to hide the rest.
    if input.host.cgroup_v2 && !is_privileged(input.container) {
        namespaces.push(json!({"type": "cgroup"}));
    }
    namespaces
}

/// The image's variables, then the pod's. Entries of the image that assign nothing are left out.
fn environment(input: &SpecInput<'_>) -> Result<Vec<String>, ConfigError> {
    let variables = by_name(input.environment);
    let of_image = input.image.env.iter().filter_map(|line| line.split_once('='));
    let of_image = of_image.filter(|(name, _)| !name.is_empty() && !variables.contains_key(name));
    let of_pod = input.environment.iter().map(|(name, value)| (name.as_str(), value.as_str()));

    let mut lines = Vec::new();
    for (name, value) in of_image.chain(of_pod) {
        let line = format!("{name}={value}");
        if line.contains('\0') {
            let message = format!("invalid environment variable {name:?}: contains nul byte");
            return Err(ConfigError(message));
        }
        lines.push(line);
    }

    if !lines.iter().any(|line| line.starts_with("PATH=")) {
        lines.push(format!("PATH={DEFAULT_PATH}"));
    }
    Ok(lines)
}

/// The program and its arguments. `command` replaces the image's entrypoint and cmd; `args` alone
/// replaces only cmd. `$(NAME)` is expanded in these two, and not in the image's words.
fn arguments(input: &SpecInput<'_>) -> Result<Vec<String>, ConfigError> {
    let (command, args) = expanded_command(input.container, input.environment)?;
    // `ENTRYPOINT [""]` clears the entrypoint of a base image.
    let entrypoint = if input.image.entrypoint == [""] { &[][..] } else { &input.image.entrypoint };
    let argv = match (command.is_empty(), args.is_empty()) {
        (false, _) => [command, args].concat(),
        (true, false) => [entrypoint, &args].concat(),
        (true, true) => [entrypoint, &input.image.cmd].concat(),
    };
    if argv.is_empty() {
        return Err(ConfigError("no command specified".to_owned()));
    }
    Ok(argv)
}

/// `command` and `args`, with `$(NAME)` expanded.
pub fn expanded_command(
    container: &Container,
    environment: &[(String, String)],
) -> Result<(Vec<String>, Vec<String>), ConfigError> {
    let variables = by_name(environment);
    let budget = Budget::new("command and args", ARGUMENT_BYTES_MAX);
    let expanded = |words: &Option<Vec<String>>| -> Result<Vec<String>, ConfigError> {
        let words = words.iter().flatten();
        words.map(|word| budget.expand(word, |name| variables.get(name).copied())).collect()
    };
    Ok((expanded(&container.command)?, expanded(&container.args)?))
}

/// The capabilities of an unprivileged container: the defaults, changed by `add` and `drop`.
fn capabilities(input: &SpecInput<'_>) -> Result<BTreeSet<String>, ConfigError> {
    let host = input.host;
    let mut set: BTreeSet<String> =
        DEFAULT_CAPABILITIES.iter().map(|name| (*name).to_owned()).collect();
    let requested =
        input.container.security_context.as_ref().and_then(|context| context.capabilities.as_ref());
    let names = |list: Option<&Vec<String>>| -> Vec<String> {
        list.into_iter().flatten().map(|name| capability_name(name)).collect()
    };
    let add = names(requested.and_then(|requested| requested.add.as_ref()));
    let drop = names(requested.and_then(|requested| requested.drop.as_ref()));

    // `ALL` is applied before the single names, and in both steps `drop` wins over `add`.
    if add.iter().any(|name| name == "ALL") {
        set = host.capabilities.clone();
    }
    if drop.iter().any(|name| name == "ALL") {
        set.clear();
    }
    for name in add.into_iter().filter(|name| CAPABILITIES.contains(&name.as_str())) {
        if !host.capabilities.contains(&name) {
            return Err(ConfigError(format!("this node lacks the capability {name}")));
        }
        set.insert(name);
    }
    for name in &drop {
        set.remove(name);
    }

    set.retain(|name| host.capabilities.contains(name));
    Ok(set)
}

/// The names in `add` and `drop` that Linux does not have. They are skipped, as under containerd.
pub fn unknown_capabilities(container: &Container) -> Vec<String> {
    let requested = container.security_context.iter().filter_map(|of| of.capabilities.as_ref());
    let names = requested.flat_map(|lists| lists.add.iter().chain(&lists.drop).flatten());
    let names = names.map(|name| capability_name(name));
    names.filter(|name| name != "ALL" && !CAPABILITIES.contains(&name.as_str())).collect()
}

/// A capability as the kernel spells it: `net_raw` becomes `CAP_NET_RAW`. `ALL` gets no prefix.
pub fn capability_name(name: &str) -> String {
    let name = name.to_ascii_uppercase();
    if name == "ALL" || name.starts_with("CAP_") { name } else { format!("CAP_{name}") }
}

/// The profile of a container that gets a seccomp filter.
pub fn seccomp_profile<'a>(
    spec: &'a PodSpec,
    container: &'a Container,
) -> Option<&'a SeccompProfile> {
    let own = container.security_context.as_ref().and_then(|c| c.seccomp_profile.as_ref());
    let pod = spec.security_context.as_ref().and_then(|c| c.seccomp_profile.as_ref());
    own.or(pod).filter(|profile| profile.type_ != "Unconfined" && !is_privileged(container))
}

/// The `mounts` section: the kernel's file systems, then the volumes.
fn mounts(input: &SpecInput<'_>) -> Vec<Value> {
    let plain = |target: &str, kind: &str, options: &[&str]| {
        json!({
            "destination": target, "type": kind, "source": kind, "options": options,
        })
    };
    let access = if is_privileged(input.container) { "rw" } else { "ro" };
    // Programs open their terminal by name, so the container's user must own it. Not for root,
    // which also creates terminals for other users.
    let owner = format!("uid={}", input.user.uid);
    let mut terminals =
        vec!["nosuid", "noexec", "newinstance", "ptmxmode=0666", "mode=0620", "gid=5"];
    if input.user.uid != 0 {
        terminals.push(&owner);
    }

    let mut mounts = vec![
        plain("/proc", "proc", &["nosuid", "noexec", "nodev"]),
        plain("/dev", "tmpfs", &["nosuid", "strictatime", "mode=755", "size=65536k"]),
        plain("/dev/pts", "devpts", &terminals),
        plain("/dev/mqueue", "mqueue", &["nosuid", "noexec", "nodev"]),
        plain("/sys", "sysfs", &["nosuid", "noexec", "nodev", access]),
        plain("/sys/fs/cgroup", "cgroup", &["nosuid", "noexec", "nodev", "relatime", access]),
        bind(&input.shm.to_string_lossy(), "/dev/shm", "rw"),
    ];

    // A mount over a mount must come after it. The shim orders them again, by the image's links.
    let mut binds: Vec<&Bind> = input.binds.iter().collect();
    binds.sort_by(|one, two| one.target.cmp(&two.target));
    for volume in binds {
        let access = match (volume.read_only, volume.recursive_read_only) {
            (false, _) => "rw",
            (true, false) => "ro",
            (true, true) => "rro",
        };
        mounts.push(bind(&volume.source.to_string_lossy(), &volume.target, access));
    }
    mounts
}

/// An entry for a bind mount. It names no propagation, and so keeps that of the staged volume.
fn bind(source: &str, target: &str, access: &str) -> Value {
    json!({
        "destination": target, "type": "bind", "source": source,
        "options": ["rbind", access],
    })
}

/// A container's amount of the resource `name`. `kind` is `"limits"` or `"requests"`.
pub fn amount(container: &Container, kind: &str, name: &str) -> Option<Quantity> {
    let resources = container.resources.as_ref()?;
    let map = match kind {
        "limits" => resources.limits.as_ref()?,
        _ => resources.requests.as_ref()?,
    };
    Quantity::parse(&map.get(name)?.0)
}

fn resources(container: &Container) -> Value {
    let limits = PodLimits::of_container(container);
    let mut cpu = json!({"shares": limits.cpu_shares, "period": CPU_PERIOD_US});
    if let Some(quota) = limits.cpu_quota_us {
        cpu["quota"] = quota.into();
    }

    let mut resources = json!({
        "cpu": cpu,
        "devices": devices::oci_rules(is_privileged(container)),
    });
    if let Some(limit) = limits.memory {
        resources["memory"] = json!({"limit": limit});
    }
    resources
}

/// Kubernetes' OOM score adjustment: larger memory requests are killed later, node-critical pods
/// last.
pub fn oom_score(spec: &PodSpec, container: &Container, qos: Qos, host: &Host) -> i64 {
    let node_critical = spec.priority_class_name.as_deref() == Some("system-node-critical");
    let wanted = match qos {
        _ if node_critical => -997,
        Qos::Guaranteed => -997,
        Qos::BestEffort => 1000,
        Qos::Burstable => {
            let memory =
                |of: &Container| amount(of, "requests", "memory").map_or(0, Quantity::units);
            let mut request = memory(container);
            // A sidecar is not killed before the containers that it serves.
            let is_init =
                spec.init_containers.iter().flatten().any(|init| init.name == container.name);
            if is_init && container.restart_policy.as_deref() == Some("Always") {
                request = request.max(spec.containers.iter().map(memory).min().unwrap_or(0));
            }
            request = request.saturating_add(spare_memory(spec));
            (1000 - request.saturating_mul(1000) / host.memory.max(1)).clamp(3, 999)
        }
    };
    wanted.max(host.oom_score_floor)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn host() -> Host {
        Host {
            cgroup_v2: false,
            capabilities: DEFAULT_CAPABILITIES
                .iter()
                .chain(&["CAP_SYS_ADMIN", "CAP_NET_ADMIN"])
                .map(|name| (*name).to_owned())
                .collect(),
            oom_score_floor: -1000,
            memory: 1 << 30,
        }
    }

    fn run(container: Value) -> (Value, Option<Vec<String>>) {
        run_on(&host(), json!({"containers": [container]}))
    }

    /// Builds the first container of a pod, which may be an init container.
    fn run_on(host: &Host, spec: Value) -> (Value, Option<Vec<String>>) {
        let spec: PodSpec = serde_json::from_value(spec).expect("a spec");
        let image = ImageConfig {
            env: ["PATH=/bin", "A=image", "", "UNSET", "=x"].map(String::from).into(),
            entrypoint: vec!["/entry".into()],
            cmd: vec!["$$ $(A)".into()],
            ..ImageConfig::default()
        };
        build(&SpecInput {
            pids_of: None,
            spec: &spec,
            container: spec
                .init_containers
                .as_ref()
                .unwrap_or(&spec.containers)
                .first()
                .expect("one"),
            image: &image,
            environment: &[("A".into(), "pod".into())],
            user: &User { uid: 1, gid: 2, groups: vec![3] },
            binds: &[],
            shm: "/pod/shm".into(),
            hostname: "h",
            cgroup: "/kubepods/podu/c",
            qos: Qos::of(&spec),
            host,
        })
        .expect("builds")
    }

    #[test]
    fn command_and_args_replace_what_the_image_says() {
        let args = |container| run(container).0["process"]["args"].clone();
        assert_eq!(args(json!({"name": "c"})), json!(["/entry", "$$ $(A)"]));
        assert_eq!(
            args(json!({"name": "c", "args": ["x", "$(A)"]})),
            json!(["/entry", "x", "pod"])
        );
        assert_eq!(args(json!({"name": "c", "command": ["/c"]})), json!(["/c"]));
    }

    #[test]
    fn a_privileged_container_is_not_confined() {
        let (spec, filter) = run(json!({
            "name": "c", "tty": true,
            "securityContext": {
                "privileged": true, "capabilities": {"drop": ["ALL"]},
                "seccompProfile": {"type": "RuntimeDefault"},
            },
        }));
        assert_eq!(filter, None);
        let granted = spec["process"]["capabilities"]["bounding"].as_array().expect("a list");
        assert_eq!(granted.len(), host().capabilities.len());
        assert_eq!(spec["linux"]["maskedPaths"], json!([]));
        assert_eq!(spec["linux"]["readonlyPaths"], json!([]));
        assert_eq!(
            spec["linux"]["resources"]["devices"],
            json!([{"allow": true, "access": "rwm"}])
        );
        let options = |target| {
            let mounts = spec["mounts"].as_array().expect("a list");
            let found = mounts.iter().find(|mount| mount["destination"] == target);
            found.expect("is mounted")["options"].to_string()
        };
        assert!(options("/sys").contains("rw") && options("/sys/fs/cgroup").contains("rw"));
        assert!(options("/dev/pts").contains("uid=1"), "a terminal belongs to the user");
        assert_eq!(spec["process"]["terminal"], true);
        assert!(spec["process"]["env"].to_string().contains("TERM=xterm"));
    }

    #[test]
    fn on_cgroup_v2_only_a_privileged_container_sees_the_nodes_tree() {
        let host = Host { cgroup_v2: true, ..host() };
        for (privileged, hidden) in [(false, true), (true, false)] {
            let container = json!({"name": "c", "securityContext": {"privileged": privileged}});
            let (spec, _) = run_on(&host, json!({"containers": [container]}));
            let namespaces = spec["linux"]["namespaces"].as_array().expect("a list");
            assert_eq!(namespaces.contains(&json!({"type": "cgroup"})), hidden);
        }
    }

    #[test]
    fn what_the_node_needs_is_killed_last() {
        let score = |class: &str| {
            let spec = json!({"priorityClassName": class, "containers": [{"name": "c"}]});
            run_on(&host(), spec).0["process"]["oomScoreAdj"].clone()
        };
        assert_eq!(score("system-node-critical"), -997);
        assert_eq!(score("system-cluster-critical"), 1000);
    }

    #[test]
    fn a_sidecar_is_not_killed_before_the_containers() {
        let main = json!({"name": "c", "resources": {"requests": {"memory": "512Mi"}}});
        let score = |policy: Option<&str>| {
            let init = json!({"name": "i", "restartPolicy": policy});
            let spec = json!({"initContainers": [init], "containers": [main]});
            run_on(&host(), spec).0["process"]["oomScoreAdj"].clone()
        };
        assert_eq!([score(Some("Always")), score(None)], [500, 999]);
    }

    #[test]
    fn a_limit_of_nothing_is_no_limit() {
        let (spec, _) = run(json!({
            "name": "c", "resources": {"limits": {"cpu": "0", "memory": "0"}},
        }));
        assert!(spec["linux"]["resources"]["cpu"].get("quota").is_none());
        assert!(spec["linux"]["resources"].get("memory").is_none());
    }

    #[test]
    fn the_pods_environment_wins_over_the_images() {
        let (spec, _) = run(json!({"name": "c"}));
        assert_eq!(spec["process"]["env"], json!(["HOSTNAME=h", "PATH=/bin", "A=pod"]));
    }

    #[test]
    fn limits_become_cgroup_settings() {
        let (spec, _) = run(json!({
            "name": "c", "resources": {"limits": {"cpu": "250m", "memory": "64Mi"}},
        }));
        let resources = &spec["linux"]["resources"];
        assert_eq!(resources["cpu"], json!({"shares": 256, "period": 100_000, "quota": 25_000}));
        assert_eq!(resources["memory"], json!({"limit": 64 << 20}));
        assert_eq!(spec["process"]["oomScoreAdj"], json!(-997), "limits alone make it guaranteed");
    }

    #[test]
    fn privileges_are_dropped_added_and_locked() {
        let (spec, filter) = run(json!({
            "name": "c",
            "securityContext": {
                "capabilities": {"drop": ["ALL"], "add": ["NET_BIND_SERVICE", "NET_ADMN"]},
                "allowPrivilegeEscalation": false, "readOnlyRootFilesystem": true,
                "seccompProfile": {"type": "RuntimeDefault"},
            },
        }));
        assert_eq!(spec["process"]["capabilities"]["bounding"], json!(["CAP_NET_BIND_SERVICE"]));
        assert_eq!(spec["process"]["noNewPrivileges"], json!(true));
        assert_eq!(spec["root"]["readonly"], json!(true));
        assert_eq!(filter, Some(vec!["CAP_NET_BIND_SERVICE".to_owned()]));
        let (plain, none) = run(json!({"name": "c"}));
        assert!(plain["process"].get("noNewPrivileges").is_none());
        assert_eq!(none, None);
    }

    #[test]
    fn loading_the_filter_needs_more_than_the_program_gets() {
        let (spec, filter) = run(json!({
            "name": "c",
            "securityContext": {
                "capabilities": {"drop": ["ALL"]}, "seccompProfile": {"type": "RuntimeDefault"},
            },
        }));
        let granted = &spec["process"]["capabilities"]["bounding"];
        assert_eq!(granted, &json!(["CAP_SETPCAP", "CAP_SYS_ADMIN"]));
        assert_eq!(filter, Some(Vec::new()));
    }

    #[test]
    fn classes_have_cgroups_of_their_own() {
        assert_eq!(Qos::Burstable.pod_cgroup("/kubepods", "u"), "/kubepods/burstable/podu");
    }
}
