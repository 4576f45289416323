//! `store move`: what can be done for a take-over while etcd still serves.
//!
//! The check has no rules of its own for flags, certificates and data: it calls the functions with
//! which a start refuses them. It adds two forecasts: of the disk space, and of the first election.

use std::{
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
    Etcd,
    etcd::open_locked,
    flags::{EtcdFlags, Parsed},
    locate,
    prepared::{PREPARED, Round},
};
use crate::{
    auth::Gate,
    config::{Config, Url},
    image::scan_versions,
    logging::in_full,
    offline::{Context, Failure, restore::failed},
    rpc::Dialer,
    tls::Tls,
};

/// Disk space that a preparation leaves to etcd: four segments of its log.
const SPARED_BYTES: u64 = 256 << 20;
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// Rough rates of a small machine, for the estimates.
const CONVERTED_BYTES_PER_SECOND: u64 = 100_000_000;
const CONVERTED_VERSIONS_PER_SECOND: u64 = 200_000;
const COUNTED_KEYS_PER_SECOND: u64 = 2_000_000;

#[derive(Debug, Subcommand)]
pub(in crate::offline) enum Move {
    /// Names all that would stop the take-over, and estimates the pause; changes nothing
    Check(EtcdFlags),
    /// Converts etcd's data ahead of time, so that the take-over converts only later writes
    Prepare(EtcdFlags),
}

impl Move {
    pub(in crate::offline) fn run(self, context: &Context) -> Result<(), Failure> {
        match self {
            Self::Check(flags) => check(flags.read()?),
            Self::Prepare(flags) => prepare(flags.read()?, context),
        }
    }
}

fn check(parsed: Parsed) -> Result<(), Failure> {
    let mut obstacles = parsed.refusals;
    if let Some(config) = &parsed.config {
        obstacles.extend(Gate::new(&config.auth, false).err().map(|error| in_full(&error)));
        for loaded in [Tls::for_clients(config, None), Tls::for_peers(config, None)] {
            obstacles.extend(loaded.err().map(|error| in_full(&error)));
        }
        if let Err(failure) = check_data(config, &mut obstacles) {
            obstacles.push(failure.text);
        }
    } else {
        Context::report("the data are not checked until the flags are accepted");
    }

    for warning in &parsed.warnings {
        writeln!(io::stdout(), "warning: {warning}")?;
    }
    for obstacle in &obstacles {
        writeln!(io::stdout(), "obstacle: {obstacle}")?;
    }
    if !obstacles.is_empty() {
        return Err(Failure::new("this member cannot be taken over as it is"));
    }
    Ok(writeln!(io::stdout(), "nothing stops the take-over of this member")?)
}

/// Prints the size and the estimates. An error is an obstacle behind which nothing can be checked.
fn check_data(config: &Config, obstacles: &mut Vec<String>) -> Result<(), Failure> {
    let (etcd, member) = open(config)?;
    let is_running = etcd.database.try_lock_shared().is_err();
    etcd.database.unlock()?;
    obstacles.extend(etcd.obstacles(is_running).iter().map(ToString::to_string));
    if is_running {
        obstacles.extend(silent_members(config, &etcd)?);
    }

    let mut versions = 0_u64;
    let mut bytes = 0_u64;
    scan_versions(&etcd.database, &mut |_, length| {
        versions += 1;
        bytes += length as u64;
    })?;

    // Pages are not full, and short values are stored twice.
    let needed = (2 * bytes).saturating_sub(directory_bytes(&member.join(PREPARED)));
    let room = Disk::of(&member)?.room_bytes();
    if room < needed {
        let [needed, room] = [needed, room].map(size::decimal);
        obstacles.push(format!("the conversion needs about {needed} of disk, and {room} are free"));
    }

    let elections = if etcd.small.only_member().is_some() { 0 } else { 2 };
    let start = 1 + (config.raft.election_timeout * elections).as_secs();
    let prepared = start + versions / COUNTED_KEYS_PER_SECOND;
    let whole =
        prepared + bytes / CONVERTED_BYTES_PER_SECOND + versions / CONVERTED_VERSIONS_PER_SECOND;
    Ok(writeln!(
        io::stdout(),
        "member {:x} of cluster {:x}: {versions} versions, {}\n\
         pause once etcd has stopped: about {whole} s, or {prepared} s right after `store move prepare`",
        etcd.log.node,
        etcd.log.cluster,
        size::decimal(bytes)
    )?)
}

fn directory_bytes(directory: &Path) -> u64 {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.metadata().ok()).map(|file| file.len()).sum()
}

/// An obstacle for each other member that cannot be reached as the store will call it.
fn silent_members(config: &Config, etcd: &Etcd) -> Result<Vec<String>, Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let dialer = Dialer::new(config);
    let mut obstacles = Vec::new();
    for (id, urls) in etcd.other_members() {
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

fn prepare(parsed: Parsed, context: &Context) -> Result<(), Failure> {
    let (Some(config), true) = (parsed.config, parsed.refusals.is_empty()) else {
        return Err(Failure::new(parsed.refusals.join("; ")));
    };
    let _lock = open_locked(&config.disk.data_dir.join("member"), context)?;
    let (etcd, member) = open(&config)?;
    enter_as_owner(&member)?;

    let round = Round {
        member: Path::new("."),
        database: &etcd.database,
        identity: etcd.identity(),
        spared_bytes: Some(SPARED_BYTES),
        report: Context::report,
    };
    let conversion = round.run()?;
    Ok(writeln!(
        io::stdout(),
        "prepared up to revision {}: {} new versions in {}",
        conversion.revision(),
        conversion.versions(),
        member.join(PREPARED).display()
    )?)
}

/// Opens etcd's data without their lock. Also returns the directory `member`.
fn open(config: &Config) -> Result<(Etcd, PathBuf), Failure> {
    let member = config.disk.data_dir.join("member");
    fs::read_dir(&member).map_err(|error| failed("open", &member, &error))?;
    let wal_dir = config.disk.wal_dir.clone().unwrap_or_else(|| member.join("wal"));
    let Some(path) = locate(&config.disk.data_dir, &wal_dir)? else {
        return Err(Failure::new(format!("{} has no etcd data to take over", member.display())));
    };

    let read = || -> Result<Etcd, Failure> {
        Etcd::read(File::open(&path).map_err(|error| failed("open", &path, &error))?, &wal_dir)
    };
    // A record that etcd is just appending to its log may look damaged.
    let etcd = read().or_else(|_| read()).or_else(|_| read())?;
    Ok((etcd, member))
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
