//! Keeps an older copy of a node's disk from serving its volumes, on masters and on nodes.
//!
//! The cluster's side of [`join::disk`] is an annotation of the node's Lease. It is compared with the
//! disk before the kubelet learns of any pod. While the node has volumes, the generation advances at
//! each start, with each heartbeat's period and at each stop; a node without any writes nothing.

use std::ffi::OsStr;
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::json;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};
use uuid::Uuid;

use crate::components::stages::Stages;
use api::kinds::{EVENT, LEASE};
use api::lifecycle::Subresource;
use api::user::Actor;
use api::{Ips, Key, Object, Status};
use base::backoff::Backoff;
use controller_runtime::node_lease::HEARTBEAT;
use controller_runtime::{Backend, local_path};
use flags::config::Config;
use join::Duplicate;
use join::disk::{Disk, Generation, Step};

const ANNOTATION: &str = "orchestrator.local/disk-generation";
const COMPONENT: &str = "kubelet";
const RETRY_MIN: Duration = Duration::from_millis(100);
/// How long a last write may delay the end of the process.
const LAST_WRITE_TIMEOUT: Duration = Duration::from_secs(2);
const CANNOT_ADVANCE: &str = "cannot advance the disk's generation";

/// Tells from the Lease whether this process is the node. Only that one may advance the generation.
pub(crate) type IsHolder = Box<dyn Fn(&Object) -> bool + Send + Sync>;

#[derive(Clone)]
pub(crate) struct DiskGuard {
    disk: Disk,
    volumes_dir: PathBuf,
    lease: Key,
    node_ip: watch::Receiver<Ips>,
}

impl DiskGuard {
    pub(crate) fn new(config: &Config, node_ip: watch::Receiver<Ips>) -> Self {
        Self {
            disk: Disk::of(&config.data_dir),
            volumes_dir: config.data_dir.join(local_path::ROOT),
            lease: Key::namespaced(api::NODE_LEASE_NAMESPACE, &config.node_name),
            node_ip,
        }
    }

    fn address(&self) -> IpAddr {
        self.node_ip.borrow().primary()
    }

    /// Waits until the Lease can be read, and fails if it is that of a newer disk.
    pub(crate) async fn ensure_newest(&self, backend: &Backend) -> anyhow::Result<()> {
        let mut backoff = Backoff::new(RETRY_MIN, HEARTBEAT);
        let lease = loop {
            match backend.find(&LEASE, &self.lease).await {
                Ok(lease) => break lease,
                Err(error) => logging::warn!(%error, "cannot read the node's lease"),
            }
            backoff.wait().await;
        };

        match lease.map_or(Ok(None), |lease| self.newer_in(&lease))? {
            Some(newer) => Err(self.refuse(backend, &newer).await.into()),
            None => Ok(()),
        }
    }

    /// The generation in the Lease, if this disk is older.
    pub(crate) fn newer_in(&self, lease: &Object) -> Result<Option<Generation>, Status> {
        let Some(published) = published_in(lease) else { return Ok(None) };
        let is_older = self.disk.is_older_than(&published, self.has_volumes()).map_err(unusable)?;
        Ok(is_older.then_some(published))
    }

    /// Records the refusal on the disk, and as an Event of the Node.
    pub(crate) async fn refuse(&self, backend: &Backend, newer: &Generation) -> Duplicate {
        if let Err(error) = self.disk.record_refusal(newer) {
            logging::warn!(%error, "cannot record the newer disk's generation");
        }
        // The recorder's queue would end with this process.
        if let Ok(Err(error)) = timeout(LAST_WRITE_TIMEOUT, self.report(backend, newer)).await {
            logging::warn!(%error, "cannot report the older disk");
        }
        Duplicate::of_older_disk(&self.lease.name, newer.address)
    }

    async fn report(&self, backend: &Backend, newer: &Generation) -> Result<(), Status> {
        let name = &self.lease.name;
        let lease = backend.get(&LEASE, &self.lease).await?;
        let node_uid = lease.owner_references().next().map(|node| node.uid);
        let message = format!(
            "The machine at {} was refused: its disk is an older copy of the one that last served \
             this node's volumes, at {}",
            self.address(),
            newer.address
        );

        let now = api::time::seconds(jiff::Timestamp::now());
        let event = Object::from_value(json!({
            "apiVersion": "v1", "kind": "Event",
            "metadata": {"namespace": "default", "name": Uuid::new_v4().to_string()},
            "involvedObject": {"apiVersion": "v1", "kind": "Node", "name": name, "uid": node_uid},
            "source": {"component": COMPONENT, "host": name},
            "type": "Warning", "reason": "OlderDiskRefused", "message": message,
            "firstTimestamp": now, "lastTimestamp": now, "count": 1,
        }));
        let event = event.expect("an event is a JSON object");
        backend.create(&Actor::system(COMPONENT), &EVENT, event).await.map(drop)
    }

    /// Advances the generation until the components stop. Its stage is the first to stop, while the
    /// cluster is still in reach.
    pub(crate) fn start(self, stages: &Stages, backend: &Backend, is_holder: IsHolder) {
        // Before the first volume, so that a copy without it is of the same lineage.
        if !self.has_volumes()
            && let Err(error) = self.disk.initialize(&Uuid::new_v4().to_string(), self.address())
        {
            logging::warn!(%error, "cannot write the disk's generation");
        }

        let backend = backend.without_webhooks();
        let stop = stages.control.token();
        let work = async move {
            if let Some(newer) = stop.run_until_cancelled(self.keep(&backend, &is_holder)).await {
                return Err(self.refuse(&backend, &newer).await);
            }
            let _ = timeout(LAST_WRITE_TIMEOUT, self.advance(&backend, &is_holder)).await;
            Ok(())
        };
        stages.control.spawn("disk generation", Box::pin(work));
    }

    /// Returns when a newer disk has taken over. A full disk or a refused write stops no pod.
    async fn keep(&self, backend: &Backend, is_holder: &IsHolder) -> Generation {
        let mut backoff = Backoff::new(RETRY_MIN, HEARTBEAT);
        loop {
            match self.advance(backend, is_holder).await {
                Ok(Some(newer)) => return newer,
                Ok(None) => {
                    tasks::health::succeeded(CANNOT_ADVANCE);
                    backoff.reset();
                    sleep(HEARTBEAT).await;
                }
                Err(error) => {
                    // At a start the Lease may be missing, or not yet claimed.
                    if !matches!(error.code, 404 | 409) {
                        tasks::retrying!(CANNOT_ADVANCE, error, HEARTBEAT);
                    }
                    backoff.wait().await;
                }
            }
        }
    }

    /// Publishes a generation that no copy of the disk has, or returns that of a newer disk.
    async fn advance(
        &self,
        backend: &Backend,
        is_holder: &IsHolder,
    ) -> Result<Option<Generation>, Status> {
        if !self.has_volumes() {
            return Ok(None);
        }

        // The first round may only repeat a generation that the cluster has missed.
        for _ in 0..2 {
            let lease = backend.get(&LEASE, &self.lease).await?;
            let seen = published_in(&lease);
            let step = self.advance_on_disk(seen.clone()).await?;
            let next = match &step {
                Step::Superseded(newer) => return Ok(Some(newer.clone())),
                Step::Advanced(next) | Step::Repeated(next) => json!(next).to_string(),
            };

            let publish = |lease: &mut Object| {
                if published_in(lease) != seen || !is_holder(lease) {
                    return Err(Status::new(409, "Conflict", "another process claims the node"));
                }
                lease.set_annotation(ANNOTATION, &next);
                Ok(())
            };
            let actor = Actor::system(COMPONENT);
            backend.modify_seen(&actor, &LEASE, lease, Subresource::Main, publish).await?;
            if matches!(step, Step::Advanced(_)) {
                break;
            }
        }
        Ok(None)
    }

    async fn advance_on_disk(&self, published: Option<Generation>) -> Result<Step, Status> {
        let disk = self.disk.clone();
        let address = self.address();
        let write = move || disk.advance(published.as_ref(), &Uuid::new_v4().to_string(), address);
        spawn_blocking(write).await.map_err(Status::internal)?.map_err(unusable)
    }

    fn has_volumes(&self) -> bool {
        may_hold_volumes(&self.volumes_dir)
    }
}

/// True also if the folder cannot be listed, since a disk without volumes is not guarded.
fn may_hold_volumes(folder: &Path) -> bool {
    // Names with a leading dot are the kubelet's own.
    let is_volume =
        |name: &OsStr| !name.as_encoded_bytes().starts_with(b".") && name != "lost+found";
    match std::fs::read_dir(folder) {
        Ok(mut entries) => entries.any(|entry| entry.map_or(true, |it| is_volume(&it.file_name()))),
        Err(error) => error.kind() != io::ErrorKind::NotFound,
    }
}

fn published_in(lease: &Object) -> Option<Generation> {
    serde_json::from_str(lease.annotation(ANNOTATION)?).ok()
}

fn unusable(error: impl std::fmt::Display) -> Status {
    Status::internal(format!("the file with the disk's generation: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_folder_that_cannot_be_listed_is_guarded() {
        let dir = tempfile::tempdir().expect("a directory");
        let folder = dir.path().join("storage");
        assert!(!may_hold_volumes(&folder));
        std::fs::write(&folder, "").expect("is written");
        assert!(may_hold_volumes(&folder));
    }
}
