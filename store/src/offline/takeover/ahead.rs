//! `store move`: what can be done for a take-over while etcd still serves.
//!
//! The check has no rules of its own for flags, certificates and data: it calls the functions with
//! which a start refuses them. It adds two forecasts: of the disk space, and of the first election.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File},
    io::{self, Write as _},
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    time::Duration,
};

use base::{disk::Disk, size};
use clap::Subcommand;
use nix::unistd::{Gid, Uid, geteuid, setgid, setgroups, setuid};

use super::{
    ETCD_DATABASE, Etcd, TakeoverError,
    etcd::{is_locked, open_locked},
    flags::{EtcdFlags, Parsed},
    follow::Preparation,
    locate,
    prepared::PREPARED,
};
use crate::{
    auth::Gate,
    config::{Config, Url},
    image::{SmallBuckets, read_etcd_log, scan_versions},
    logging::in_full,
    offline::{Context, Failure, restore::failed},
    rpc::Dialer,
    tls::Tls,
};

const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// Rough rates of a small machine, for the estimates.
const CONVERTED_BYTES_PER_SECOND: u64 = 100_000_000;
const CONVERTED_VERSIONS_PER_SECOND: u64 = 200_000;

#[derive(Debug, Subcommand)]
pub(in crate::offline) enum Move {
    /// Names all that would stop the take-over, and estimates the pause; changes nothing
    Check(EtcdFlags),
    /// Converts etcd's data ahead of time, so that the take-over converts only later writes
    Prepare {
        /// Keep up with etcd until it has stopped or the store starts, and say when to stop etcd
        #[arg(long)]
        follow: bool,
        #[command(flatten)]
        etcd: EtcdFlags,
    },
}

impl Move {
    pub(in crate::offline) fn run(self, context: &Context) -> Result<(), Failure> {
        match self {
            Self::Check(flags) => check(flags.read()?),
            Self::Prepare { follow, etcd } => prepare(etcd.read()?, follow, context),
        }
    }
}

fn check(parsed: Parsed) -> Result<(), Failure> {
    let mut obstacles = parsed.refusals;
    if let Some(config) = &parsed.config {
        obstacles.extend(Gate::new(&config.auth, false).err().map(|error| in_full(&error)));
        obstacles.extend(Tls::errors(config).iter().map(|error| in_full(error)));
        if let Err(failure) = check_data(config, &mut obstacles) {
            obstacles.push(failure.text);
        }
    } else {
        Context::report("certificates and data are not checked: their paths are unknown");
    }

    for warning in &parsed.warnings {
        writeln!(io::stdout(), "warning: {warning}")?;
    }
    let mut printed = BTreeSet::new();
    for obstacle in obstacles.iter().filter(|obstacle| printed.insert(*obstacle)) {
        writeln!(io::stdout(), "obstacle: {obstacle}")?;
    }
    if !obstacles.is_empty() {
        return Err(Failure::new("this member cannot be taken over as it is"));
    }
    Ok(writeln!(io::stdout(), "nothing stops the take-over of this member")?)
}

/// Prints the size and the estimates. An error is an obstacle behind which nothing can be checked.
fn check_data(config: &Config, obstacles: &mut Vec<String>) -> Result<(), Failure> {
    let member = config.disk.data_dir.join("member");
    let live = config.disk.data_dir.join(ETCD_DATABASE);
    let path = match find_database(config) {
        Err(failure) if live.is_file() => {
            obstacles.push(failure.text);
            live
        }
        found => found?,
    };
    let database = File::open(&path).map_err(|error| failed("open", &path, &error))?;

    let is_running = is_locked(&path);
    let peers = match read_etcd(config, &path) {
        Ok(etcd) => {
            writeln!(io::stdout(), "member {:x} of cluster {:x}", etcd.log.node, etcd.log.cluster)?;
            obstacles.extend(etcd.obstacles(is_running).iter().map(ToString::to_string));
            etcd.other_members()
        }
        Err(failure) => {
            obstacles.push(failure.text);
            check_readable_part(config, &database, obstacles)
        }
    };
    if is_running {
        obstacles.extend(silent_members(config, &peers)?);
    }

    let mut versions = 0_u64;
    let mut bytes = 0_u64;
    let scanned = scan_versions(&database, &mut |_, length| {
        versions += 1;
        bytes += length as u64;
    });
    if scanned.is_err() {
        bytes = database.metadata()?.len();
    }

    // Pages are not full, and short values are stored twice.
    let needed = (2 * bytes).saturating_sub(directory_bytes(&member.join(PREPARED)));
    let room = Disk::of(&member)?.room_bytes();
    if room < needed {
        let [needed, room] = [needed, room].map(size::decimal);
        obstacles.push(format!("the conversion needs about {needed} of disk, and {room} are free"));
    }
    scanned?;

    let elections = if peers.is_empty() { 0 } else { 2 };
    let prepared = 1 + (config.raft.election_timeout * elections).as_secs();
    let whole =
        prepared + bytes / CONVERTED_BYTES_PER_SECOND + versions / CONVERTED_VERSIONS_PER_SECOND;
    Ok(writeln!(
        io::stdout(),
        "{versions} versions, {}\n\
         pause once etcd has stopped: about {whole} s, or {prepared} s with `store move prepare --follow`",
        size::decimal(bytes)
    )?)
}

/// Checks the log if the database is damaged, and else the membership. Returns all known members.
fn check_readable_part(
    config: &Config,
    database: &File,
    obstacles: &mut Vec<String>,
) -> BTreeMap<u64, Vec<String>> {
    let Ok(small) = SmallBuckets::read_live(database) else {
        let last_segment = read_etcd_log(&wal_dir(config), u64::MAX);
        obstacles.extend(last_segment.err().map(|error| in_full(&error)));
        return BTreeMap::new();
    };
    if small.has_learner() {
        obstacles.push(TakeoverError::OneOfSeveral.to_string());
    }
    small.peer_urls()
}

fn directory_bytes(directory: &Path) -> u64 {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.metadata().ok()).map(|file| file.len()).sum()
}

/// An obstacle for each other member that cannot be reached as the store will call it.
fn silent_members(
    config: &Config,
    peers: &BTreeMap<u64, Vec<String>>,
) -> Result<Vec<String>, Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let dialer = Dialer::new(config);
    let mut obstacles = Vec::new();
    for (id, urls) in peers {
        let mut parsed = urls.iter().filter_map(|url| Url::parse(url).ok());
        if !parsed.any(|url| runtime.block_on(dialer.is_etcd(&url, PROBE_TIMEOUT))) {
            obstacles.push(format!(
                "member {id:x} does not answer at {}, and the first election waits for all members: \
                 start it, remove it, or check the peer certificates",
                urls.join(",")
            ));
        }
    }
    Ok(obstacles)
}

fn prepare(parsed: Parsed, follows: bool, context: &Context) -> Result<(), Failure> {
    let (Some(config), true) = (parsed.config, parsed.refusals.is_empty()) else {
        return Err(Failure::new(parsed.refusals.join("; ")));
    };
    let member = config.disk.data_dir.join("member");
    if is_locked(&member) {
        let member = member.display();
        return Err(Failure::new(format!(
            "{member} is in use by another `store move prepare`, or by a starting store"
        )));
    }
    let lock = open_locked(&member, context)?;
    let path = find_database(&config)?;
    let preparation = Preparation {
        _lock: lock,
        database: path.strip_prefix(&member)?.to_owned(),
        identity: read_etcd(&config, &path)?.identity(),
        context: context.clone(),
        follows,
    };
    enter_as_owner(&member)?;

    let Some(conversion) = preparation.run()? else {
        return Ok(writeln!(io::stdout(), "the store has started, and converts the rest")?);
    };
    Ok(writeln!(
        io::stdout(),
        "prepared up to revision {}: {} new versions in {}",
        conversion.revision(),
        conversion.versions(),
        member.join(PREPARED).display()
    )?)
}

fn wal_dir(config: &Config) -> PathBuf {
    config.disk.wal_dir.clone().unwrap_or_else(|| config.disk.data_dir.join("member/wal"))
}

/// The etcd database that a start would take over.
fn find_database(config: &Config) -> Result<PathBuf, Failure> {
    let member = config.disk.data_dir.join("member");
    fs::read_dir(&member).map_err(|error| failed("open", &member, &error))?;
    locate(&config.disk.data_dir, &wal_dir(config))?
        .ok_or_else(|| Failure::new(format!("{} has no etcd data to take over", member.display())))
}

/// Opens etcd's data without their lock.
fn read_etcd(config: &Config, path: &Path) -> Result<Etcd, Failure> {
    let read = || -> Result<Etcd, Failure> {
        let database = File::open(path).map_err(|error| failed("open", path, &error))?;
        Etcd::read(database, &wal_dir(config))
    };
    // A record that etcd is just appending to its log may look damaged.
    read().or_else(|_| read()).or_else(|_| read())
}

/// Changes to a directory and becomes its owner, so that the server can use the new files. The
/// owner may have no access to the directories above, as with a container's volume.
fn enter_as_owner(directory: &Path) -> Result<(), Failure> {
    std::env::set_current_dir(directory).map_err(|error| failed("enter", directory, &error))?;
    let found = fs::metadata(".")?;
    let owner = Uid::from_raw(found.uid());
    if owner == geteuid() {
        return Ok(());
    }
    let group = Gid::from_raw(found.gid());
    setgroups(&[]).and_then(|()| setgid(group)).and_then(|()| setuid(owner)).map_err(|_| {
        Failure::new(format!(
            "run this as root or as user {owner}, who owns {}",
            directory.display()
        ))
    })
}
