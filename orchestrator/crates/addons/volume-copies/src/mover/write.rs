//! Writes the plan's changes to a PersistentVolume, and reports them as Events.

use std::time::Duration;

use tokio::time::Instant;

use api::kinds::PERSISTENT_VOLUME;
use api::kinds::storage::{HELD, LOCAL_PATH_NODE};
use api::object::escape;
use api::volume_requests::{
    COPIED_BYTES, OLD_COPIES, Phase, REQUEST, STATUS, Status, Volume, to_json,
};
use api::{Key, Object};
use controller_runtime::view::ObjectRef;
use controller_runtime::{Error, Severity, local_path};
use master_runtime::Api;
use registry::Subresource;

use crate::mover::Mover;
use crate::mover::facts::parse;

/// Keeps a deleted volume until its nodes have the orders for its other directories.
const FINALIZER: &str = "orchestrator.local/volume-mover";
const PAUSE_FIRST: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(60);

impl Mover {
    /// Changes a volume from `before` to `after`, and waits until the cache shows it. Fails with a
    /// conflict if the stored volume differs from `before`.
    pub(crate) async fn write(
        &self,
        before: &Volume,
        after: &Volume,
        api: &Api,
    ) -> Result<(), Error> {
        let is_sized = before.directory.is_none() && self.enforced_size(&before.name).is_some();
        let change = |stored: &mut Object| {
            if Volume::of(stored).as_ref() != Some(before) {
                return Err(api::Status::modified(&PERSISTENT_VOLUME, &before.name));
            }
            apply(stored, before, after);
            if is_sized {
                stored.set_annotation(local_path::SIZED_ANNOTATION, "true");
            }
            Ok(())
        };
        let key = Key::cluster(&before.name);
        let written = api.modify(&PERSISTENT_VOLUME, &key, Subresource::Main, change).await?;

        self.remember(before, after);
        self.report(before, after, api);
        self.volumes.wait_for(written.resource_version().unwrap_or(0)).await;
        Ok(())
    }

    /// The size that a new directory of the volume enforces.
    pub(crate) fn enforced_size(&self, name: &str) -> Option<u64> {
        let volume = self.view(name)?;
        if local_path::place(&volume).is_some() {
            return local_path::enforced_size(&volume);
        }
        let class = self.classes.get(&Key::cluster(volume.class()))?;
        local_path::enforced_size_for(&*self.claim_of(name)?, &class)
    }

    /// Forgets an attempt that has ended, and sets the backoff after one that has failed.
    fn remember(&self, before: &Volume, after: &Volume) {
        if after.active_status().is_none() {
            self.attempts.lock().remove(&after.name);
        }

        let failures = |volume: &Volume| volume.answer().map_or(0, |status| status.failures);
        if after.open_request().is_none() {
            self.pauses.lock().remove(&after.name);
        } else if failures(after) > failures(before) {
            let pause = base::backoff::delay(PAUSE_FIRST, PAUSE_MAX, failures(after));
            self.pauses.lock().insert(after.name.clone(), Instant::now() + pause);
        }
    }

    fn report(&self, before: &Volume, after: &Volume, api: &Api) {
        let Some((severity, reason, message)) = event(before, after) else { return };
        logging::info!(volume = after.name, reason, "{message}");
        let volume = self.view(&after.name).map(|volume| ObjectRef::to(&*volume));
        let claim = self.claim_of(&after.name).map(|claim| ObjectRef::to(&*claim));
        for about in volume.into_iter().chain(claim) {
            api.report(&about, severity, reason, message.clone());
        }
    }

    pub(crate) fn report_malformed(&self, key: &Key, api: &Api) {
        if let Some(view) = self.volumes.get(key)
            && view.meta.annotation(REQUEST).is_some()
            && parse(&view).is_some_and(|volume| volume.request.is_none())
        {
            let message =
                format!("The annotation {REQUEST} is not a request that this release knows");
            api.report(&ObjectRef::to(&*view), Severity::Warning, "InvalidVolumeRequest", message);
        }
    }
}

/// Writes `after` into the annotations, spec and finalizers of the stored PersistentVolume.
fn apply(stored: &mut Object, before: &Volume, after: &Volume) {
    let mut set = |key: &str, text: Option<String>| match text {
        Some(text) => stored.set_annotation(key, &text),
        None => drop(stored.remove(&format!("/metadata/annotations/{}", escape(key)))),
    };
    if after.request != before.request {
        set(REQUEST, after.request.as_ref().map(to_json));
    }
    set(STATUS, after.status.as_ref().map(to_json));
    set(HELD, after.hold.clone());
    set(OLD_COPIES, (!after.old_copies.is_empty()).then(|| to_json(&after.old_copies)));
    set(COPIED_BYTES, None);

    if let Some(directory) = &after.directory
        && after.directory != before.directory
    {
        stored.set_annotation(LOCAL_PATH_NODE, &directory.node);
        stored.set("/spec/local/path", directory.path.as_str());
        stored.set("/spec/nodeAffinity", local_path::node_affinity(&directory.node));
        if !stored.is_deleting() {
            stored.add_finalizer(local_path::FINALIZER);
        }
    }

    if after.old_copies.is_empty() && after.active_status().is_none() {
        stored.remove_finalizer(FINALIZER);
    } else if !stored.is_deleting() {
        stored.add_finalizer(FINALIZER);
    }
}

/// The severity, reason and message of the Event for a change, if it deserves one.
fn event(before: &Volume, after: &Volume) -> Option<(Severity, &'static str, String)> {
    if after.directory != before.directory {
        let message = format!("The volume has a new directory on node {}", after.node());
        return Some((Severity::Normal, "VolumeSwitched", message));
    }

    let Status { id, phase, message, node, transfers, .. } = after.status.as_ref()?;
    let former = before.status.as_ref().filter(|status| status.id == *id);
    let former = former.map_or(Phase::Pending, |status| status.phase);
    let own = transfers.iter().find(|transfer| transfer.volume == after.name);
    Some(match (former, phase) {
        _ if former == *phase => return None,
        (Phase::Pending, Phase::Copying) => {
            let source = match own.and_then(|transfer| transfer.backup.as_ref()) {
                Some(backup) => format!("the backup of {}", backup.time),
                None if after.is_recovering() => "an empty directory".to_owned(),
                None => format!("the files of node {}", after.node()),
            };
            (Severity::Normal, "VolumeCopying", format!("Copying {source} to node {node}"))
        }
        (_, Phase::Blocked) => (Severity::Warning, "VolumeRequestBlocked", message.clone()),
        (_, Phase::Pending) => (Severity::Warning, "VolumeCopyInterrupted", message.clone()),
        (_, Phase::Failed) => (Severity::Warning, "VolumeRequestFailed", message.clone()),
        (_, Phase::Cancelled) => {
            (Severity::Normal, "VolumeRequestCancelled", "The volume stays as it was".to_owned())
        }
        _ => return None,
    })
}
