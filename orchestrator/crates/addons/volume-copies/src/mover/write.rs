//! Writes the plan's changes to a PersistentVolume, and reports them as Events.

use std::time::Duration;

use tokio::time::Instant;

use api::kinds::PERSISTENT_VOLUME;
use api::kinds::storage::{HELD, LOCAL_PATH_NODE};
use api::object::escape;
use api::volume_requests::{
    COPIED_BYTES, OLD_COPIES, Phase, REQUEST, STALLED, STATUS, Status, Volume, to_json,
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
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// How often the nodes are asked for room that a request lacks.
const ROOM_PERIOD: Duration = Duration::from_secs(5);
/// The reason of the Event about a request that waits for its bucket, a node or room.
pub(crate) const WAITING: &str = "VolumeRequestWaiting";

/// The wait before a request's next attempt.
pub(crate) struct Pause {
    pub(crate) end: Instant,
    /// The attempts that have ended early in this term.
    attempts: u32,
}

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
        if let Some(event) = event(before, after) {
            self.report(&after.name, event, api);
        }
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

        if after.open_request().is_none() {
            self.pauses.lock().remove(&after.name);
        } else if before.active_status().is_some() && after.active_status().is_none() {
            self.back_off(&after.name);
        }
    }

    /// Delays a volume's next attempt, each time for longer.
    pub(crate) fn back_off(&self, name: &str) {
        let mut pauses = self.pauses.lock();
        let attempts = pauses.get(name).map_or(0, |pause| pause.attempts).saturating_add(1);
        let end = Instant::now() + base::backoff::delay(PAUSE_FIRST, PAUSE_MAX, attempts);
        pauses.insert(name.to_owned(), Pause { end, attempts });
    }

    /// Delays a volume's next search for a node.
    pub(crate) fn await_room(&self, name: &str) {
        let end = Instant::now() + ROOM_PERIOD;
        self.pauses.lock().entry(name.to_owned()).or_insert(Pause { end, attempts: 0 }).end = end;
    }

    /// Reports an Event about a volume and its claim.
    pub(crate) fn report(&self, name: &str, (severity, reason, message): Event, api: &Api) {
        logging::info!(volume = name, reason, "{message}");
        let volume = self.view(name).map(|volume| ObjectRef::to(&*volume));
        let claim = self.claim_of(name).map(|claim| ObjectRef::to(&*claim));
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
    set(STALLED, None);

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

/// The severity, reason and message of an Event.
type Event = (Severity, &'static str, String);

/// The Event for a change, if it deserves one.
fn event(before: &Volume, after: &Volume) -> Option<Event> {
    if after.directory != before.directory {
        let message = format!("The volume has a new directory on node {}", after.node());
        return Some((Severity::Normal, "VolumeSwitched", message));
    }

    let Status { id, phase, message, node, transfers, damage, .. } = after.status.as_ref()?;
    let former = before.status.as_ref().filter(|status| status.id == *id);
    if damage.as_ref() != former.and_then(|status| status.damage.as_ref()) {
        return Some((Severity::Warning, "VolumeBackupDamaged", message.clone()));
    }

    let is_new = former.is_none_or(|status| status.message != *message);
    let former = former.map_or(Phase::Pending, |status| status.phase);
    let own = transfers.iter().find(|transfer| transfer.volume == after.name);
    Some(match (former, phase) {
        (Phase::Pending, Phase::Pending) if is_new => {
            // A request without transfers may only be waiting for its turn.
            let severity = if transfers.is_empty() { Severity::Normal } else { Severity::Warning };
            (severity, WAITING, message.clone())
        }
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
