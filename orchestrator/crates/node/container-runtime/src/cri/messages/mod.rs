//! The messages of `runtime.v1`, with the fields that this kubelet uses. `()` stands for a message
//! without such fields, and a `required` one reads as its default when it is absent.

mod image;

use std::collections::BTreeMap;

use prost::Message;

pub(super) use self::image::*;

pub(super) type Strings = BTreeMap<String, String>;

pub(super) const SANDBOX_READY: i32 = 0;
pub(super) const CONTAINER_CREATED: i32 = 0;
pub(super) const CONTAINER_RUNNING: i32 = 1;
pub(super) const CONTAINER_EXITED: i32 = 2;
pub(super) const CONTAINER_UNKNOWN: i32 = 3;
pub(super) const NAMESPACE_POD: i32 = 0;
pub(super) const NAMESPACE_CONTAINER: i32 = 1;
pub(super) const NAMESPACE_NODE: i32 = 2;
pub(super) const NAMESPACE_TARGET: i32 = 3;
pub(super) const PROPAGATION_PRIVATE: i32 = 0;
pub(super) const PROPAGATION_HOST_TO_CONTAINER: i32 = 1;
pub(super) const PROPAGATION_BIDIRECTIONAL: i32 = 2;
pub(super) const PROFILE_RUNTIME_DEFAULT: i32 = 0;
pub(super) const PROFILE_UNCONFINED: i32 = 1;
pub(super) const PROFILE_LOCALHOST: i32 = 2;
pub(super) const PROTOCOL_TCP: i32 = 0;
pub(super) const PROTOCOL_UDP: i32 = 1;
pub(super) const PROTOCOL_SCTP: i32 = 2;
pub(super) const GROUPS_MERGE: i32 = 0;
pub(super) const GROUPS_STRICT: i32 = 1;
pub(super) const DRIVER_SYSTEMD: i32 = 0;

/// Every message that only names a sandbox, a container or an image.
#[derive(Message)]
pub(super) struct Id {
    #[prost(string, tag = "1")]
    pub(super) id: String,
}

/// `PodSandboxStatusRequest` and `ContainerStatusRequest`.
#[derive(Message)]
pub(super) struct InspectRequest {
    #[prost(string, tag = "1")]
    pub(super) id: String,
    #[prost(bool, tag = "2")]
    pub(super) verbose: bool,
}

#[derive(Message)]
pub(super) struct VersionResponse {
    #[prost(string, tag = "2")]
    pub(super) runtime_name: String,
    #[prost(string, tag = "3")]
    pub(super) runtime_version: String,
}

#[derive(Message)]
pub(super) struct StatusRequest {
    #[prost(bool, tag = "1")]
    pub(super) verbose: bool,
}

#[derive(Message)]
pub(super) struct StatusResponse {
    #[prost(message, required, tag = "1")]
    pub(super) status: RuntimeStatus,
    #[prost(btree_map = "string, string", tag = "2")]
    pub(super) info: Strings,
    #[prost(message, repeated, tag = "3")]
    pub(super) runtime_handlers: Vec<RuntimeHandler>,
    #[prost(message, required, tag = "4")]
    pub(super) features: RuntimeFeatures,
}

#[derive(Message)]
pub(super) struct RuntimeHandler {
    #[prost(string, tag = "1")]
    pub(super) name: String,
    #[prost(message, required, tag = "2")]
    pub(super) features: RuntimeHandlerFeatures,
}

#[derive(Message)]
pub(super) struct RuntimeHandlerFeatures {
    #[prost(bool, tag = "2")]
    pub(super) user_namespaces: bool,
}

#[derive(Message)]
pub(super) struct RuntimeStatus {
    #[prost(message, repeated, tag = "1")]
    pub(super) conditions: Vec<RuntimeCondition>,
}

#[derive(Message)]
pub(super) struct RuntimeCondition {
    #[prost(string, tag = "1")]
    pub(super) kind: String,
    #[prost(bool, tag = "2")]
    pub(super) status: bool,
    #[prost(string, tag = "3")]
    pub(super) reason: String,
    #[prost(string, tag = "4")]
    pub(super) message: String,
}

#[derive(Message)]
pub(super) struct RuntimeFeatures {
    #[prost(bool, tag = "1")]
    pub(super) supplemental_groups_policy: bool,
}

#[derive(Message)]
pub(super) struct RuntimeConfigResponse {
    #[prost(message, optional, tag = "1")]
    pub(super) linux: Option<LinuxRuntimeConfiguration>,
}

#[derive(Message)]
pub(super) struct LinuxRuntimeConfiguration {
    #[prost(int32, tag = "1")]
    pub(super) cgroup_driver: i32,
}

#[derive(Message)]
pub(super) struct RunPodSandboxRequest {
    #[prost(message, required, tag = "1")]
    pub(super) config: PodSandboxConfig,
    #[prost(string, tag = "2")]
    pub(super) runtime_handler: String,
}

#[derive(Message)]
pub(super) struct PodSandboxConfig {
    #[prost(message, required, tag = "1")]
    pub(super) metadata: PodSandboxMetadata,
    #[prost(string, tag = "2")]
    pub(super) hostname: String,
    #[prost(string, tag = "3")]
    pub(super) log_directory: String,
    #[prost(message, required, tag = "4")]
    pub(super) dns_config: DnsConfig,
    #[prost(message, repeated, tag = "5")]
    pub(super) port_mappings: Vec<PortMapping>,
    #[prost(btree_map = "string, string", tag = "6")]
    pub(super) labels: Strings,
    #[prost(btree_map = "string, string", tag = "7")]
    pub(super) annotations: Strings,
    #[prost(message, required, tag = "8")]
    pub(super) linux: LinuxPodSandboxConfig,
}

#[derive(Message)]
pub(super) struct PodSandboxMetadata {
    #[prost(string, tag = "1")]
    pub(super) name: String,
    #[prost(string, tag = "2")]
    pub(super) uid: String,
    #[prost(string, tag = "3")]
    pub(super) namespace: String,
}

#[derive(Message)]
pub(super) struct DnsConfig {
    #[prost(string, repeated, tag = "1")]
    pub(super) servers: Vec<String>,
    #[prost(string, repeated, tag = "2")]
    pub(super) searches: Vec<String>,
    #[prost(string, repeated, tag = "3")]
    pub(super) options: Vec<String>,
}

#[derive(Message)]
pub(super) struct PortMapping {
    #[prost(int32, tag = "1")]
    pub(super) protocol: i32,
    #[prost(int32, tag = "2")]
    pub(super) container_port: i32,
    #[prost(int32, tag = "3")]
    pub(super) host_port: i32,
    #[prost(string, tag = "4")]
    pub(super) host_ip: String,
}

#[derive(Message)]
pub(super) struct LinuxPodSandboxConfig {
    #[prost(string, tag = "1")]
    pub(super) cgroup_parent: String,
    #[prost(message, required, tag = "2")]
    pub(super) security_context: LinuxSandboxSecurityContext,
    #[prost(btree_map = "string, string", tag = "3")]
    pub(super) sysctls: Strings,
    #[prost(message, required, tag = "5")]
    pub(super) resources: LinuxContainerResources,
}

#[derive(Message)]
pub(super) struct LinuxSandboxSecurityContext {
    #[prost(message, required, tag = "1")]
    pub(super) namespace_options: NamespaceOption,
    #[prost(message, optional, tag = "3")]
    pub(super) run_as_user: Option<Int64Value>,
    #[prost(bool, tag = "6")]
    pub(super) privileged: bool,
    #[prost(message, required, tag = "9")]
    pub(super) seccomp: SecurityProfile,
}

#[derive(Message)]
pub(super) struct NamespaceOption {
    #[prost(int32, tag = "1")]
    pub(super) network: i32,
    #[prost(int32, tag = "2")]
    pub(super) pid: i32,
    #[prost(int32, tag = "3")]
    pub(super) ipc: i32,
    #[prost(string, tag = "4")]
    pub(super) target_id: String,
    #[prost(message, optional, tag = "5")]
    pub(super) userns_options: Option<UserNamespace>,
}

#[derive(Message)]
pub(super) struct UserNamespace {
    #[prost(int32, tag = "1")]
    pub(super) mode: i32,
    #[prost(message, repeated, tag = "2")]
    pub(super) uids: Vec<IdMapping>,
    #[prost(message, repeated, tag = "3")]
    pub(super) gids: Vec<IdMapping>,
}

#[derive(Message)]
pub(super) struct IdMapping {
    #[prost(uint32, tag = "1")]
    pub(super) host_id: u32,
    #[prost(uint32, tag = "3")]
    pub(super) length: u32,
}

#[derive(Message)]
pub(super) struct SecurityProfile {
    #[prost(int32, tag = "1")]
    pub(super) profile_type: i32,
    #[prost(string, tag = "2")]
    pub(super) localhost_ref: String,
}

/// `Int64Value` and `UInt64Value`.
#[derive(Message)]
pub(super) struct Int64Value {
    #[prost(int64, tag = "1")]
    pub(super) value: i64,
}

#[derive(Message)]
pub(super) struct PodSandboxStatusResponse {
    #[prost(message, required, tag = "1")]
    pub(super) status: PodSandboxStatus,
    #[prost(btree_map = "string, string", tag = "2")]
    pub(super) info: Strings,
}

#[derive(Message)]
pub(super) struct PodSandboxStatus {
    #[prost(int32, tag = "3")]
    pub(super) state: i32,
    #[prost(message, required, tag = "5")]
    pub(super) network: PodSandboxNetworkStatus,
}

#[derive(Message)]
pub(super) struct PodSandboxNetworkStatus {
    #[prost(string, tag = "1")]
    pub(super) ip: String,
    #[prost(message, repeated, tag = "2")]
    pub(super) additional_ips: Vec<PodIp>,
}

/// `PodIP`.
#[derive(Message)]
pub(super) struct PodIp {
    #[prost(string, tag = "1")]
    pub(super) ip: String,
}

/// `ListPodSandboxRequest` and `ListContainerStatsRequest`.
#[derive(Message)]
pub(super) struct ListRequest {
    #[prost(message, required, tag = "1")]
    pub(super) filter: LabelFilter,
}

#[derive(Message)]
pub(super) struct LabelFilter {
    #[prost(btree_map = "string, string", tag = "3")]
    pub(super) label_selector: Strings,
}

#[derive(Message)]
pub(super) struct ListPodSandboxResponse {
    #[prost(message, repeated, tag = "1")]
    pub(super) items: Vec<PodSandbox>,
}

#[derive(Message)]
pub(super) struct PodSandbox {
    #[prost(string, tag = "1")]
    pub(super) id: String,
    #[prost(message, required, tag = "2")]
    pub(super) metadata: PodSandboxMetadata,
    #[prost(int32, tag = "3")]
    pub(super) state: i32,
}

#[derive(Message)]
pub(super) struct CreateContainerRequest {
    #[prost(string, tag = "1")]
    pub(super) pod_sandbox_id: String,
    #[prost(message, required, tag = "2")]
    pub(super) config: ContainerConfig,
    #[prost(message, required, tag = "3")]
    pub(super) sandbox_config: PodSandboxConfig,
}

#[derive(Message)]
pub(super) struct ContainerConfig {
    #[prost(message, required, tag = "1")]
    pub(super) metadata: ContainerMetadata,
    #[prost(message, required, tag = "2")]
    pub(super) image: ImageSpec,
    #[prost(string, repeated, tag = "3")]
    pub(super) command: Vec<String>,
    #[prost(string, repeated, tag = "4")]
    pub(super) args: Vec<String>,
    #[prost(string, tag = "5")]
    pub(super) working_dir: String,
    #[prost(message, repeated, tag = "6")]
    pub(super) envs: Vec<KeyValue>,
    #[prost(message, repeated, tag = "7")]
    pub(super) mounts: Vec<Mount>,
    #[prost(message, repeated, tag = "8")]
    pub(super) devices: Vec<Device>,
    #[prost(btree_map = "string, string", tag = "9")]
    pub(super) labels: Strings,
    #[prost(btree_map = "string, string", tag = "10")]
    pub(super) annotations: Strings,
    #[prost(string, tag = "11")]
    pub(super) log_path: String,
    #[prost(bool, tag = "12")]
    pub(super) stdin: bool,
    #[prost(bool, tag = "13")]
    pub(super) stdin_once: bool,
    #[prost(bool, tag = "14")]
    pub(super) tty: bool,
    #[prost(message, required, tag = "15")]
    pub(super) linux: LinuxContainerConfig,
    #[prost(message, repeated, tag = "17")]
    pub(super) cdi_devices: Vec<Named>,
}

#[derive(Message)]
pub(super) struct Device {
    #[prost(string, tag = "1")]
    pub(super) container_path: String,
    #[prost(string, tag = "2")]
    pub(super) host_path: String,
    #[prost(string, tag = "3")]
    pub(super) permissions: String,
}

/// `CDIDevice`.
#[derive(Message)]
pub(super) struct Named {
    #[prost(string, tag = "1")]
    pub(super) name: String,
}

#[derive(Message)]
pub(super) struct ContainerMetadata {
    #[prost(string, tag = "1")]
    pub(super) name: String,
    #[prost(uint32, tag = "2")]
    pub(super) attempt: u32,
}

#[derive(Message)]
pub(super) struct KeyValue {
    #[prost(string, tag = "1")]
    pub(super) key: String,
    #[prost(bytes = "vec", tag = "2")]
    pub(super) value: Vec<u8>,
}

#[derive(Message)]
pub(super) struct Mount {
    #[prost(string, tag = "1")]
    pub(super) container_path: String,
    #[prost(string, tag = "2")]
    pub(super) host_path: String,
    #[prost(bool, tag = "3")]
    pub(super) readonly: bool,
    #[prost(int32, tag = "5")]
    pub(super) propagation: i32,
    #[prost(message, repeated, tag = "6")]
    pub(super) uid_mappings: Vec<IdMapping>,
    #[prost(message, repeated, tag = "7")]
    pub(super) gid_mappings: Vec<IdMapping>,
}

#[derive(Message)]
pub(super) struct LinuxContainerConfig {
    #[prost(message, required, tag = "1")]
    pub(super) resources: LinuxContainerResources,
    #[prost(message, required, tag = "2")]
    pub(super) security_context: LinuxContainerSecurityContext,
}

#[derive(Message)]
pub(super) struct LinuxContainerResources {
    #[prost(int64, tag = "1")]
    pub(super) cpu_period: i64,
    #[prost(int64, tag = "2")]
    pub(super) cpu_quota: i64,
    #[prost(int64, tag = "3")]
    pub(super) cpu_shares: i64,
    #[prost(int64, tag = "4")]
    pub(super) memory_limit_in_bytes: i64,
    #[prost(int64, tag = "5")]
    pub(super) oom_score_adj: i64,
    #[prost(message, repeated, tag = "8")]
    pub(super) hugepage_limits: Vec<HugepageLimit>,
    #[prost(btree_map = "string, string", tag = "9")]
    pub(super) unified: Strings,
}

#[derive(Message)]
pub(super) struct HugepageLimit {
    #[prost(string, tag = "1")]
    pub(super) page_size: String,
    #[prost(uint64, tag = "2")]
    pub(super) limit: u64,
}

#[derive(Message)]
pub(super) struct LinuxContainerSecurityContext {
    #[prost(message, required, tag = "1")]
    pub(super) capabilities: Capability,
    #[prost(bool, tag = "2")]
    pub(super) privileged: bool,
    #[prost(message, required, tag = "3")]
    pub(super) namespace_options: NamespaceOption,
    #[prost(message, optional, tag = "5")]
    pub(super) run_as_user: Option<Int64Value>,
    #[prost(string, tag = "6")]
    pub(super) run_as_username: String,
    #[prost(bool, tag = "7")]
    pub(super) readonly_rootfs: bool,
    #[prost(int64, repeated, tag = "8")]
    pub(super) supplemental_groups: Vec<i64>,
    #[prost(bool, tag = "11")]
    pub(super) no_new_privs: bool,
    #[prost(message, optional, tag = "12")]
    pub(super) run_as_group: Option<Int64Value>,
    #[prost(string, repeated, tag = "13")]
    pub(super) masked_paths: Vec<String>,
    #[prost(string, repeated, tag = "14")]
    pub(super) readonly_paths: Vec<String>,
    #[prost(message, required, tag = "15")]
    pub(super) seccomp: SecurityProfile,
    #[prost(message, optional, tag = "16")]
    pub(super) apparmor: Option<SecurityProfile>,
    #[prost(int32, tag = "17")]
    pub(super) supplemental_groups_policy: i32,
}

#[derive(Message)]
pub(super) struct Capability {
    #[prost(string, repeated, tag = "1")]
    pub(super) add_capabilities: Vec<String>,
    #[prost(string, repeated, tag = "2")]
    pub(super) drop_capabilities: Vec<String>,
}

#[derive(Message)]
pub(super) struct StopContainerRequest {
    #[prost(string, tag = "1")]
    pub(super) container_id: String,
    #[prost(int64, tag = "2")]
    pub(super) timeout: i64,
}

#[derive(Message)]
pub(super) struct UpdateContainerResourcesRequest {
    #[prost(string, tag = "1")]
    pub(super) container_id: String,
    #[prost(message, required, tag = "2")]
    pub(super) linux: LinuxContainerResources,
}

#[derive(Message)]
pub(super) struct ListContainersRequest {
    #[prost(message, required, tag = "1")]
    pub(super) filter: ContainerFilter,
}

#[derive(Message)]
pub(super) struct ContainerFilter {
    #[prost(string, tag = "3")]
    pub(super) pod_sandbox_id: String,
    #[prost(btree_map = "string, string", tag = "4")]
    pub(super) label_selector: Strings,
}

#[derive(Message)]
pub(super) struct ListContainersResponse {
    #[prost(message, repeated, tag = "1")]
    pub(super) containers: Vec<Container>,
}

#[derive(Message)]
pub(super) struct Container {
    #[prost(string, tag = "1")]
    pub(super) id: String,
    #[prost(message, required, tag = "3")]
    pub(super) metadata: ContainerMetadata,
    #[prost(string, tag = "5")]
    pub(super) image_ref: String,
    #[prost(int32, tag = "6")]
    pub(super) state: i32,
    #[prost(btree_map = "string, string", tag = "8")]
    pub(super) labels: Strings,
    #[prost(string, tag = "10")]
    pub(super) image_id: String,
}

#[derive(Message)]
pub(super) struct ContainerStatusResponse {
    #[prost(message, required, tag = "1")]
    pub(super) status: ContainerStatus,
    #[prost(btree_map = "string, string", tag = "2")]
    pub(super) info: Strings,
}

#[derive(Message)]
pub(super) struct ContainerStatus {
    #[prost(string, tag = "1")]
    pub(super) id: String,
    #[prost(message, required, tag = "2")]
    pub(super) metadata: ContainerMetadata,
    #[prost(int32, tag = "3")]
    pub(super) state: i32,
    #[prost(int64, tag = "4")]
    pub(super) created_at: i64,
    #[prost(int64, tag = "5")]
    pub(super) started_at: i64,
    #[prost(int64, tag = "6")]
    pub(super) finished_at: i64,
    #[prost(int32, tag = "7")]
    pub(super) exit_code: i32,
    #[prost(string, tag = "10")]
    pub(super) reason: String,
    #[prost(string, tag = "11")]
    pub(super) message: String,
    #[prost(btree_map = "string, string", tag = "13")]
    pub(super) annotations: Strings,
}

#[derive(Message)]
pub(super) struct ListContainerStatsResponse {
    #[prost(message, repeated, tag = "1")]
    pub(super) stats: Vec<ContainerStats>,
}

#[derive(Message)]
pub(super) struct ContainerStats {
    #[prost(message, required, tag = "1")]
    pub(super) attributes: Id,
    #[prost(message, required, tag = "4")]
    pub(super) writable_layer: FilesystemUsage,
}

#[derive(Message)]
pub(super) struct FilesystemUsage {
    #[prost(message, required, tag = "2")]
    pub(super) fs_id: FilesystemIdentifier,
    #[prost(message, required, tag = "3")]
    pub(super) used_bytes: Int64Value,
    #[prost(message, required, tag = "4")]
    pub(super) inodes_used: Int64Value,
}

#[derive(Message)]
pub(super) struct FilesystemIdentifier {
    #[prost(string, tag = "1")]
    pub(super) mountpoint: String,
}

#[derive(Message)]
pub(super) struct ExecSyncRequest {
    #[prost(string, tag = "1")]
    pub(super) container_id: String,
    #[prost(string, repeated, tag = "2")]
    pub(super) cmd: Vec<String>,
    #[prost(int64, tag = "3")]
    pub(super) timeout: i64,
}

#[derive(Message)]
pub(super) struct ExecSyncResponse {
    #[prost(bytes = "vec", tag = "1")]
    pub(super) stdout: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    pub(super) stderr: Vec<u8>,
    #[prost(int32, tag = "3")]
    pub(super) exit_code: i32,
}

#[derive(Message)]
pub(super) struct ExecRequest {
    #[prost(string, tag = "1")]
    pub(super) container_id: String,
    #[prost(string, repeated, tag = "2")]
    pub(super) cmd: Vec<String>,
    #[prost(bool, tag = "3")]
    pub(super) tty: bool,
    #[prost(bool, tag = "4")]
    pub(super) stdin: bool,
    #[prost(bool, tag = "5")]
    pub(super) stdout: bool,
    #[prost(bool, tag = "6")]
    pub(super) stderr: bool,
}

#[derive(Message)]
pub(super) struct AttachRequest {
    #[prost(string, tag = "1")]
    pub(super) container_id: String,
    #[prost(bool, tag = "2")]
    pub(super) stdin: bool,
    #[prost(bool, tag = "3")]
    pub(super) tty: bool,
    #[prost(bool, tag = "4")]
    pub(super) stdout: bool,
    #[prost(bool, tag = "5")]
    pub(super) stderr: bool,
}

/// `ExecResponse` and `AttachResponse`.
#[derive(Message)]
pub(super) struct ExecResponse {
    #[prost(string, tag = "1")]
    pub(super) url: String,
}
