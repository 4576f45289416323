//! The bridge as the first plugin of a chain, which service meshes, Multus and `bandwidth` join.
//!
//! While the configuration has only our plugin, a pod is connected without a process or a record.
//!
//! Other runtimes of the machine would follow a configuration in the usual folder too. So unless the
//! node was told to use a folder, it installs the plugin only when a pod mounts that folder, as every
//! installer does.

use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use serde_json::json;
use tokio::time::sleep;

use super::config::{BANDWIDTH_ANNOTATIONS, NetworkList, type_of};
use super::{Attachments, CHAINED, CniOptions};
use crate::plugin::{self, Installation};
use crate::{Network, NetworkError, kernel, netns};
use object_model::{IpRanges, Ips, Object};

/// In the node's folder: the [`Installation`], for `down`.
pub const INSTALLATION_FILE: &str = "cni-plugin.json";
const BANDWIDTH: &str = "bandwidth";
const NETWORKS_ANNOTATION: &str = "k8s.v1.cni.cncf.io/networks";
/// How often the installation is looked after, and a failed DEL is repeated.
const RECHECK: Duration = Duration::from_secs(30);

/// Where other plugins can join the built-in network.
#[derive(Debug, Clone)]
pub struct ChainOptions {
    /// Our plugin is installed in the first folder of programs.
    pub folders: CniOptions,
    /// Whether the node was told to use the configuration folder, and so waits for no installer.
    pub is_conf_dir_given: bool,
    /// This program's file.
    pub program: PathBuf,
    /// The folder with a directory for each pod, named by the pod's uid.
    pub pods_dir: PathBuf,
    /// Whether `/run/netns` has the namespace of every pod even before the plugin is installed.
    pub pins_all_pods: bool,
}

/// The chain of one node.
#[derive(Debug)]
pub(crate) struct Chain {
    options: ChainOptions,
    installation: Installation,
    /// Whether the node uses the installation's folders.
    is_installed: AtomicBool,
    /// The node's folder. It is locked while the installation is written.
    folder: Mutex<PathBuf>,
    pub(crate) attachments: Attachments,
}

// As the released `Network` is. The locks of `parking_lot` lack this.
impl std::panic::RefUnwindSafe for Chain {}

impl Chain {
    /// A machine on which the plugin cannot be installed still runs pods.
    pub(crate) fn open(mut options: ChainOptions, pod_cidr: IpRanges, folder: &Path) -> Self {
        keep_chained_folders(&mut options, folder);
        let CniOptions { conf_dir, bin_dirs } = options.folders.clone();
        let bin_dir = bin_dirs.first().cloned().unwrap_or_default();
        let chain = Self {
            installation: Installation { conf_dir, bin_dir, pods_dir: options.pods_dir.clone() },
            is_installed: AtomicBool::new(false),
            folder: Mutex::new(folder.to_owned()),
            attachments: Attachments { folder: folder.join(CHAINED), pod_cidr, bin_dirs },
            options,
        };

        if let Err(error) = chain.resume(folder) {
            logging::warn!(%error, "other CNI plugins may be unable to join the pod network");
        }
        chain
    }

    /// Installs the plugin at the start, if an earlier start has or a flag asks for it.
    fn resume(&self, folder: &Path) -> Result<(), NetworkError> {
        let recorded = recorded_installation(folder)?;
        let is_same_folder = |it: &Installation| it.conf_dir == self.installation.conf_dir;
        if recorded.as_ref().is_some_and(is_same_folder) {
            return self.install();
        }

        uninstall(folder)?;
        if self.options.is_conf_dir_given { self.install() } else { Ok(()) }
    }

    /// Whether the pod mounts the configuration folder, and the plugin is not installed there yet.
    pub(crate) fn is_awaited_by(&self, pod: &Object) -> bool {
        let conf_dir = &self.installation.conf_dir;
        let is_folder = |path: &Path| path == conf_dir || Some(path) == conf_dir.parent();
        let volumes = pod.items("/spec/volumes").iter();
        let mut paths = volumes.filter_map(|volume| volume["hostPath"]["path"].as_str());
        paths.any(|path| is_folder(Path::new(path)))
            && self.installed().is_none_or(|it| it.active_file().is_none())
    }

    /// Records the installation for `down`, and makes it.
    pub(crate) fn install(&self) -> Result<(), NetworkError> {
        let folder = self.folder.lock();
        self.is_installed.store(true, Ordering::Relaxed);
        if recorded_installation(&folder)?.as_ref() != Some(&self.installation) {
            let record = folder.join(INSTALLATION_FILE);
            let text = json!(self.installation).to_string();
            base::file::write_atomic(&record, text.as_bytes(), 0o644)
                .map_err(kernel(record.display().to_string()))?;
        }

        // An installer's pod mounts this folder too, before any namespace is in it.
        let shared = netns::share_folder().map_err(kernel("sharing /run/netns"));
        self.installation.ensure(&self.options.program).and(shared)
    }

    fn installed(&self) -> Option<&Installation> {
        self.is_installed.load(Ordering::Relaxed).then_some(&self.installation)
    }

    /// Restores the installation, reports foreign plugins, and repeats the DELs that have failed.
    pub(crate) async fn maintain(&self) -> ! {
        loop {
            self.attachments.retry_released().await;
            sleep(RECHECK).await;

            let Some(installation) = self.installed() else { continue };
            if let Err(error) = self.install() {
                logging::debug!(%error, "the CNI plugin is still not installed");
            }
            if let Some(file) = installation.newer_foreign_files().first() {
                let text = format!(
                    "{} is not used, since pods are on the built-in network. To use that plugin \
                     instead, start a master with --disable network",
                    file.display()
                );
                tasks::health::warning("found another network plugin", &text, RECHECK);
            }
        }
    }

    /// Connects a pod's new network namespace to the bridge, and calls the further plugins.
    pub(crate) async fn connect(
        &self,
        network: &Network,
        pod: &Object,
        netns: OwnedFd,
    ) -> Result<Ips, NetworkError> {
        let uid = pod.uid();
        let list = self.list_for(pod)?;
        if list.is_only_ours() {
            self.attachments.delete_last(uid).await?;
            if (self.options.pins_all_pods || self.installed().is_some())
                && let Err(error) = netns::pin(uid, &netns)
            {
                logging::warn!(%error, "the pod's network namespace is not in /run/netns");
            }
            return network.attach(uid, netns).await;
        }

        let assigned = plugin::prepare(network, uid, &self.options.pods_dir.join(uid))?;
        let given = self.attachments.add(pod, list, netns).await?;
        if given != assigned {
            let why = format!(
                "they gave the pod the address {given}, not {assigned}; to replace the built-in \
                 network, start a master with --disable network"
            );
            return Err(kernel("the chained CNI plugins")(io::Error::other(why)));
        }
        Ok(assigned)
    }

    /// The plugins for a pod. If it has a bandwidth limit, `bandwidth` needs only to be installed.
    fn list_for(&self, pod: &Object) -> Result<NetworkList, NetworkError> {
        let mut list = match self.installed().map(Installation::active).transpose()? {
            Some(Some(list)) => list,
            _ => NetworkList::own(&self.options.pods_dir),
        };

        let folders = &self.options.folders.bin_dirs;
        let is_installed = || folders.iter().any(|it| it.join(BANDWIDTH).is_file());
        if limit_of(pod).is_some() && !list.has_capability(BANDWIDTH) && is_installed() {
            let plugin = json!({"type": BANDWIDTH, "capabilities": {BANDWIDTH: true}});
            list.plugins.extend(plugin.as_object().cloned());
        }
        Ok(list)
    }
}

/// A forgotten flag must not take new pods out of their service mesh, so the folders of a chain stay.
fn keep_chained_folders(options: &mut ChainOptions, folder: &Path) {
    let Ok(Some(recorded)) = recorded_installation(folder) else { return };
    if options.is_conf_dir_given
        || recorded.conf_dir == options.folders.conf_dir
        || !is_chained(&recorded)
    {
        return;
    }

    let conf_dir = recorded.conf_dir.display();
    logging::warn!("{conf_dir} has chained CNI plugins, so it stays in use without --cni-conf-dir");
    options.folders.conf_dir = recorded.conf_dir;
    options.folders.bin_dirs.insert(0, recorded.bin_dir);
}

/// Whether other plugins have joined. A file with a mistake counts, too.
fn is_chained(installation: &Installation) -> bool {
    match installation.active() {
        Ok(list) => {
            list.is_some_and(|list| !list.is_only_ours()) || installation.has_derived_files()
        }
        Err(_) => true,
    }
}

/// The first of the pod's annotations that limits its bandwidth.
fn limit_of(pod: &Object) -> Option<&'static str> {
    let mut names = BANDWIDTH_ANNOTATIONS.into_iter().map(|(_, name)| name);
    names.find(|name| pod.annotation(name).is_some())
}

/// A sentence for each annotation of the pod that none of its plugins acts on. `plugins` is called
/// only for a pod with such annotations.
pub(crate) fn ignored_annotations(
    pod: &Object,
    plugins: impl Fn() -> Option<NetworkList>,
) -> Vec<String> {
    let mut sentences = Vec::new();
    if let Some(name) = limit_of(pod)
        && !plugins().is_some_and(|list| list.has_capability(BANDWIDTH))
    {
        sentences.push(format!(
            "The annotation {name} has no effect, since the node lacks the CNI plugin `bandwidth`. \
             Install it in /opt/cni/bin, or name its folder with --cni-bin-dir"
        ));
    }

    let has_multus =
        |list: NetworkList| list.plugins.iter().any(|plugin| type_of(plugin).contains("multus"));
    if pod.annotation(NETWORKS_ANNOTATION).is_some_and(|networks| !networks.is_empty())
        && !plugins().is_some_and(has_multus)
    {
        sentences.push(format!(
            "The annotation {NETWORKS_ANNOTATION} has no effect, since Multus is not in the node's \
             CNI configuration"
        ));
    }
    sentences
}

fn recorded_installation(folder: &Path) -> Result<Option<Installation>, NetworkError> {
    let record = folder.join(INSTALLATION_FILE);
    let installation = match std::fs::read(&record) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        text => text.and_then(|text| Ok(serde_json::from_slice(&text)?)),
    };
    installation.map(Some).map_err(kernel(record.display().to_string()))
}

/// Takes the plugin of the node whose state is in `folder` out of the machine's CNI folders.
pub fn uninstall(folder: &Path) -> Result<(), NetworkError> {
    let Some(installation) = recorded_installation(folder)? else { return Ok(()) };
    installation.remove()?;

    let record = folder.join(INSTALLATION_FILE);
    std::fs::remove_file(&record).map_err(kernel(record.display().to_string()))
}

/// As [`uninstall`], unless other plugins have joined. Their installers are pods, so at the next
/// start other pods could be connected before the chain is back.
pub fn uninstall_if_unchained(folder: &Path) -> Result<(), NetworkError> {
    if recorded_installation(folder)?.as_ref().is_some_and(is_chained) {
        Ok(())
    } else {
        uninstall(folder)
    }
}
