//! The configurations of a sandbox and of a container, as CRI has them. Pure.

use std::path::PathBuf;

use base::resolv_conf::ResolvConf;
use k8s_openapi::api::core::v1::{Container, PodSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use super::messages::{self, Int64Value, SecurityProfile, Strings};
use crate::apparmor::Profile;
use crate::{Config, ContainerConfig, sysctls};
use pod_spec::container::ephemeral;
use pod_spec::env::ConfigError;
use pod_spec::limits::{PodLimits, containers, with_pod_limits};
use pod_spec::oci::{self, CAPABILITIES, Host, Qos};
use pod_spec::{huge_pages, user};
use pod_volumes::Mount;
use shim::user_namespace::ID_COUNT;

// Labels. `crictl` and node agents read those of Kubernetes.
pub(super) const OWNER: &str = "orchestrator.local/node";
pub(super) const POD_NAME: &str = "io.kubernetes.pod.name";
pub(super) const POD_NAMESPACE: &str = "io.kubernetes.pod.namespace";
pub(super) const POD_UID: &str = "io.kubernetes.pod.uid";
const CONTAINER_NAME: &str = "io.kubernetes.container.name";
// Annotations with the image as the pod named it. A runtime may report any of an image's names, and
// the kubelet would take another name for a changed image.
pub(super) const IMAGE: &str = "orchestrator.local/image";
pub(super) const IMAGE_ID: &str = "orchestrator.local/image-id";

/// The facts about a pod from which its sandbox and containers are configured.
pub(super) struct PodInput<'a> {
    pub(super) metadata: &'a ObjectMeta,
    pub(super) spec: &'a PodSpec,
    /// The value of the label [`OWNER`].
    pub(super) owner: &'a str,
    pub(super) hostname: String,
    pub(super) cgroup: &'a str,
    pub(super) log_dir: PathBuf,
    pub(super) resolver: ResolvConf,
    /// Host ports are passed to CNI plugins.
    pub(super) maps_ports: bool,
    /// The id of the pod's root on the node, if it has a user namespace.
    pub(super) root_id: Option<u32>,
}

/// The facts about one attempt of a container from which it is configured.
pub(super) struct ContainerInput<'a> {
    pub(super) wanted: &'a ContainerConfig,
    pub(super) image: messages::Image,
    /// The runtime's id of [`ContainerConfig::target`].
    pub(super) target: Option<String>,
    /// The file of the container's `Localhost` seccomp profile.
    pub(super) seccomp_file: Option<PathBuf>,
    pub(super) host: &'a Host,
    pub(super) huge_page_sizes: &'a [i64],
}

impl PodInput<'_> {
    fn names(&self) -> messages::PodSandboxMetadata {
        let ObjectMeta { name, namespace, uid, .. } = self.metadata;
        let [name, namespace, uid] =
            [name, namespace, uid].map(|text| text.clone().unwrap_or_default());
        messages::PodSandboxMetadata { name, uid, namespace }
    }

    fn id_mappings(&self) -> Vec<messages::IdMapping> {
        Vec::from_iter(
            self.root_id.map(|host_id| messages::IdMapping { host_id, length: ID_COUNT }),
        )
    }

    fn user_namespace(&self) -> Option<messages::UserNamespace> {
        self.root_id.is_some().then(|| messages::UserNamespace {
            mode: messages::NAMESPACE_POD,
            uids: self.id_mappings(),
            gids: self.id_mappings(),
        })
    }

    /// Adds the kubelet's labels, which a pod's own cannot replace.
    fn label(&self, mut labels: Strings) -> Strings {
        let messages::PodSandboxMetadata { name, uid, namespace } = self.names();
        labels.extend(strings(&[
            (OWNER, self.owner),
            (POD_NAME, &name),
            (POD_NAMESPACE, &namespace),
            (POD_UID, &uid),
        ]));
        labels
    }
}

/// The configuration of a pod's sandbox. CRI wants it again with each container.
pub(super) fn sandbox(pod: &PodInput<'_>) -> messages::PodSandboxConfig {
    let spec = pod.spec;
    let resolver = &pod.resolver;
    let user = spec.security_context.as_ref().and_then(|context| context.run_as_user);
    let privileged = containers(spec).chain(&ephemeral(spec)).any(oci::is_privileged);

    messages::PodSandboxConfig {
        metadata: pod.names(),
        // In the node's network a pod has no UTS namespace of its own.
        hostname: if spec.host_network == Some(true) {
            String::new()
        } else {
            pod.hostname.clone()
        },
        log_directory: pod.log_dir.display().to_string(),
        dns_config: messages::DnsConfig {
            servers: resolver.servers.clone(),
            searches: resolver.searches.clone(),
            options: resolver.options.clone(),
        },
        port_mappings: if pod.maps_ports { port_mappings(spec) } else { Vec::new() },
        labels: pod.label(pod.metadata.labels.clone().unwrap_or_default()),
        annotations: pod.metadata.annotations.clone().unwrap_or_default(),
        linux: messages::LinuxPodSandboxConfig {
            cgroup_parent: pod.cgroup.to_owned(),
            security_context: messages::LinuxSandboxSecurityContext {
                namespace_options: messages::NamespaceOption {
                    userns_options: pod.user_namespace(),
                    ..namespaces(spec, None)
                },
                run_as_user: user.map(|value| Int64Value { value }),
                privileged,
                seccomp: profile(messages::PROFILE_RUNTIME_DEFAULT, ""),
            },
            sysctls: sysctls(spec),
            resources: resources(PodLimits::of(spec)),
        },
    }
}

/// The configuration of a container, without its devices.
pub(super) fn container(
    pod: &PodInput<'_>,
    input: &ContainerInput<'_>,
) -> Result<messages::ContainerConfig, ConfigError> {
    let ContainerConfig { spec, container, environment, image_name, image_id, .. } = input.wanted;
    let (command, args) = oci::expanded_command(container, environment)?;
    let metadata =
        messages::ContainerMetadata { name: container.name.clone(), attempt: input.wanted.attempt };
    let variable = |(key, value): &(String, String)| messages::KeyValue {
        key: key.clone(),
        value: value.clone().into_bytes(),
    };

    let limited = with_pod_limits(container, spec.resources.as_ref());
    let mut resources = resources(PodLimits::of_container(&limited));
    resources.oom_score_adj = oci::oom_score(spec, container, Qos::of(spec), input.host);
    for huge_pages::Limit { page_size, limit } in
        huge_pages::of_container(spec, container, input.huge_page_sizes)
    {
        resources
            .hugepage_limits
            .push(messages::HugepageLimit { page_size, limit: limit.unsigned_abs() });
    }

    let mut security_context = security_context(input)?;
    security_context.namespace_options.userns_options = pod.user_namespace();

    Ok(messages::ContainerConfig {
        log_path: log_path(&metadata),
        metadata,
        image: messages::ImageSpec {
            image: input.image.id.clone(),
            user_specified_image: image_name.clone(),
        },
        command,
        args,
        working_dir: container.working_dir.clone().unwrap_or_default(),
        envs: environment.iter().map(variable).collect(),
        mounts: input.wanted.mounts.iter().map(|wanted| mount(pod, wanted)).collect(),
        labels: pod.label(strings(&[(CONTAINER_NAME, &container.name)])),
        annotations: strings(&[(IMAGE, image_name), (IMAGE_ID, image_id)]),
        stdin: container.stdin == Some(true),
        stdin_once: container.stdin_once == Some(true),
        tty: container.tty == Some(true),
        linux: messages::LinuxContainerConfig { resources, security_context },
        ..Default::default()
    })
}

/// The path of a container's log, relative to the pod's log directory.
pub(super) fn log_path(container: &messages::ContainerMetadata) -> String {
    format!("{}/{}.log", container.name, container.attempt)
}

pub(super) fn resources(limits: PodLimits) -> messages::LinuxContainerResources {
    messages::LinuxContainerResources {
        cpu_period: oci::CPU_PERIOD_US,
        cpu_quota: limits.cpu_quota_us.unwrap_or(0),
        cpu_shares: limits.cpu_shares.cast_signed(),
        memory_limit_in_bytes: limits.memory.unwrap_or(0),
        ..Default::default()
    }
}

/// Removes the CPU quota if the node does not enforce CPU limits.
pub(super) fn apply_cpu_quota(resources: &mut messages::LinuxContainerResources, config: &Config) {
    if config.disable_cpu_cfs_quota {
        // With 0, a resize would leave an earlier quota in place.
        resources.cpu_quota = -1;
    }
}

pub(super) fn has_strict_groups(spec: &PodSpec) -> bool {
    spec.security_context
        .as_ref()
        .is_some_and(|context| context.supplemental_groups_policy.as_deref() == Some("Strict"))
}

fn security_context(
    input: &ContainerInput<'_>,
) -> Result<messages::LinuxContainerSecurityContext, ConfigError> {
    let ContainerConfig { spec, container, .. } = input.wanted;
    let image = &input.image;
    let own = container.security_context.clone().unwrap_or_default();
    let of_pod = spec.security_context.clone().unwrap_or_default();

    let image_uid = image.uid.as_ref().map(|uid| uid.value);
    let image_user = image_uid.map_or_else(|| image.username.clone(), |uid| uid.to_string());
    user::check_non_root(spec, container, &image_user)?;

    let group = own.run_as_group.or(of_pod.run_as_group);
    // Without a user, containerd 1.6 takes no group, and gives the image's user the groups of root.
    let (user, run_as_username) = match own.run_as_user.or(of_pod.run_as_user).or(image_uid) {
        None if !image.username.is_empty() => (None, image.username.clone()),
        user => (Some(user.unwrap_or(0)), String::new()),
    };

    let [masked_paths, readonly_paths] = oci::protected_paths(container)
        .map(|paths| Vec::from_iter(paths.iter().map(|path| (*path).to_owned())));
    Ok(messages::LinuxContainerSecurityContext {
        capabilities: capabilities(container),
        privileged: oci::is_privileged(container),
        namespace_options: namespaces(spec, input.target.as_deref()),
        run_as_user: user.map(|value| Int64Value { value }),
        run_as_username,
        run_as_group: group.map(|value| Int64Value { value }),
        supplemental_groups: of_pod
            .fs_group
            .into_iter()
            .chain(of_pod.supplemental_groups.unwrap_or_default())
            .collect(),
        supplemental_groups_policy: if has_strict_groups(spec) {
            messages::GROUPS_STRICT
        } else {
            messages::GROUPS_MERGE
        },
        readonly_rootfs: own.read_only_root_filesystem == Some(true),
        no_new_privs: own.allow_privilege_escalation == Some(false),
        masked_paths,
        readonly_paths,
        seccomp: match (&input.seccomp_file, oci::seccomp_profile(spec, container)) {
            (Some(file), _) => profile(messages::PROFILE_LOCALHOST, &file.to_string_lossy()),
            (None, Some(_)) => profile(messages::PROFILE_RUNTIME_DEFAULT, ""),
            (None, None) => profile(messages::PROFILE_UNCONFINED, ""),
        },
        apparmor: match Profile::of(spec, container) {
            Profile::Unset => None,
            Profile::Unconfined => Some(profile(messages::PROFILE_UNCONFINED, "")),
            Profile::RuntimeDefault => Some(profile(messages::PROFILE_RUNTIME_DEFAULT, "")),
            Profile::Localhost(name) => Some(profile(messages::PROFILE_LOCALHOST, &name)),
        },
    })
}

/// The capabilities to add and drop. Their names lack `CAP_`: containerd would prefix it a second
/// time, and then drop nothing.
fn capabilities(container: &Container) -> messages::Capability {
    let lists = container.security_context.as_ref().and_then(|own| own.capabilities.clone());
    let lists = lists.unwrap_or_default();
    let [add_capabilities, drop_capabilities] = [lists.add, lists.drop].map(|list| {
        let names = list.into_iter().flatten().map(|name| oci::capability_name(&name));
        let known = names.filter(|name| name == "ALL" || CAPABILITIES.contains(&name.as_str()));
        Vec::from_iter(known.map(|name| name.trim_start_matches("CAP_").to_owned()))
    });
    messages::Capability { add_capabilities, drop_capabilities }
}

fn namespaces(spec: &PodSpec, target: Option<&str>) -> messages::NamespaceOption {
    let mode = |of_node: Option<bool>| {
        if of_node == Some(true) { messages::NAMESPACE_NODE } else { messages::NAMESPACE_POD }
    };
    let (pid, target) = match target {
        _ if spec.host_pid == Some(true) => (messages::NAMESPACE_NODE, ""),
        _ if spec.share_process_namespace == Some(true) => (messages::NAMESPACE_POD, ""),
        Some(target) => (messages::NAMESPACE_TARGET, target),
        None => (messages::NAMESPACE_CONTAINER, ""),
    };
    messages::NamespaceOption {
        network: mode(spec.host_network),
        pid,
        ipc: mode(spec.host_ipc),
        target_id: target.to_owned(),
        userns_options: None,
    }
}

fn mount(pod: &PodInput<'_>, Mount { bind, follows }: &Mount) -> messages::Mount {
    messages::Mount {
        container_path: bind.target.clone(),
        host_path: bind.source.display().to_string(),
        readonly: bind.read_only,
        uid_mappings: pod.id_mappings(),
        gid_mappings: pod.id_mappings(),
        propagation: match (bind.shared, *follows) {
            (true, _) => messages::PROPAGATION_BIDIRECTIONAL,
            (false, true) => messages::PROPAGATION_HOST_TO_CONTAINER,
            (false, false) => messages::PROPAGATION_PRIVATE,
        },
    }
}

fn port_mappings(spec: &PodSpec) -> Vec<messages::PortMapping> {
    let ports = containers(spec).flat_map(|container| container.ports.iter().flatten());
    let mappings = ports.map(|port| messages::PortMapping {
        protocol: match port.protocol.as_deref() {
            Some("UDP") => messages::PROTOCOL_UDP,
            Some("SCTP") => messages::PROTOCOL_SCTP,
            _ => messages::PROTOCOL_TCP,
        },
        container_port: port.container_port,
        host_port: port.host_port.unwrap_or(0),
        host_ip: port.host_ip.clone().unwrap_or_default(),
    });
    mappings.filter(|mapping| mapping.host_port > 0).collect()
}

fn profile(profile_type: i32, name: &str) -> SecurityProfile {
    SecurityProfile { profile_type, localhost_ref: name.to_owned() }
}

fn strings(pairs: &[(&str, &str)]) -> Strings {
    pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn context(
        own: Value,
        uid: Option<i64>,
        username: &str,
    ) -> Result<messages::LinuxContainerSecurityContext, ConfigError> {
        let container = json!({"name": "c", "securityContext": own});
        let wanted = ContainerConfig {
            container: serde_json::from_value(container).expect("a container"),
            ..Default::default()
        };
        let image = messages::Image {
            uid: uid.map(|value| Int64Value { value }),
            username: username.into(),
            ..Default::default()
        };
        security_context(&ContainerInput {
            wanted: &wanted,
            image,
            target: None,
            seccomp_file: None,
            host: &node_host::machine::host(),
            huge_page_sizes: &[],
        })
    }

    #[test]
    fn the_images_user_is_checked_and_always_passed_on() {
        for (uid, name, runs) in
            [(None, "", false), (Some(0), "", false), (None, "app", false), (Some(7), "", true)]
        {
            assert_eq!(context(json!({"runAsNonRoot": true}), uid, name).is_ok(), runs);
        }
        for (uid, name, passed) in
            [(None, "", Some(0)), (Some(7), "", Some(7)), (None, "app", None)]
        {
            let made = context(json!({}), uid, name).expect("is valid");
            assert_eq!(
                (made.run_as_user.map(|uid| uid.value), made.run_as_username.as_str()),
                (passed, name)
            );
        }
    }

    /// The zero values of CRI share the pod's processes and mask nothing.
    #[test]
    fn a_plain_container_is_confined() {
        let own = json!({"capabilities": {"drop": ["cap_net_raw", "CHOWN", "TYPO"]}});
        let made = context(own, None, "").expect("is valid");
        assert_eq!(made.capabilities.drop_capabilities, ["NET_RAW", "CHOWN"]);
        assert_eq!(made.namespace_options.pid, messages::NAMESPACE_CONTAINER);
        assert!(made.masked_paths.iter().any(|path| path == "/proc/kcore"));
        assert!(made.readonly_paths.iter().any(|path| path == "/proc/sys"));
    }
}
