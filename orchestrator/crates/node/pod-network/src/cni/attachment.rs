//! One pod's attachment to a CNI network: the record on disk, and the calls of its plugins.
//!
//! The record is written before ADD and removed after DEL, and holds all that DEL needs. So DEL works
//! after a crash, a reboot or a change of the configuration. The pod's network namespace is mounted
//! in `/run/netns`, where plugins expect it, and so lasts until DEL even if the shim does not.

use std::io;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::path::{Path, PathBuf};

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sys::statfs::{NSFS_MAGIC, statfs};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::config::{self, INTERFACE, NetworkList, type_of};
use crate::{Families, NetworkError, ipam, kernel, programs};
use object_model::{IpFamily, IpRanges, Ips};

const NAMESPACES: &str = "/run/netns";

/// The record of one pod.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Attachment {
    /// The pod's uid, which plugins get as the container's id.
    pub(super) uid: String,
    pub(super) namespace: String,
    pub(super) name: String,
    pub(super) network: NetworkList,
    pub(super) offers: Map<String, Value>,
    pub(super) bin_dirs: Vec<PathBuf>,
    /// The node's ranges at the time of ADD. Releases that had only IPv4 did not record them.
    pub(super) pod_cidr: Option<IpRanges>,
    /// The result of the last plugin, once ADD has succeeded.
    pub(super) result: Option<Value>,
}

impl Attachment {
    /// `None` if there is no such file, or it is damaged.
    pub(super) fn read(path: &Path) -> Option<Self> {
        serde_json::from_slice(&std::fs::read(path).ok()?).ok()
    }

    pub(super) async fn write(&self, path: &Path) -> Result<(), NetworkError> {
        let failed = kernel(path.display().to_string());
        let path = path.to_owned();
        let text = serde_json::to_vec(self);
        let write = move || base::file::write_atomic(&path, &text?, 0o644);
        crate::blocking(|| write().map_err(failed)).await
    }

    pub(super) fn address(&self) -> Option<Ips> {
        ipam::pick(self.families(), &config::addresses(self.result.as_ref()?))
    }

    fn families(&self) -> Families {
        self.pod_cidr.map_or_else(|| IpFamily::V4.into(), IpRanges::families)
    }

    /// Calls ADD of each plugin in turn, with the result of the one before.
    pub(super) async fn add(&mut self, netns: &OwnedFd) -> Result<Ips, NetworkError> {
        let path = self.netns();
        pin(netns, &path).map_err(kernel(path.display().to_string()))?;
        let mut result = None;
        for plugin in &self.network.plugins {
            let printed = self.call("ADD", plugin, result.as_ref()).await?;
            let parsed = serde_json::from_slice::<Value>(&printed).map_err(io::Error::from);
            result = Some(parsed.map_err(kernel(format!("result of plugin {}", type_of(plugin))))?);
        }
        self.result = result;
        let family = self.families().primary();
        let missing = || io::Error::other(format!("its plugins gave the pod no {family} address"));
        self.address().ok_or_else(|| kernel(format!("network {}", self.network.name))(missing()))
    }

    /// Calls CHECK of each plugin, where the network has it.
    pub(super) async fn check(&self) -> Result<(), NetworkError> {
        if !self.network.has_check() {
            return Ok(());
        }
        for plugin in &self.network.plugins {
            self.call("CHECK", plugin, self.result.as_ref()).await?;
        }
        Ok(())
    }

    /// Calls DEL of each plugin, last first, and lets go of the namespace. It goes on after a failure
    /// and returns the first: a plugin that is missing must not keep another's address taken.
    pub(super) async fn delete(&self) -> Result<(), NetworkError> {
        let previous = if self.network.keeps_results() { self.result.as_ref() } else { None };
        let mut outcome = Ok(());
        for plugin in self.network.plugins.iter().rev() {
            outcome = outcome.and(self.call("DEL", plugin, previous).await.map(drop));
        }
        // After a reboot there is neither a mount nor a file.
        let _ = umount2(&self.netns(), MntFlags::MNT_DETACH);
        let _ = std::fs::remove_file(self.netns());
        outcome
    }

    fn netns(&self) -> PathBuf {
        Path::new(NAMESPACES).join(format!("cni-{}", self.uid))
    }

    /// Runs one plugin, and returns what it printed.
    async fn call(
        &self,
        command: &str,
        plugin: &Map<String, Value>,
        previous: Option<&Value>,
    ) -> Result<Vec<u8>, NetworkError> {
        let Self { uid, namespace, name, .. } = self;
        let kind = type_of(plugin);

        let run = async {
            let mut programs = self.bin_dirs.iter().map(|folder| folder.join(kind));
            let program = programs.find(|program| program.is_file()).ok_or_else(|| {
                let folders = &self.bin_dirs;
                io::Error::other(format!("not found in {folders:?}; see --cni-bin-dir"))
            })?;

            let is_pinned = |path: &PathBuf| {
                statfs(path).is_ok_and(|found| found.filesystem_type() == NSFS_MAGIC)
            };
            let arguments = format!(
                "IgnoreUnknown=1;K8S_POD_NAMESPACE={namespace};K8S_POD_NAME={name};\
                 K8S_POD_INFRA_CONTAINER_ID={uid};K8S_POD_UID={uid}"
            );
            let variables = [
                ("CNI_COMMAND", command.into()),
                ("CNI_CONTAINERID", uid.into()),
                ("CNI_NETNS", Some(self.netns()).filter(is_pinned).unwrap_or_default().into()),
                ("CNI_IFNAME", INTERFACE.into()),
                ("CNI_ARGS", arguments.into()),
                ("CNI_PATH", std::env::join_paths(&self.bin_dirs).map_err(io::Error::other)?),
            ];

            let request = self.network.request(plugin, &self.offers, previous).to_string();
            let output = programs::run_plugin(&program, &variables, request.as_bytes()).await?;
            if output.status.success() { Ok(output.stdout) } else { Err(complaint(&output)) }
        };

        let failed = kernel(format!("plugin type={kind:?} failed ({})", command.to_lowercase()));
        run.await.map_err(failed)
    }
}

/// A plugin reports an error as JSON on its standard output, unless it crashes.
fn complaint(output: &std::process::Output) -> io::Error {
    let error: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
    io::Error::other(match (error["msg"].as_str(), error["details"].as_str()) {
        (Some(message), Some(details)) => format!("{message}; {details}"),
        (Some(message), None) => message.to_owned(),
        (None, _) => {
            format!("{}: {}", output.status, String::from_utf8_lossy(&output.stderr).trim())
        }
    })
}

/// Mounts a namespace on a new file.
fn pin(netns: &OwnedFd, path: &Path) -> io::Result<()> {
    std::fs::create_dir_all(NAMESPACES)?;
    std::fs::File::create(path)?;
    let source = format!("/proc/self/fd/{}", netns.as_raw_fd());
    Ok(mount(Some(source.as_str()), path, None::<&str>, MsFlags::MS_BIND, None::<&str>)?)
}
