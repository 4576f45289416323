//! The node's end of backups, moves, snapshots and clones: its volumes as sources and sinks of
//! [`volume_files`], for masters.
//!
//! `users` finds the pods of a volume, `hook` runs their commands and `pause` freezes them. The
//! [`gate`] keeps starts of containers, pauses and sinks of one volume apart, and `pod_locks` the
//! hooks and pauses of one pod.

mod gate;
mod hook;
mod pause;
mod pod_locks;
mod sink;
mod users;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use http::request::Parts;
use http::{Response, StatusCode};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

use crate::eviction::Signal;
use crate::{Shared, local_path};
use gate::Gate;
use pod_locks::PodLocks;
use sink::{Destination, VolumeSink};
use streams::upgrade::{Upgrade, is_from_master};
use volume_files::remote::{self, Directories, DirectoryStatus, Target};
use volume_files::{
    DirectorySource, Error, ErrorKind, Live, Reserve, Result, Sink, Source, async_trait,
};
use base::disk::Disk;
use tasks::run_blocking;

pub(crate) use pause::FrozenPods;
pub(crate) use users::begin_start;

/// Connections at once: the backups of three masters, with moves and snapshots beside them. Each may
/// hold a listing in memory.
const SESSIONS_MAX: usize = 64;
/// Below the data directory: a file for each volume that was copied.
const INDEX_FOLDER: &str = "kubelet/volume-index";

/// What all copies of a node share.
pub(crate) struct VolumeCopies {
    sessions: Arc<Semaphore>,
    gate: Gate,
    /// Held from a pod's hook until the pause has captured what it wrote. The hook of another copy
    /// would rewrite that dump meanwhile.
    hooks: PodLocks,
    pub(crate) frozen: FrozenPods,
}

impl VolumeCopies {
    /// Thaws the pods that an earlier kubelet has left frozen.
    pub(crate) fn open(data_dir: &Path) -> Self {
        pause::thaw_recorded(data_dir);
        Self {
            sessions: Arc::new(Semaphore::new(SESSIONS_MAX)),
            gate: Gate::default(),
            hooks: PodLocks::default(),
            frozen: FrozenPods::default(),
        }
    }
}

/// Accepts a request for [`remote::PATH`] that came with the API server's certificate.
pub(crate) fn accept(
    shared: &Arc<Shared>,
    head: &mut Parts,
) -> Result<Response<()>, (StatusCode, String)> {
    if !is_from_master(&head.headers) {
        let why = "Forbidden: only the group system:masters may copy volumes";
        return Err((StatusCode::FORBIDDEN, why.to_owned()));
    }
    let upgrade = Upgrade::take(head).filter(|to| to.headers()[1].1 == remote::PROTOCOL);
    let upgrade = upgrade.ok_or_else(|| {
        (StatusCode::BAD_REQUEST, format!("this kubelet copies volumes by {}", remote::PROTOCOL))
    })?;
    let permit = Arc::clone(&shared.copies.sessions).try_acquire_owned().map_err(|_| {
        (StatusCode::TOO_MANY_REQUESTS, format!("it is busy with {SESSIONS_MAX} copies of volumes"))
    })?;
    let mut response = Response::new(());
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    response.headers_mut().extend(upgrade.headers());
    let session = Session { shared: Arc::clone(shared), superseded: CancellationToken::new() };
    upgrade.then(move |stream| async move {
        session.superseded.run_until_cancelled(remote::serve(Box::new(stream), &session)).await;
        drop(permit);
    });
    Ok(response)
}

/// One connection of a master.
struct Session {
    shared: Arc<Shared>,
    /// A later sink of the same volume cancels it: its master may be gone without a trace.
    superseded: CancellationToken,
}

#[async_trait]
impl Directories for Session {
    async fn status(&self, name: &str) -> Result<DirectoryStatus> {
        let shared = Arc::clone(&self.shared);
        let name = name.to_owned();
        run_blocking(move || {
            let exists = local_path::exists(&shared.config.data_dir, &name);
            let users = if exists { users::of(&shared, &name)? } else { Vec::new() };
            Ok(DirectoryStatus { exists, pods: users.iter().map(users::User::name).collect() })
        })
        .await
    }

    async fn undelete(&self, name: &str, claim_uid: &str) -> Result<()> {
        let data_dir = self.shared.config.data_dir.clone();
        let [name, claim_uid] = [name, claim_uid].map(str::to_owned);
        run_blocking(move || {
            local_path::undelete(&data_dir, &name, &claim_uid).map_err(|error| at(&name, error))
        })
        .await
    }

    async fn source(&self, name: &str, pause_max: Duration) -> Result<Box<dyn Source>> {
        self.shared.copies.gate.check_not_filling(name)?;
        let shared = Arc::clone(&self.shared);
        let name = name.to_owned();
        let (path, live) = run_blocking(move || {
            let data_dir = &shared.config.data_dir;
            let path = local_path::open(data_dir, &name).map_err(|error| at(&name, error))?;
            let live = Live {
                pause_max,
                spool_folder: data_dir.join(controller_runtime::local_path::ROOT),
                reserve: reserve(&shared)?,
                index_file: index_file(data_dir, &name)?,
                writers: Box::new(pause::Pods::new(shared, name)),
            };
            Ok::<_, Error>((path, live))
        })
        .await?;
        Ok(Box::new(DirectorySource::live(&path, live).await?))
    }

    async fn sink(&self, target: &Target) -> Result<Box<dyn Sink>> {
        let filling = self.shared.copies.gate.fill(&target.directory, &self.superseded).await?;
        let shared = Arc::clone(&self.shared);
        let target = target.clone();
        let destination = run_blocking(move || {
            let data_dir = &shared.config.data_dir;
            let name = &target.directory;
            if local_path::exists(data_dir, name)
                && let Some(user) = users::of(&shared, name)?.first()
            {
                let why = format!("{name} is not overwritten while pod {} uses it", user.name());
                return Err(Error::new(ErrorKind::InUse, why));
            }
            Ok(Destination {
                path: local_path::make(data_dir, name, target.size).map_err(|why| at(name, why))?,
                reserve: reserve(&shared)?,
                index_file: index_file(data_dir, name)?,
                data_dir: data_dir.clone(),
                target,
                _filling: filling,
            })
        });
        Ok(Box::new(VolumeSink::open(destination.await?).await?))
    }
}

fn at(name: &str, error: io::Error) -> Error {
    match error.kind() {
        io::ErrorKind::NotFound => {
            Error::new(ErrorKind::NotFound, format!("it has no volume {name}"))
        }
        io::ErrorKind::InvalidInput => Error::invalid(error),
        _ => Error::from(error).context(name),
    }
}

/// The thresholds of eviction, and the reserve of a master's store. The bin gives way to a copy.
fn reserve(shared: &Shared) -> Result<Reserve> {
    let data_dir = &shared.config.data_dir;
    let policy = &shared.config.node.eviction;
    let storage = data_dir.join(controller_runtime::local_path::ROOT);
    let disk = Disk::of(&storage)?;
    let threshold = |signal, capacity: u64| {
        let soft = policy.soft.get(&signal).map(|(amount, _)| amount);
        let amounts = policy.hard.get(&signal).into_iter().chain(soft).filter(|it| !it.is_off());
        amounts.map(|amount| amount.of(capacity.cast_signed()).unsigned_abs()).max().unwrap_or(0)
    };
    let of_store = shared.settings.store_reserve.map_or(0, |bytes_wanted| bytes_wanted(data_dir));
    let data_dir = data_dir.clone();
    let reclaim = move |bytes, inodes| local_path::make_room(&data_dir, bytes, inodes);
    Ok(Reserve {
        bytes: threshold(Signal::NodeFs, disk.size_bytes) + of_store,
        inodes: threshold(Signal::NodeFsInodes, disk.inodes),
        disk: Some(storage),
        reclaim: Some(Arc::new(reclaim)),
    })
}

/// The index of a volume that exists. Those of volumes that are gone are removed.
fn index_file(data_dir: &Path, name: &str) -> Result<PathBuf> {
    let folder = data_dir.join(INDEX_FOLDER);
    std::fs::create_dir_all(&folder)?;
    for file in std::fs::read_dir(&folder)?.flatten() {
        let file_name = file.file_name().to_string_lossy().into_owned();
        let mut names = file_name.strip_suffix(".new").into_iter().chain([&*file_name]);
        if !names.any(|name| local_path::exists(data_dir, name)) {
            // Another session may have been first.
            let _ = std::fs::remove_file(file.path());
        }
    }
    Ok(folder.join(name))
}
