//! The pod network by CNI plugins, in place of the bridge.
//!
//! The first file of the configuration folder names a chain of plugins (`config`). A pod's
//! `attachment` is recorded in `cni/UID.json`. One whose pod has gone while DEL fails is renamed to
//! `UID.released`, and tried again until the plugin has freed its address.

mod attachment;
mod config;

use std::convert::Infallible;
use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use self::attachment::Attachment;
use self::config::NetworkList;
use crate::{NetworkError, kernel, link};
use object_model::{IpRanges, Ips, Object};

const FOLDER: &str = "cni";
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

/// The plugins of one node.
#[derive(Debug)]
pub(crate) struct Cni {
    options: CniOptions,
    pod_cidr: IpRanges,
    /// The node's folder, which holds that of the records.
    folder: PathBuf,
}

impl Cni {
    pub(crate) fn open(
        options: CniOptions,
        pod_cidr: IpRanges,
        folder: &Path,
    ) -> Result<Self, NetworkError> {
        let records = folder.join(FOLDER);
        base::file::create_dir_synced(&records, 0o755)
            .map_err(kernel(records.display().to_string()))?;
        Ok(Self { options, pod_cidr, folder: folder.to_owned() })
    }

    /// The configuration as it is now, or why there is none.
    fn network(&self) -> Result<NetworkList, String> {
        let folder = &self.options.conf_dir;
        let first = files(folder, &["conflist", "conf", "json"]).into_iter().min();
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
    pub(crate) async fn maintain(&self, problem: &watch::Sender<Option<String>>) -> Infallible {
        let mut retry = Instant::now();
        loop {
            let now = self.problem();
            let pause = POLL[usize::from(now.is_none())];
            problem.send_if_modified(|known| std::mem::replace(known, now) != *known);
            if Instant::now() >= retry {
                for record in files(&self.folder.join(FOLDER), &[RELEASED]) {
                    if let Err(error) = delete(&record).await {
                        logging::debug!(%error, "a pod's network is still left");
                    }
                }
                retry = Instant::now() + RELEASE_RETRY;
            }
            sleep(pause).await;
        }
    }

    /// Connects a pod's new network namespace, and returns its addresses.
    pub(crate) async fn add(&self, pod: &Object, netns: OwnedFd) -> Result<Ips, NetworkError> {
        let refused = |why: String| kernel("CNI")(io::Error::other(why));
        let key = pod.key();
        let record = record(&self.folder, pod.uid());
        let mut attachment = Attachment {
            uid: pod.uid().to_owned(),
            namespace: key.namespace.unwrap_or_default(),
            name: key.name,
            network: self.network().map_err(refused)?,
            offers: config::offers(pod, self.pod_cidr).map_err(refused)?,
            bin_dirs: self.options.bin_dirs.clone(),
            pod_cidr: Some(self.pod_cidr),
            result: None,
        };

        // Detach the pod's last sandbox. A static pod keeps its uid, even after it has gone.
        delete(&record).await?;
        delete(&record.with_extension(RELEASED)).await?;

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

    /// Asks the plugins whether a pod is still connected as they left it.
    pub(crate) async fn check(&self, uid: &str) -> Result<(), NetworkError> {
        match Attachment::read(&record(&self.folder, uid)) {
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
    Attachment::read(&record(folder, uid))?.address()
}

/// Whether plugins have connected a pod of this node.
pub(crate) fn has_pods(folder: &Path) -> bool {
    !files(&folder.join(FOLDER), &[ATTACHED]).is_empty()
}

/// Disconnects all pods; returns the failures.
pub(crate) async fn release_all(folder: &Path) -> Vec<NetworkError> {
    let mut failures = Vec::new();
    for record in files(&folder.join(FOLDER), &[ATTACHED, RELEASED]) {
        failures.extend(delete(&record).await.err());
    }
    failures
}

/// Calls DEL for a record, if there is one, and removes it.
async fn delete(record: &Path) -> Result<(), NetworkError> {
    if let Some(attachment) = Attachment::read(record) {
        attachment.delete().await?;
    }
    match std::fs::remove_file(record) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed.map_err(kernel(record.display().to_string())),
    }
}

fn record(folder: &Path, uid: &str) -> PathBuf {
    folder.join(FOLDER).join(format!("{uid}.{ATTACHED}"))
}

fn files(folder: &Path, extensions: &[&str]) -> Vec<PathBuf> {
    let paths = std::fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path());
    let fits =
        |path: &PathBuf| extensions.iter().any(|wanted| path.extension() == Some(wanted.as_ref()));
    paths.filter(|path| fits(path) && path.is_file()).collect()
}
