//! What a runtime tells about itself.

use std::path::PathBuf;

use serde_json::Value;

use super::client::{CallError, Client};
use super::messages::{
    DRIVER_SYSTEMD, ImageFsInfoResponse, RuntimeConfigResponse, StatusRequest, StatusResponse,
    VersionResponse,
};
use crate::Features;
use pod_devices::nvidia;

/// A runtime's version, features and configuration, read once at the kubelet's start.
#[derive(Default)]
pub(super) struct Info {
    pub(super) name: String,
    pub(super) version: String,
    /// Why the runtime was not ready, if so.
    pub(super) problem: Option<String>,
    pub(super) features: Features,
    pub(super) has_cdi: bool,
    pub(super) has_nvidia_handler: bool,
    /// The runtime's cgroup driver is systemd.
    pub(super) uses_systemd: bool,
    pub(super) sandbox_image: String,
    pub(super) image_folder: PathBuf,
    pub(super) cni_conf_dir: PathBuf,
    pub(super) cni_bin_dir: PathBuf,
}

impl Info {
    pub(super) async fn ask(client: &Client) -> Result<Self, CallError> {
        let version: VersionResponse = client.call("Version", ()).await?;
        let status: StatusResponse = client.call("Status", StatusRequest { verbose: true }).await?;
        let disks: ImageFsInfoResponse = client.of_images().call("ImageFsInfo", ()).await?;
        // containerd has this call since 2.0.
        let settings: RuntimeConfigResponse =
            client.call("RuntimeConfig", ()).await.unwrap_or_default();

        let says_systemd =
            settings.linux.is_some_and(|linux| linux.cgroup_driver == DRIVER_SYSTEMD);
        let disk = disks.image_filesystems.into_iter().next().unwrap_or_default();
        let configured =
            Self::of_config(status.info.get("config").map_or("", String::as_str), says_systemd);

        Ok(Self {
            name: version.runtime_name,
            version: version.runtime_version.trim_start_matches('v').to_owned(),
            problem: problem(&status),
            features: Features {
                user_namespaces: status
                    .runtime_handlers
                    .iter()
                    .map(|handler| (handler.name.clone(), handler.features.user_namespaces))
                    .collect(),
                supplemental_groups_policy: status.features.supplemental_groups_policy,
            },
            image_folder: disk.fs_id.mountpoint.into(),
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

        Self {
            uses_systemd: text("/containerd/defaultRuntimeName")
                .map_or(says_systemd, |name| handlers[name]["options"]["SystemdCgroup"] == true),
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

/// Why the node is not ready. The runtime's other conditions are only warnings.
pub(super) fn problem(answer: &StatusResponse) -> Option<String> {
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
        assert!(info.uses_systemd && Info::of_config("", true).uses_systemd);
        assert!(!Info::of_config(&config.replace("true", "false"), true).uses_systemd);
        assert_eq!(
            [info.cni_bin_dir, info.cni_conf_dir],
            ["/usr/lib/cni", "/etc/cni/net.d"].map(PathBuf::from)
        );
    }
}
