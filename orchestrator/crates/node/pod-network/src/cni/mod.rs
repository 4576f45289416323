//! CNI plugins: in place of the bridge, or in a `chain` behind it.
//!
//! A file of the configuration folder names the plugins (`config`). A pod's `attachment` is recorded
//! in `UID.json`. One whose pod has gone while DEL fails is renamed to `UID.released`, and tried
//! again until the plugin has freed its address.

mod attachment;
pub(crate) mod chain;
mod config;

use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use self::attachment::Attachment;
pub(crate) use self::config::{INTERFACE, NetworkList};
use crate::{NetworkError, kernel, link};
use object_model::{IpRanges, Ips, Object};

pub(crate) const CONFIG_EXTENSIONS: [&str; 3] = ["conflist", "conf", "json"];
/// The folder of the records where plugins replace the bridge. Only such a node has it.
const REPLACING: &str = "cni";
/// The folder of the records where plugins follow the bridge.
const CHAINED: &str = "cni-chain";
const ATTACHED: &str = "json";
const RELEASED: &str = "released";
/// How often the configuration is read: without one, and with one.
const POLL: [Duration; 2] = [Duration::from_millis(500), Duration::from_secs(5)];
const RELEASE_RETRY: Duration = Duration::from_secs(30);
/// The words of the kubelet and containerd, which people search for.
const NOT_READY: &str = "container runtime network not ready: NetworkReady=false \
    reason:NetworkPluginNotReady message:Network plugin returns error: cni plugin not initialized";

/// Where the plugins and their configuration are.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct CniOptions {
    pub conf_dir: PathBuf,
    pub bin_dirs: Vec<PathBuf>,
}

impl Default for CniOptions {
    fn default() -> Self {
        Self { conf_dir: "/etc/cni/net.d".into(), bin_dirs: vec!["/opt/cni/bin".into()] }
    }
}

/// The plugins that replace the bridge of one node.
#[derive(Debug)]
pub(crate) struct Cni {
    conf_dir: PathBuf,
    pub(crate) attachments: Attachments,
}

impl Cni {
    pub(crate) fn open(
        options: CniOptions,
        pod_cidr: IpRanges,
        folder: &Path,
    ) -> Result<Self, NetworkError> {
        let CniOptions { conf_dir, bin_dirs } = options;
        let attachments = Attachments { folder: folder.join(REPLACING), pod_cidr, bin_dirs };
        attachments.create_folder()?;
        Ok(Self { conf_dir, attachments })
    }

    /// The configuration as it is now, or why there is none.
    fn network(&self) -> Result<NetworkList, String> {
        let folder = &self.conf_dir;
        let first = files(folder, &CONFIG_EXTENSIONS).into_iter().min();
        let first =
            first.ok_or_else(|| format!("no network config found in {}", folder.display()))?;
        let text = std::fs::read(&first).map_err(|error| error.to_string());
        let list = text.and_then(|text| NetworkList::parse(&text));
        list.map_err(|why| format!("{}: {why}", first.display()))
    }

    /// Why no pod can be connected now.
    pub(crate) fn problem(&self) -> Option<String> {
        self.network().err().map(|why| format!("{NOT_READY}: {why}"))
    }

    /// Keeps `problem` current, and repeats the DELs that have failed. Never returns.
    pub(crate) async fn maintain(&self, problem: &watch::Sender<Option<String>>) -> ! {
        let mut retry = Instant::now();
        loop {
            let now = self.problem();
            let pause = POLL[usize::from(now.is_none())];
            problem.send_if_modified(|known| std::mem::replace(known, now) != *known);
            if Instant::now() >= retry {
                self.attachments.retry_released().await;
                retry = Instant::now() + RELEASE_RETRY;
            }
            sleep(pause).await;
        }
    }

    /// Connects a pod's new network namespace, and returns its addresses.
    pub(crate) async fn add(&self, pod: &Object, netns: OwnedFd) -> Result<Ips, NetworkError> {
        self.attachments.add(pod, self.network().map_err(refused)?, netns).await
    }
}

fn refused(why: String) -> NetworkError {
    kernel("CNI")(io::Error::other(why))
}

/// The records of the pods that plugins have connected.
#[derive(Debug)]
pub(crate) struct Attachments {
    folder: PathBuf,
    pod_cidr: IpRanges,
    bin_dirs: Vec<PathBuf>,
}

impl Attachments {
    fn create_folder(&self) -> Result<(), NetworkError> {
        base::file::create_dir_synced(&self.folder, 0o755)
            .map_err(kernel(self.folder.display().to_string()))
    }

    /// Calls ADD of the `network` for a pod's new network namespace, and returns its addresses.
    async fn add(
        &self,
        pod: &Object,
        network: NetworkList,
        netns: OwnedFd,
    ) -> Result<Ips, NetworkError> {
        let key = pod.key();
        let record = record(&self.folder, pod.uid());
        let mut attachment = Attachment {
            uid: pod.uid().to_owned(),
            namespace: key.namespace.unwrap_or_default(),
            name: key.name,
            network,
            offers: config::offers(pod, self.pod_cidr).map_err(refused)?,
            bin_dirs: self.bin_dirs.clone(),
            pod_cidr: Some(self.pod_cidr),
            is_chained: self.folder.ends_with(CHAINED),
            result: None,
        };

        self.create_folder()?;
        self.delete_last(pod.uid()).await?;

        link::start_loopback(netns.try_clone().map_err(kernel("the pod's network"))?).await?;
        attachment.write(&record).await?;
        let added = attachment.add(&netns).await;
        if added.is_ok() {
            attachment.write(&record).await?;
        } else {
            // DEL tends to fail as ADD did; the record would then hold up a mended configuration.
            let _ = attachment.delete().await;
            let _ = std::fs::remove_file(&record);
        }
        added
    }

    /// Detaches the pod's last sandbox. A static pod keeps its uid, even after it has gone.
    async fn delete_last(&self, uid: &str) -> Result<(), NetworkError> {
        let record = record(&self.folder, uid);
        delete(&record).await?;
        delete(&record.with_extension(RELEASED)).await
    }

    /// Repeats the DELs that have failed.
    async fn retry_released(&self) {
        for record in files(&self.folder, &[RELEASED]) {
            if let Err(error) = delete(&record).await {
                logging::debug!(%error, "a pod's network is still left");
            }
        }
    }

    /// The plugins that were called for a pod.
    pub(crate) fn plugins_of(&self, uid: &str) -> Option<NetworkList> {
        Some(Attachment::read(&record(&self.folder, uid)).ok()??.network)
    }

    /// Whether ADD was begun for a pod, and not all of its plugins have answered.
    pub(crate) fn is_unfinished(&self, uid: &str) -> bool {
        let attachment = Attachment::read(&record(&self.folder, uid));
        matches!(attachment, Ok(Some(Attachment { result: None, .. })))
    }

    /// Asks the plugins whether a pod is still connected as they left it.
    pub(crate) async fn check(&self, uid: &str) -> Result<(), NetworkError> {
        match Attachment::read(&record(&self.folder, uid))? {
            Some(attachment) => attachment.check().await,
            None => Ok(()),
        }
    }

    /// Disconnects a pod. Not an error if it was not connected.
    pub(crate) async fn release(&self, uid: &str) -> Result<(), NetworkError> {
        let record = record(&self.folder, uid);
        let deleted = delete(&record).await;
        if deleted.is_err() {
            // If this fails too, `down` still finds the record.
            let _ = std::fs::rename(&record, record.with_extension(RELEASED));
        }
        deleted
    }
}

/// The addresses that plugins have given to a pod of the node whose state is in `folder`.
pub fn plugin_address(folder: &Path, uid: &str) -> Option<Ips> {
    Attachment::read(&record(&folder.join(REPLACING), uid)).ok()??.address()
}

/// Whether plugins have replaced the bridge of the node whose state is in `folder`.
pub fn has_plugins(folder: &Path) -> bool {
    folder.join(REPLACING).exists()
}

/// Whether plugins that replace the bridge have connected a pod of this node.
pub(crate) fn has_pods(folder: &Path) -> bool {
    !files(&folder.join(REPLACING), &[ATTACHED]).is_empty()
}

/// Removes the records of the plugins that have replaced the bridge.
pub(crate) fn forget_plugins(folder: &Path) -> Result<(), NetworkError> {
    let records = folder.join(REPLACING);
    std::fs::remove_dir_all(&records).map_err(kernel(records.display().to_string()))
}

/// Calls DEL for all pods; returns the failures.
pub(crate) async fn release_all(folder: &Path) -> Vec<NetworkError> {
    let mut failures = Vec::new();
    let records = [REPLACING, CHAINED].map(|name| files(&folder.join(name), &[ATTACHED, RELEASED]));
    for record in records.concat() {
        failures.extend(delete(&record).await.err());
    }
    failures
}

/// Calls DEL for a record, if there is one, and removes it.
async fn delete(record: &Path) -> Result<(), NetworkError> {
    if let Some(attachment) = Attachment::read(record)? {
        attachment.delete().await?;
    }
    match std::fs::remove_file(record) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed.map_err(kernel(record.display().to_string())),
    }
}

fn record(folder: &Path, uid: &str) -> PathBuf {
    folder.join(format!("{uid}.{ATTACHED}"))
}

pub(crate) fn files(folder: &Path, extensions: &[&str]) -> Vec<PathBuf> {
    let paths = std::fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path());
    let fits =
        |path: &PathBuf| extensions.iter().any(|wanted| path.extension() == Some(wanted.as_ref()));
    paths.filter(|path| fits(path) && path.is_file()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_record_that_cannot_be_read_is_kept_for_del() {
        let dir = tempfile::tempdir().expect("a directory");
        let record = dir.path().join("record");
        // A link to itself cannot be read even by root.
        std::os::unix::fs::symlink(&record, &record).expect("is linked");
        assert!(delete(&record).await.is_err());
        assert!(record.is_symlink());
    }
}
