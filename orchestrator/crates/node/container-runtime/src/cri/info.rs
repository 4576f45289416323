//! What a runtime tells about itself.

use std::path::{Path, PathBuf};

use serde_json::Value;
use tonic::Code;

use super::PATIENCE;
use super::client::{CallError, Client, VERSION_TIMEOUT};
use super::messages::{
    DRIVER_SYSTEMD, ImageFsInfoResponse, RuntimeConfigResponse, StatusRequest, StatusResponse,
    VersionResponse,
};
use crate::Features;
use node_host::cgroup::{Driver, systemd_problem};
use pod_devices::nvidia;

/// containerd 2 does not tell its `config_path`, so this default of it is assumed.
const REGISTRY_CONFIG_PATH: &str = "/etc/containerd/certs.d:/etc/docker/certs.d";

/// A runtime's version, features and configuration.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Info {
    pub(super) name: String,
    pub(super) version: String,
    /// Why the runtime is not ready, if so.
    pub(super) problem: Option<String>,
    pub(super) features: Features,
    pub(super) has_cdi: bool,
    pub(super) has_nvidia_handler: bool,
    pub(super) cgroup_driver: Driver,
    pub(super) sandbox_image: String,
    /// The folders in which containerd looks for each registry's `hosts.toml`.
    pub(super) registry_config_dirs: Vec<PathBuf>,
    pub(super) cni_conf_dir: PathBuf,
    pub(super) cni_bin_dir: PathBuf,
}

impl Info {
    pub(super) async fn ask(client: &Client) -> Result<Self, CallError> {
        let version: VersionResponse = client.within(VERSION_TIMEOUT).call("Version", ()).await?;
        let client = client.within(PATIENCE);
        let status: StatusResponse = client.call("Status", StatusRequest { verbose: true }).await?;
        let settings = match client.call::<RuntimeConfigResponse>("RuntimeConfig", ()).await {
            Err(error) if matches!(error.code, Code::Unavailable | Code::DeadlineExceeded) => {
                return Err(error);
            }
            // containerd has this call since 2.0.
            answer => answer.unwrap_or_default(),
        };

        let says_systemd =
            settings.linux.is_some_and(|linux| linux.cgroup_driver == DRIVER_SYSTEMD);
        let configured =
            Self::of_config(status.info.get("config").map_or("", String::as_str), says_systemd);

        Ok(Self {
            name: version.runtime_name,
            version: version.runtime_version.trim_start_matches('v').to_owned(),
            problem: driver_problem(configured.cgroup_driver).or_else(|| problem(&status)),
            features: Features {
                user_namespaces: status
                    .runtime_handlers
                    .iter()
                    .map(|handler| (handler.name.clone(), handler.features.user_namespaces))
                    .collect(),
                supplemental_groups_policy: status.features.supplemental_groups_policy,
            },
            has_nvidia_handler: configured.has_nvidia_handler
                || status.runtime_handlers.iter().any(|handler| handler.name == nvidia::HANDLER),
            ..configured
        })
    }

    /// Reads the configuration that containerd adds to its status. Other runtimes get defaults.
    fn of_config(config: &str, says_systemd: bool) -> Self {
        let config: Value = serde_json::from_str(config).unwrap_or_default();
        let text =
            |pointer: &str| config.pointer(pointer)?.as_str().filter(|text| !text.is_empty());
        let handlers = &config["containerd"]["runtimes"];
        let bin_dir = text("/cni/binDirs/0").or_else(|| text("/cni/binDir"));
        let registry_config_path = text("/registry/configPath").unwrap_or(REGISTRY_CONFIG_PATH);
        // The handler's option is what runc obeys. Without it, containerd's answer is only a guess.
        let uses_systemd = text("/containerd/defaultRuntimeName")
            .map_or(says_systemd, |name| handlers[name]["options"]["SystemdCgroup"] == true);

        Self {
            cgroup_driver: if uses_systemd { Driver::Systemd } else { Driver::Cgroupfs },
            registry_config_dirs: registry_config_path.split(':').map(PathBuf::from).collect(),
            // containerd 1.6 lacks the setting, and only its versions 1 name the sandbox's image.
            has_cdi: config["enableCDI"]
                .as_bool()
                .unwrap_or_else(|| text("/sandboxImage").is_none()),
            has_nvidia_handler: handlers.get(nvidia::HANDLER).is_some(),
            sandbox_image: text("/sandboxImage").unwrap_or_default().to_owned(),
            cni_conf_dir: text("/cni/confDir").unwrap_or("/etc/cni/net.d").into(),
            cni_bin_dir: bin_dir.unwrap_or("/opt/cni/bin").into(),
            ..Self::default()
        }
    }
}

/// Checks that the runtime at `socket` answers, and that this machine can use its cgroup driver.
pub async fn check(socket: &Path) -> Result<(), String> {
    let info =
        Info::ask(&Client::new(socket)).await.map_err(|error| down_message(socket, &error))?;
    driver_problem(info.cgroup_driver).map_or(Ok(()), Err)
}

/// A folder on the disk of the runtime's images. The runtime may measure them for this call.
pub(super) async fn image_folder(client: &Client) -> Result<PathBuf, CallError> {
    let disks: ImageFsInfoResponse =
        client.of_images().within(PATIENCE).call("ImageFsInfo", ()).await?;
    Ok(disks.image_filesystems.into_iter().next().unwrap_or_default().fs_id.mountpoint.into())
}

pub(super) fn down_message(socket: &Path, error: &CallError) -> String {
    format!(
        "container runtime is down: {}: {error}; start or restart it with CRI v1 turned on, or \
         correct --container-runtime-endpoint",
        socket.display()
    )
}

/// Why this machine cannot use a cgroup driver, if so.
fn driver_problem(driver: Driver) -> Option<String> {
    if driver == Driver::Cgroupfs {
        return None;
    }
    let why = systemd_problem()?;
    Some(format!(
        "the container runtime uses the cgroup driver systemd, but {why}; start it, or set \
         SystemdCgroup = false in containerd or cgroup_manager = \"cgroupfs\" in CRI-O"
    ))
}

/// Why the node is not ready. The runtime's other conditions are only warnings.
fn problem(answer: &StatusResponse) -> Option<String> {
    answer.status.conditions.iter().filter(|condition| !condition.status).find_map(|condition| {
        let what = match condition.kind.as_str() {
            "RuntimeReady" => "container runtime",
            "NetworkReady" => "container runtime network",
            _ => return None,
        };
        let kind = &condition.kind;
        let reason = &condition.reason;
        let message = &condition.message;
        Some(format!("{what} not ready: {kind}=false reason:{reason} message:{message}"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn containerd_1_has_cdi_only_if_it_says_so() {
        let configs =
            [r#"{"sandboxImage": "p"}"#, r#"{"sandboxImage": "p", "enableCDI": true}"#, ""];
        assert_eq!(
            configs.map(|config| Info::of_config(config, false).has_cdi),
            [false, true, true]
        );
    }

    #[test]
    fn containerd_names_its_folders_and_its_driver() {
        let config = r#"{"cni": {"binDir": "/usr/lib/cni", "confDir": ""}, "containerd": {
            "defaultRuntimeName": "r", "runtimes": {"r": {"options": {"SystemdCgroup": true}}}}}"#;
        let info = Info::of_config(config, false);
        assert_eq!(info.cgroup_driver, Driver::Systemd);
        assert_eq!(Info::of_config("", true).cgroup_driver, Driver::Systemd);
        let turned_off = Info::of_config(&config.replace("true", "false"), true);
        assert_eq!(turned_off.cgroup_driver, Driver::Cgroupfs);
        assert_eq!(
            [info.cni_bin_dir, info.cni_conf_dir],
            ["/usr/lib/cni", "/etc/cni/net.d"].map(PathBuf::from)
        );
    }
}
