//! Opens a member's directories, database and log.

use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use store_config::{Config, StorageKind};
use store_engine::command::MemberId;
use store_engine::engine::{Engine, EngineConfig, Identity, Storage, maintenance};
use store_engine::fault::Fault;
use store_engine::limits::{DATA_DIRECTORY_LOCK_TIMEOUT, VOLATILE_SEGMENT_BYTES};
use store_engine::wal::{self, RealDisk, VolatileDisk, Wal};
use store_server::ids::Ids;
use store_tools::offline::unfinished;
use tokio::time::Instant;

use super::StartError;

/// Where things are on disk: `<data-dir>/member/{db,wal}`. A volatile store has none.
#[derive(Clone)]
pub(super) struct Directories {
    db: PathBuf,
    wal: PathBuf,
    /// This is the first start in these directories.
    pub(super) new: bool,
}

impl Directories {
    /// Makes them, unless nothing is to be kept. Off the runtime: it waits for the disk.
    pub(super) async fn prepare(config: &Config) -> Result<Option<Self>, StartError> {
        let config = config.clone();
        let prepared = tokio::task::spawn_blocking(move || Self::make(&config));
        prepared.await.expect("preparing does not panic")
    }

    fn make(config: &Config) -> Result<Option<Self>, StartError> {
        if config.disk.storage == StorageKind::Memory {
            return Ok(None);
        }
        let root = &config.disk.data_dir;
        if let Some(reason) = unfinished::refusal(root) {
            return Err(StartError::Directory { path: root.clone(), reason });
        }
        make_directory(root)?;
        warn_if_open(root);
        if config.cluster.desired_members_file.is_some() {
            super::managed::set_aside_if_removed(root).map_err(|error| StartError::Directory {
                path: root.clone(),
                reason: error.to_string(),
            })?;
        }
        let member = root.join("member");
        let wal = config.disk.wal_dir.clone().unwrap_or_else(|| member.join("wal"));
        let new = match &config.devices {
            Some(devices) => !devices.are_used(),
            None => !has_begun(&member.join("db"), &wal)?,
        };
        make_directory(&member)?;
        make_directory(&wal)?;
        if config.disk.wal_dir.is_some() {
            warn_if_open(&wal);
        }
        Ok(Some(Self { db: member.join("db"), wal, new }))
    }
}

/// Whether a start has got as far as writing the member's identity. The log is begun after that.
///
/// A member without data may found a cluster, or replace its former self in one. So what cannot be
/// read must not count as missing.
fn has_begun(db: &Path, wal: &Path) -> Result<bool, StartError> {
    let unreadable = |path: &Path, error: io::Error| StartError::Directory {
        path: path.to_owned(),
        reason: format!("it may hold data, and cannot be read: {error}"),
    };
    let has_database = maintenance::try_exists(db).map_err(|error| unreadable(db, error))?;
    let has_log = has_log(wal).map_err(|error| unreadable(wal, error))?;
    Ok((has_log && db.exists()) || (has_database && !maintenance::is_blank(db)))
}

fn has_log(wal: &Path) -> io::Result<bool> {
    let entries = match std::fs::read_dir(wal) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        entries => entries?,
    };
    for entry in entries {
        if entry?.path().extension() == Some("wal".as_ref()) {
            return Ok(true);
        }
    }
    Ok(false)
}

fn make_directory(path: &Path) -> Result<(), StartError> {
    wal::disk::make_directory(path)
        .map_err(|error| StartError::Directory { path: path.to_owned(), reason: error.to_string() })
}

/// Says so where others than the owner have access. It is not refused: volumes of containers come
/// like that, with a group that may write.
fn warn_if_open(path: &Path) {
    let Ok(found) = std::fs::metadata(path) else { return };
    let mode = found.permissions().mode() & 0o777;
    if mode & 0o077 != 0 {
        let what = if mode & 0o022 != 0 { "change" } else { "read" };
        let path = path.display().to_string();
        let mode = format!("{mode:o}");
        tracing::warn!(path, mode, "others can {what} the data; 0700 is safer");
    }
}

/// Between two attempts to open what another process holds.
const LOCK_PAUSE: Duration = Duration::from_millis(50);

/// A member's open data.
pub(super) struct Data {
    pub(super) engine: Engine,
    pub(super) wal: Wal,
    pub(super) ids: Ids,
    /// The database's directory; `None` for a store in memory.
    pub(super) database: Option<Arc<dyn wal::Disk>>,
}

/// Opens data and log. Another process that holds them may be about to end.
pub(super) async fn open(
    config: &Config,
    directories: Option<Directories>,
    derived: Ids,
    salt: u32,
) -> Result<Data, StartError> {
    let began = Instant::now();
    let mut is_told = false;
    loop {
        match open_now(config, directories.clone(), derived, salt).await {
            Err(StartError::Engine(Fault::Locked { path }))
                if began.elapsed() < DATA_DIRECTORY_LOCK_TIMEOUT =>
            {
                if !is_told {
                    is_told = true;
                    let path = path.display().to_string();
                    tracing::warn!(path, "another process uses the data; waiting for it to end");
                }
                tokio::time::sleep(LOCK_PAUSE).await;
            }
            opened => return opened,
        }
    }
}

/// Off the runtime: data and log are read from the disk.
async fn open_now(
    config: &Config,
    directories: Option<Directories>,
    derived: Ids,
    salt: u32,
) -> Result<Data, StartError> {
    let identity = Identity { cluster: derived.cluster, member: derived.member.0 };
    let disk = config.disk.clone();
    let pace = config.pace;
    let segment_bytes = segment_bytes(config);
    let devices = config.devices.clone();
    let opened = tokio::task::spawn_blocking(move || {
        let (database, log): (_, Arc<dyn wal::Disk>) = match (&devices, directories) {
            (Some(own), _) => (Some(Arc::clone(&own.database)), Arc::clone(&own.log)),
            (None, None) => (None, Arc::new(VolatileDisk::default())),
            (None, Some(Directories { db, wal, .. })) => {
                let log = open_disk(&wal, disk.fsync)?;
                (Some(open_disk(&db, disk.fsync)?), log)
            }
        };
        let storage = database.clone().map_or(Storage::Memory, Storage::Disk);
        let mut engine_config = EngineConfig::new(storage, identity);
        engine_config.cache_bytes = disk.cache_bytes;
        engine_config.compact_batch = pace.batch;
        engine_config.compact_rest = pace.pause;
        if let Some(devices) = &devices {
            (devices.tune)(&mut engine_config);
        }
        let engine = Engine::open_for_repair(engine_config)?;
        let identity = engine.identity();
        let cluster = identity.cluster;
        let node = identity.member;
        let wal = Wal::open(log, wal::Config { segment_bytes, cluster, node, salt })?;
        catch_up_vote(&engine, &wal)?;
        Ok(Data { engine, wal, ids: Ids { cluster, member: MemberId(node) }, database })
    });
    opened.await.expect("opening does not panic")
}

/// Restored or repaired data may be of a term that the log has not seen. The next election must be
/// for a later one. Waits for the disk.
pub(super) fn catch_up_vote(engine: &Engine, wal: &Wal) -> Result<(), StartError> {
    let term = store_raft::describe(engine.applied().1)?.term;
    if engine.installed().is_some() && wal.state().vote.is_none_or(|vote| vote.term < term) {
        let vote = wal::Vote { term, node: engine.identity().member, committed: false };
        wal.submit_wait(vec![wal::Record::Vote(vote)])?;
    }
    Ok(())
}

fn open_disk(directory: &Path, fsync: bool) -> Result<Arc<dyn wal::Disk>, StartError> {
    let path = directory.to_owned();
    let disk = RealDisk::open(directory).map_err(|error| match error.kind() {
        io::ErrorKind::WouldBlock => StartError::Engine(Fault::Locked { path }),
        _ => StartError::Directory { path, reason: error.to_string() },
    })?;
    Ok(Arc::new(if fsync { disk } else { disk.without_sync() }))
}

/// In memory, small segments: what is purged is given back sooner.
pub(super) fn segment_bytes(config: &Config) -> u64 {
    if let Some(devices) = &config.devices {
        return devices.segment_bytes;
    }
    match config.disk.storage {
        StorageKind::Disk => wal::SEGMENT_BYTES,
        StorageKind::Memory => wal::SEGMENT_BYTES.min(VOLATILE_SEGMENT_BYTES),
    }
}
