//! From a backup, or from etcd's stopped data directory, to a data directory of ours.
//!
//! The new data directory appears whole or not at all: the database is filled under another name,
//! made durable, and renamed. The server that is then started on it finds a store that has a
//! history and has never taken part in a cluster, and forms a new one, as after etcd's restore.
//!
//! A restore makes new ids from the names and URLs it is given. An import of a data directory
//! keeps the ids that the single member had, so that clients go on with the cluster they know.

use std::{
    fs::{self, File},
    path::{Path, PathBuf},
};

use clap::Args;
use store_config::{Url, same_urls, urls};
use store_engine::{
    command::{Command, Revision},
    engine::{Engine, EngineConfig, Identity, Storage},
    wal::disk,
};
use store_etcd_files::{self as image, Image, Imported, NewCluster, SmallBuckets};
use store_server::ids;

use super::{
    Context, Failure, continuous, print,
    takeover::Etcd,
    unfinished::{self, Unfinished},
};
use crate::backup::Bump;

/// Who the new store is.
#[derive(Debug, Args)]
pub(super) struct NewStore {
    /// The new data directory [default: NAME.etcd]
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Path to the WAL directory (in the data directory if none is given)
    #[arg(long, value_name = "DIR")]
    wal_dir: Option<PathBuf>,
    /// Human-readable name for this member
    #[arg(long, default_value = "default", value_name = "NAME")]
    name: String,
    /// Initial cluster configuration for the first start
    #[arg(long, value_name = "NAME=URL,...")]
    initial_cluster: Option<String>,
    /// Initial cluster token for the first start
    #[arg(long, value_name = "TOKEN")]
    initial_cluster_token: Option<String>,
    /// The peer URLs that other members are told
    #[arg(long, value_name = "URL,...")]
    initial_advertise_peer_urls: Option<String>,
}

/// The new store's identity, and the cluster that it starts.
#[derive(Clone)]
pub(super) struct Founder {
    pub(super) identity: Identity,
    pub(super) cluster: NewCluster,
}

/// What becomes of a file's revisions. By default they all stay as they are.
#[derive(Clone, Copy, Default)]
pub(super) struct Revisions {
    /// The last one that is loaded.
    until: Option<i64>,
    bump: u64,
}

impl Revisions {
    /// Goes back to a revision of the file. Unless told otherwise, the new store goes on beyond all
    /// of them.
    fn until(image: &Image<File>, revision: i64, bump: Option<u64>) -> Result<Self, Failure> {
        let all = image::revisions(image)?;
        if !all.contains(&revision) {
            let (oldest, newest) = all.into_inner();
            let text = format!("the file holds the revisions {oldest} to {newest}, not {revision}");
            return Err(Failure::new(text));
        }
        let raised = bump.map_or(Bump::PastBackup, Bump::By).revision(revision, *all.end())?;
        Ok(Self { until: Some(revision), bump: raised.abs_diff(revision) })
    }
}

/// A database of a member that is still being filled.
pub(super) const PART: &str = "db.part";

const PEER_URL: &str = "http://localhost:2380";
const TOKEN: &str = "etcd-cluster";
/// The shortest TTL that etcd grants with its default election timeout, in seconds.
const LEASE_TTL_MIN: i64 = 2;

impl NewStore {
    /// A cluster of one member with the default name and peer URL.
    pub(super) fn alone(data_dir: &Path, token: &str) -> Self {
        Self {
            data_dir: Some(data_dir.to_owned()),
            wal_dir: None,
            name: "default".to_owned(),
            initial_cluster: None,
            initial_cluster_token: Some(token.to_owned()),
            initial_advertise_peer_urls: None,
        }
    }

    /// Whether anything was said about the cluster to be.
    fn names_cluster(&self) -> bool {
        self.initial_cluster.is_some()
            || self.initial_cluster_token.is_some()
            || self.initial_advertise_peer_urls.is_some()
    }

    /// Derives the ids from names and URLs, as at a first start.
    pub(super) fn founder(&self) -> Result<Founder, Failure> {
        let urls = self.initial_advertise_peer_urls.as_deref().unwrap_or(PEER_URL);
        let own = Url::parse_list(urls)
            .map_err(|reason| Failure::new(format!("--initial-advertise-peer-urls: {reason}")))?;
        let default = format!("default={PEER_URL}");
        let cluster = self.initial_cluster.as_deref().unwrap_or(&default);
        let cluster = urls::parse_cluster(cluster)
            .map_err(|reason| Failure::new(format!("--initial-cluster: {reason}")))?;
        same_urls(&self.name, &own, &cluster)?;
        let given = &cluster[&self.name];
        let token = self.initial_cluster_token.as_deref().unwrap_or(TOKEN);
        let voters = ids::founders(&cluster, token);
        let ids = ids::derive(&cluster, given, token);
        Ok(Founder {
            identity: Identity { cluster: ids.cluster, member: ids.member.0 },
            cluster: NewCluster { voters, at: NewCluster::RESTORED },
        })
    }

    pub(super) fn data_dir(&self) -> PathBuf {
        self.data_dir.clone().unwrap_or_else(|| format!("{}.etcd", self.name).into())
    }

    /// Whether a finished restore with these flags has made the data directory.
    fn is_restored(&self) -> Result<bool, Failure> {
        let database = self.data_dir().join("member/db");
        if !database.exists() || unfinished::refusal(&self.data_dir()).is_some() {
            return Ok(false);
        }
        let config = EngineConfig::new(Storage::Directory(database), Identity::default());
        Ok(Engine::open(config)?.identity() == self.founder()?.identity)
    }

    pub(super) fn begin(&self) -> Result<Unfinished, Failure> {
        Unfinished::begin(&self.data_dir(), self.wal_dir.as_deref())
    }

    /// Fills the new data directory with an image, and the commands that have followed it.
    fn fill(
        &self,
        image: &Image<File>,
        later: &[Command],
        founder: Founder,
        revisions: Revisions,
    ) -> Result<(), Failure> {
        let unfinished = self.begin()?;
        let member = unfinished.member();
        let mut imported = load(image, founder.clone(), revisions, &member, &mut report_progress)?;
        if !later.is_empty() {
            Context::report(&format!("applying {} requests from etcd's log", later.len()));
            imported.revision = apply(later, founder, member.join(PART))?.0;
        }
        unfinished.finish()?;
        report(&imported, &self.data_dir());
        if let Some(warning) = crate::alarms::kept_nospace(SmallBuckets::read(image)?.alarms()) {
            Context::report(warning);
        }
        Ok(())
    }
}

/// Fills a database under a temporary name in a member's directory; [`publish`] makes it visible.
pub(super) fn load(
    image: &Image<File>,
    founder: Founder,
    revisions: Revisions,
    member: &Path,
    progress: &mut dyn FnMut(u64),
) -> Result<Imported, Failure> {
    let part = member.join(PART);
    // Of an attempt that was killed.
    if part.exists() {
        fs::remove_dir_all(&part).map_err(|error| failed("remove", &part, &error))?;
    }
    let storage = Storage::Directory(part.clone());
    let options = image::Options { bump_revision: revisions.bump, cluster: Some(founder.cluster) };
    let imported =
        image::import_until(image, storage, founder.identity, options, revisions.until, progress);
    Ok(imported.inspect_err(|_| {
        let _ = fs::remove_dir_all(&part);
    })?)
}

/// Applies commands to a loaded database, which stays the first state of its cluster.
fn apply(commands: &[Command], founder: Founder, database: PathBuf) -> Result<Revision, Failure> {
    let Founder { identity, cluster: NewCluster { voters, at } } = founder;
    let mut engine = Engine::open(EngineConfig::new(Storage::Directory(database), identity))?;
    for (index, command) in (at.index + 1..).zip(commands) {
        engine.apply(index, None, std::slice::from_ref(command))?;
    }
    let revision = engine.reader().view().revision();
    engine.found_cluster(at.index, store_raft::bootstrap_state(voters, at), None)?;
    Ok(revision)
}

/// Renames the filled database into place, atomically.
pub(super) fn publish(member: &Path, name: &str) -> Result<(), Failure> {
    let part = member.join(name);
    fs::rename(&part, member.join("db")).map_err(|error| failed("rename", &part, &error))?;
    sync(member)
}

/// Makes the name of a new or renamed file or directory durable.
pub(super) fn sync_parent(path: &Path) -> Result<(), Failure> {
    base::file::sync_parent(path).map_err(|error| failed("sync the directory of", path, &error))
}

pub(super) fn sync(directory: &Path) -> Result<(), Failure> {
    File::open(directory)
        .and_then(|directory| directory.sync_all())
        .map_err(|error| failed("sync", directory, &error))
}

/// Versions between two lines of progress.
const PROGRESS_EVERY: u64 = 500_000;

fn report_progress(versions: u64) {
    if versions.is_multiple_of(PROGRESS_EVERY) {
        Context::report(&format!("{versions} versions so far"));
    }
}

fn report(imported: &Imported, data_dir: &Path) {
    let Imported { revision, compacted, versions, leases } = imported;
    Context::report(&format!(
        "restored revision {revision} (compacted {}): {versions} versions, {leases} \
         leases, into {}",
        print::compacted(*compacted),
        data_dir.display()
    ));
}

pub(super) fn failed(what: &str, path: &Path, error: &std::io::Error) -> Failure {
    Failure::new(format!("{what} {}: {error}", path.display()))
}

/// The failure for a path of which it is unknown whether it exists.
pub(super) fn unreadable(path: &Path, error: &std::io::Error) -> Failure {
    failed("read", path, error)
}

pub(super) fn make_directory(path: &Path) -> Result<(), Failure> {
    disk::make_directory(path).map_err(|error| failed("make", path, &error))
}

/// Opens a file of etcd's.
pub(super) fn open(path: &Path) -> Result<Image<File>, Failure> {
    let file = File::open(path).map_err(|error| failed("open", path, &error))?;
    Ok(Image::open(file)?)
}

/// `store snapshot restore`
#[derive(Debug, Args)]
pub(super) struct Restore {
    /// The backup, unless it is a continuous one
    #[arg(conflicts_with = "backup_url")]
    file: Option<PathBuf>,
    #[command(flatten)]
    target: NewStore,
    /// Ignore the digest that follows a backup (required for a file copied from a data directory)
    #[arg(long, conflicts_with = "backup_url")]
    skip_hash_check: bool,
    /// How much to increase the latest revision after the restore [default: 0; with
    /// --backup-url or --revision, far beyond all revisions of the backup]
    #[arg(long, value_name = "N")]
    bump_revision: Option<u64>,
    /// Mark everything up to the latest revision after the restore as compacted (required with
    /// --bump-revision, and only then allowed; implied with --backup-url or --revision)
    #[arg(long)]
    mark_compacted: bool,
    /// Accepted for etcd's scripts; the database is not mapped into memory
    #[arg(long, value_name = "BYTES")]
    initial_memory_map_size: Option<u64>,
    /// Succeed without a change if the data directory already has the ids that these flags give, as
    /// when a pod repeats its init container
    #[arg(long, requires = "initial_cluster_token")]
    skip_if_restored: bool,
    #[command(flatten)]
    source: continuous::Source,
}

impl Restore {
    pub(super) fn run(self, _: &Context) -> Result<(), Failure> {
        if self.skip_if_restored && self.target.is_restored()? {
            Context::report(&format!("{} is restored already", self.target.data_dir().display()));
            return Ok(());
        }
        let location = self.source.place.open().map_err(Failure::arguments)?;
        let bumps_by_default = location.is_some() || self.source.revision.is_some();
        if bumps_by_default && self.mark_compacted && self.bump_revision == Some(0) {
            return Err(Failure::arguments("--mark-compacted needs a --bump-revision above 0"));
        }
        if let Some(location) = location {
            return self.source.restore(&location, &self.target, self.bump_revision);
        }
        let Some(file) = &self.file else {
            return Err(Failure::arguments("snapshot restore requires exactly one argument"));
        };
        let bump = self.bump_revision.unwrap_or(0);
        if !bumps_by_default && (bump > 0) != self.mark_compacted {
            return Err(Failure::arguments("--mark-compacted required if --bump-revision > 0"));
        }
        if self.initial_memory_map_size.is_some() {
            Context::report(
                "warning: --initial-memory-map-size has no effect: the database is not mapped \
                 into memory",
            );
        }
        let founder = self.target.founder()?;
        let image = open(file)?;
        if !self.skip_hash_check {
            image::check_digest(&image)?;
        }
        let revisions = match self.source.revision {
            Some(revision) => Revisions::until(&image, revision, self.bump_revision)?,
            None => Revisions { until: None, bump },
        };
        self.target.fill(&image, &[], founder, revisions)
    }
}

/// `store import`
#[derive(Debug, Args)]
pub(super) struct Import {
    /// etcd's data directory, its server stopped; or a backup, or a database file of etcd's
    source: PathBuf,
    #[command(flatten)]
    target: NewStore,
    /// Where etcd's log is, if not in its data directory
    #[arg(long, value_name = "DIR")]
    source_wal_dir: Option<PathBuf>,
}

impl Import {
    pub(super) fn run(self, context: &Context) -> Result<(), Failure> {
        if super::stopped::is_directory(&self.source) {
            return self.directory(context);
        }
        let founder = self.target.founder()?;
        let image = open(&self.source)?;
        // A database file has no digest, a backup has one.
        if image.digest().is_some() {
            image::check_digest(&image)?;
        }
        self.target.fill(&image, &[], founder, Revisions::default())
    }

    fn directory(mut self, context: &Context) -> Result<(), Failure> {
        let member = self.source.join("member");
        let wal = self.source_wal_dir.clone().unwrap_or_else(|| member.join("wal"));
        let data = Etcd::open_stopped(&member.join("snap/db"), &wal, context)?;
        let unapplied = data.unapplied(LEASE_TTL_MIN)?;
        let Identity { cluster, member } = data.identity();
        let founder = if data.members.voters.keys().eq([&member]) && !self.target.names_cluster() {
            let name = data.small.name_of(member).unwrap_or(&self.target.name).to_owned();
            Context::report(&format!("keeping member {member:x} ({name}) of cluster {cluster:x}"));
            if self.target.data_dir.is_none() && self.target.name == "default" {
                self.target.name = name;
            }
            Founder { identity: data.identity(), cluster: data.cluster() }
        } else {
            self.target.founder()?
        };
        self.target.fill(&Image::open(data.database)?, &unapplied, founder, Revisions::default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_parent_of_a_bare_name_is_the_working_directory() {
        assert!(sync_parent(Path::new("backup.db")).is_ok());
        assert!(sync_parent(Path::new("missing/backup.db")).is_err());
    }
}
