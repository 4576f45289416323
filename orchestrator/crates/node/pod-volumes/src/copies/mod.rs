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

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use http::request::Parts;
use http::{Response, StatusCode};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

use self::gate::Gate;
use self::pod_locks::PodLocks;
use self::sink::{Destination, VolumeSink};
use crate::local_path;
use base::disk::Disk;
use streams::upgrade::{Upgrade, is_from_master};
use tasks::run_blocking;
use volume_files::remote::{self, Directories, DirectoryStatus, Target};
use volume_files::{
    DirectorySource, Error, ErrorKind, Live, LiveDirectory, Reserve, Result, Sink, Source,
    async_trait,
};

pub(crate) use self::pause::FrozenPods;
pub use self::users::begin_start;
use api::{Key, Object};

/// The most connections at once: enough for the backups of three masters, with moves and snapshots
/// beside them. Each may hold a listing in memory.
const SESSIONS_MAX: usize = 64;
/// The folder, below the data directory, with an index file for each volume that was copied.
const INDEX_FOLDER: &str = "kubelet/volume-index";

/// The node whose volumes are copied.
pub struct Config {
    pub data_dir: PathBuf,
    /// The parent cgroup of the pods, which are frozen for a copy.
    pub cgroup_root: String,
    /// The path of this binary, from which the watchdog of a pause is started.
    pub program: PathBuf,
    /// What a copy must leave free on the disk of the volumes.
    pub keep_free: Box<dyn Fn(&Disk) -> FreeSpace + Send + Sync>,
}

/// An amount of room on a disk.
pub struct FreeSpace {
    pub bytes: u64,
    pub inodes: u64,
}

/// The node's pods, which may be writing to a volume.
#[async_trait]
pub trait NodePods: Send + Sync {
    /// Every pod that the node knows.
    fn list(&self) -> Vec<Arc<Object>>;

    /// The uids of the pods that have neither succeeded nor failed.
    fn live_uids(&self) -> BTreeSet<String>;

    /// Runs a command in a container; `None` if the container is not running.
    async fn exec(
        &self,
        pod: &Key,
        container: &str,
        command: &[String],
        timeout: Duration,
    ) -> Option<Result<shim::Output, String>>;
}

/// What all copies of a node share.
pub struct VolumeCopies {
    config: Config,
    pods: Arc<dyn NodePods>,
    sessions: Arc<Semaphore>,
    gate: Gate,
    /// Held from a pod's hook until the pause has captured what it wrote. The hook of another copy
    /// would rewrite that dump meanwhile.
    hooks: PodLocks,
    pub frozen: FrozenPods,
}

impl VolumeCopies {
    /// Thaws the pods that an earlier kubelet has left frozen.
    pub fn open(config: Config, pods: Arc<dyn NodePods>) -> Self {
        pause::thaw_recorded(&config.data_dir);
        Self {
            config,
            pods,
            sessions: Arc::new(Semaphore::new(SESSIONS_MAX)),
            gate: Gate::default(),
            hooks: PodLocks::default(),
            frozen: FrozenPods::default(),
        }
    }
}

/// Accepts a request for [`remote::PATH`] that came with the API server's certificate.
pub fn accept(
    copies: &Arc<VolumeCopies>,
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
    let permit = Arc::clone(&copies.sessions).try_acquire_owned().map_err(|_| {
        (
            StatusCode::TOO_MANY_REQUESTS,
            format!("the node is busy with {SESSIONS_MAX} copies of volumes"),
        )
    })?;

    let mut response = Response::new(());
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    response.headers_mut().extend(upgrade.headers());
    let session = Session { copies: Arc::clone(copies), superseded: CancellationToken::new() };
    upgrade.then(move |stream| async move {
        session.superseded.run_until_cancelled(remote::serve(Box::new(stream), &session)).await;
        drop(permit);
    });
    Ok(response)
}

/// One connection of a master.
struct Session {
    copies: Arc<VolumeCopies>,
    /// Ends this session when a later sink opens the same volume: this session's master may have
    /// vanished without closing the connection.
    superseded: CancellationToken,
}

#[async_trait]
impl Directories for Session {
    async fn status(&self, name: &str) -> Result<DirectoryStatus> {
        let copies = Arc::clone(&self.copies);
        let name = name.to_owned();
        run_blocking(move || {
            let exists = local_path::exists(&copies.config.data_dir, &name)?;
            let users = if exists { users::of(&copies, &name)? } else { Vec::new() };
            Ok(DirectoryStatus { exists, pods: users.iter().map(users::User::name).collect() })
        })
        .await
    }

    async fn undelete(&self, name: &str, claim_uid: &str) -> Result<()> {
        let data_dir = self.copies.config.data_dir.clone();
        let [name, claim_uid] = [name, claim_uid].map(str::to_owned);
        run_blocking(move || {
            local_path::undelete(&data_dir, &name, &claim_uid).map_err(|error| at(&name, error))
        })
        .await
    }

    async fn size(&self, name: &str) -> Result<u64> {
        let data_dir = self.copies.config.data_dir.clone();
        let name = name.to_owned();
        run_blocking(move || local_path::size(&data_dir, &name).map_err(|error| at(&name, error)))
            .await
    }

    async fn room(&self, wanted: u64) -> Result<u64> {
        let copies = Arc::clone(&self.copies);
        run_blocking(move || {
            let data_dir = &copies.config.data_dir;
            // The storage folder is made with the first volume.
            let storage = data_dir.join(controller_runtime::local_path::ROOT);
            let disk = Disk::of(if storage.exists() { &storage } else { data_dir })?;
            let kept = (copies.config.keep_free)(&disk).bytes;

            let lacking = wanted.saturating_add(kept).saturating_sub(disk.room_bytes());
            let in_trash = local_path::reclaimable_bytes(data_dir, lacking);
            Ok(disk.room_bytes().saturating_add(in_trash).saturating_sub(kept))
        })
        .await
    }

    async fn rename(&self, name: &str, to: &str) -> Result<()> {
        let filling = self.copies.gate.fill(name, &self.superseded).await?;
        let copies = Arc::clone(&self.copies);
        let [name, to] = [name, to].map(str::to_owned);
        run_blocking(move || {
            let _filling = filling;
            ensure_unused(&copies, &name)?;
            local_path::rename(&copies.config.data_dir, &name, &to).map_err(|why| at(&name, why))
        })
        .await
    }

    async fn source(&self, names: &[String], pause_max: Duration) -> Result<Box<dyn Source>> {
        names.iter().try_for_each(|name| self.copies.gate.check_not_filling(name))?;
        let copies = Arc::clone(&self.copies);
        let names = names.to_vec();
        let (directories, live) = run_blocking(move || {
            let data_dir = &copies.config.data_dir;
            let mut directories = Vec::new();
            for name in &names {
                let path = local_path::open(data_dir, name).map_err(|error| at(name, error))?;
                let index_file = index_file(data_dir, name)?;
                directories.push(LiveDirectory { name: name.clone(), path, index_file });
            }

            let live = Live {
                pause_max,
                spool_folder: data_dir.join(controller_runtime::local_path::ROOT),
                reserve: reserve(&copies)?,
                writers: Box::new(pause::Pods::new(copies, names)),
            };
            Ok::<_, Error>((directories, live))
        })
        .await?;
        Ok(Box::new(DirectorySource::live(directories, live).await?))
    }

    async fn sink(&self, target: &Target) -> Result<Box<dyn Sink>> {
        let filling = self.copies.gate.fill(&target.directory, &self.superseded).await?;
        let copies = Arc::clone(&self.copies);
        let target = target.clone();
        let destination = run_blocking(move || {
            let data_dir = &copies.config.data_dir;
            let name = &target.directory;
            ensure_unused(&copies, name)?;

            Ok::<_, Error>(Destination {
                path: local_path::make(data_dir, name, target.size).map_err(|why| at(name, why))?,
                reserve: reserve(&copies)?,
                index_file: index_file(data_dir, name)?,
                data_dir: data_dir.clone(),
                target,
                _filling: filling,
            })
        });
        Ok(Box::new(VolumeSink::open(destination.await?).await?))
    }
}

/// Fails if a pod uses the volume `name`. This call blocks.
fn ensure_unused(copies: &VolumeCopies, name: &str) -> Result<()> {
    if local_path::exists(&copies.config.data_dir, name)?
        && let Some(user) = users::of(copies, name)?.first()
    {
        let why = format!("{name} is not overwritten while pod {} uses it", user.name());
        return Err(Error::new(ErrorKind::InUse, why));
    }
    Ok(())
}

/// Converts an I/O error on the volume `name` to the error that the master gets.
fn at(name: &str, error: io::Error) -> Error {
    match error.kind() {
        io::ErrorKind::NotFound => {
            Error::new(ErrorKind::NotFound, format!("the node has no volume {name}"))
        }
        io::ErrorKind::InvalidInput => Error::invalid(error),
        _ => Error::from(error).context(name),
    }
}

/// The room that a copy leaves on the disk. The trash gives way to a copy.
fn reserve(copies: &VolumeCopies) -> Result<Reserve> {
    let data_dir = &copies.config.data_dir;
    let storage = data_dir.join(controller_runtime::local_path::ROOT);
    let FreeSpace { bytes, inodes } = (copies.config.keep_free)(&Disk::of(&storage)?);

    let data_dir = data_dir.clone();
    let reclaim = move |bytes, inodes| local_path::make_room(&data_dir, bytes, inodes);
    Ok(Reserve { bytes, inodes, disk: Some(storage), reclaim: Some(Arc::new(reclaim)) })
}

/// The path of an existing volume's index. Also removes the indexes of volumes that are gone.
fn index_file(data_dir: &Path, name: &str) -> Result<PathBuf> {
    let folder = data_dir.join(INDEX_FOLDER);
    std::fs::create_dir_all(&folder)?;

    for file in std::fs::read_dir(&folder)?.flatten() {
        let file_name = file.file_name().to_string_lossy().into_owned();
        let mut names = file_name.strip_suffix(".new").into_iter().chain([&*file_name]);
        if !names.any(|name| local_path::exists(data_dir, name).unwrap_or(true)) {
            // Another session may have been first.
            let _ = std::fs::remove_file(file.path());
        }
    }
    Ok(folder.join(name))
}
