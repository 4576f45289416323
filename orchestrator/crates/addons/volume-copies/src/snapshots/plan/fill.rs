//! The directory of a new snapshot, or of a claim with a data source.
//!
//! ```text
//! record it in its Node ─▶ copy ─▶ name it in the content, or in a new volume ─▶ remove the record
//! ```
//!
//! A recorded directory that is neither wanted nor named goes into the node's trash.

use std::path::PathBuf;
use std::sync::Arc;

use jiff::Timestamp;
use serde_json::json;

use api::Key;
use api::kinds::PERSISTENT_VOLUME;
use controller_runtime::local_path::{self, trash};
use controller_runtime::view::{Index, Node, ObjectRef, PersistentVolumeClaim, StorageClass};

use super::action::report;
use super::{Action, Cluster, Edit, Job, Source};
use crate::snapshots::directory::{Directory, Owner};
use crate::snapshots::objects::{CLAIM_AS_SOURCE, Content};

/// A copy that has ended.
#[derive(Debug)]
pub(crate) struct Outcome {
    pub(crate) job: Job,
    /// The time at which the copied state existed, or why there is no copy.
    pub(crate) result: Result<Timestamp, String>,
}

/// An object that waits for a directory.
enum Request {
    Snapshot(Arc<Content>),
    Claim(Arc<PersistentVolumeClaim>, Arc<StorageClass>, Source),
}

/// How a request can be served.
struct Wanted {
    job: Job,
    /// The node and the path of the job's target.
    node: Arc<Node>,
    path: PathBuf,
    /// The step that must first protect the job's source.
    protect: Option<Action>,
    /// The capacity that a claim needs for the files.
    restore_size: i64,
}

/// Why a request cannot be served.
struct Obstacle {
    why: String,
    /// Whether to poll, because no change of the request's objects shows when the obstacle is gone.
    needs_recheck: bool,
}

impl From<String> for Obstacle {
    fn from(why: String) -> Self {
        Self { why, needs_recheck: false }
    }
}

/// The next steps for the directory of `owner`. `copied` is the copy that has just ended, if any.
pub(super) fn plan(
    cluster: &Cluster,
    owner: &Owner,
    copied: Option<&Outcome>,
    now: Timestamp,
) -> Vec<Action> {
    let request = Request::of(cluster, owner);
    let wanted = request.as_ref().map_or(Ok(None), |request| request.check(cluster));
    let target = wanted.as_ref().ok().and_then(Option::as_ref).map(|it| &it.job.target);

    // First clear any record of a directory other than the target: it is complete, or abandoned.
    let unfinished = cluster.unfinished(owner);
    if let Some((node, directory)) = unfinished.iter().find(|(_, it)| Some(it) != target) {
        let mut edits = vec![Edit::Unfinished(owner.clone(), None)];
        if !is_named(cluster, owner, directory) {
            edits.extend(directory.path(node).map(Edit::Retire));
        }
        return vec![Action::Update(ObjectRef::to(&**node), edits)];
    }

    let (request, mut wanted) = match (request, wanted) {
        (Some(request), Ok(Some(wanted))) => (request, wanted),
        (Some(request), Err(obstacle)) => return request.fail(obstacle, now),
        _ => return Vec::new(),
    };
    if let Some(protect) = wanted.protect.take() {
        return vec![protect];
    }
    if trash::is_retiring(&wanted.node.meta, &wanted.path) {
        return vec![Action::Recheck];
    }

    if unfinished.is_empty() {
        let record = Edit::Unfinished(owner.clone(), Some(wanted.job.target.name.clone()));
        let record = Action::update(&*wanted.node, record);
        return [record].into_iter().chain(request.begin()).collect();
    }

    // A source that has moved or gone meanwhile may have lost files while it was read.
    match copied.filter(|copied| copied.job == wanted.job).map(|copied| &copied.result) {
        None => vec![Action::Copy(wanted.job)],
        Some(Ok(time)) => request.finish(owner, &wanted, *time),
        Some(Err(why)) => request.fail(Obstacle { why: why.clone(), needs_recheck: true }, now),
    }
}

/// Whether the owner's content or volume names a directory, which is then complete.
fn is_named(cluster: &Cluster, owner: &Owner, directory: &Directory) -> bool {
    match owner {
        Owner::Snapshot(_) => !cluster.contents_by_handle.get(&directory.handle()).is_empty(),
        Owner::Claim(_) => {
            let volume = cluster.caches.volumes.get(&Key::cluster(owner.id()));
            let place = volume.as_deref().and_then(local_path::place);
            place.and_then(|(node, path)| Directory::at(node, path)).as_ref() == Some(directory)
        }
    }
}

impl Request {
    /// The request of `owner`, if that still waits for its directory.
    fn of(cluster: &Cluster, owner: &Owner) -> Option<Self> {
        let caches = &cluster.caches;
        match owner {
            Owner::Snapshot(uid) => {
                let content = caches.contents.get(&Content::key_for(uid))?;
                let waits = content.is_ours() && content.handle().is_none();
                (waits && content.snapshot_uid() == uid).then_some(Self::Snapshot(content))
            }
            Owner::Claim(uid) => {
                let claim = caches.claims.by(Index::Uid, uid).pop()?;
                let source = Source::of_unbound(&claim)?;
                let class = cluster.our_class(&claim)?;
                let has_volume = caches.volumes.get(&Key::cluster(owner.id())).is_some();
                let waits = !has_volume && claim.meta.malformed.is_none();
                waits.then_some(Self::Claim(claim, class, source))
            }
        }
    }

    /// Finds how to serve the request; `None` if there is nothing to do yet, or any more.
    fn check(&self, cluster: &Cluster) -> Result<Option<Wanted>, Obstacle> {
        match self {
            Self::Snapshot(content) => {
                let snapshot = cluster.caches.snapshots.get(&content.snapshot());
                let snapshot =
                    snapshot.filter(|it| content.is_bound_to(it) && !it.meta.is_deleting());
                let Some(snapshot) = snapshot else { return Ok(None) };
                let Some(claim) = snapshot.claim() else { return Ok(None) };

                let source = cluster.bound(&claim)?;
                if content.volume() != Some(&source.volume.meta.name) {
                    return Err(format!("the PVC {} has another volume now", claim.name).into());
                }
                let protect = source.protect(CLAIM_AS_SOURCE)?;

                let size = source.volume.size();
                let target = Directory::of_snapshot(&source.directory.node, &snapshot.meta);
                let wanted =
                    Wanted::new(cluster, &snapshot.meta.namespace, source.directory, target)?;
                Ok(Some(Wanted { protect, restore_size: size.units(), ..wanted }))
            }
            Self::Claim(claim, class, source) => {
                if let Some(why) = local_path::unsupported(claim, class) {
                    return Err(why.to_owned().into());
                }
                let Some(node) = claim.selected_node() else { return Ok(None) };

                let (source, protect) = cluster.resolve(claim, source)?;
                let target = Directory::of_claim(node, claim);
                let mut wanted = Wanted::new(cluster, &claim.meta.namespace, source, target)?;
                wanted.job.size = local_path::enforced_size_for(claim, class);
                Ok(Some(Wanted { protect, ..wanted }))
            }
        }
    }

    /// The Event that announces the copy for a claim.
    fn begin(&self) -> Option<Action> {
        let Self::Claim(claim, _, Source::Snapshot(source) | Source::Claim(source)) = self else {
            return None;
        };
        let message = format!("Copying the files of {} into a new volume", source.name);
        Some(Action::normal(&**claim, "Provisioning", message))
    }

    /// Names the complete directory in the content's status, or in a new PersistentVolume.
    fn finish(&self, owner: &Owner, wanted: &Wanted, time: Timestamp) -> Vec<Action> {
        let target = &wanted.job.target;
        match self {
            Self::Snapshot(content) => {
                let status = json!({
                    "snapshotHandle": target.handle(),
                    "creationTime": i64::try_from(time.as_nanosecond()).unwrap_or(i64::MAX),
                    "restoreSize": wanted.restore_size,
                    "readyToUse": true,
                });
                vec![Action::update(&**content, Edit::Status(status))]
            }
            Self::Claim(claim, class, _) => {
                let name = owner.id();
                let volume = local_path::volume(&name, &target.node, &wanted.path, claim, class);
                let message = format!("Successfully provisioned volume {name}");
                vec![
                    Action::Create(&PERSISTENT_VOLUME, volume),
                    Action::normal(&**claim, "ProvisioningSucceeded", message),
                ]
            }
        }
    }

    fn fail(&self, Obstacle { why, needs_recheck }: Obstacle, now: Timestamp) -> Vec<Action> {
        let mut actions = match self {
            Self::Snapshot(content) => {
                let failure =
                    ("SnapshotCreationFailed", format!("Failed to create snapshot: {why}"));
                report(&**content, &content.status, failure, now)
            }
            Self::Claim(claim, class, _) => {
                let class = &class.meta.name;
                let message =
                    format!("failed to provision volume with StorageClass {class:?}: {why}");
                vec![Action::warning(&**claim, "ProvisioningFailed", message)]
            }
        };
        if needs_recheck {
            actions.push(Action::Recheck);
        }
        actions
    }
}

impl Wanted {
    fn new(
        cluster: &Cluster,
        namespace: &str,
        source: Directory,
        target: Directory,
    ) -> Result<Self, Obstacle> {
        let (node, path) = cluster.locate(&target).ok_or_else(|| Obstacle {
            why: format!("node {} offers no directory for volumes", target.node),
            needs_recheck: true,
        })?;
        let job = Job { namespace: namespace.to_owned(), source, target, size: None };
        Ok(Self { job, node, path, protect: None, restore_size: 0 })
    }
}
