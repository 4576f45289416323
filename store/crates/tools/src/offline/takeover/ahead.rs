//! `store move`: what can be done for a take-over while etcd still serves.

use std::{
    fs::{self, File},
    io::{self, Write as _},
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    thread,
    time::Duration,
};

use clap::Subcommand;
use nix::unistd::{Gid, Uid, geteuid, setgid, setgroups, setuid};
use store_config::Config;

use super::{
    Etcd, check,
    etcd::{is_locked, open_locked},
    flags::{EtcdFlags, Parsed},
    follow::Preparation,
    locate,
    prepared::PREPARED,
    rehearsal,
};
use crate::offline::{Context, Failure, restore::failed};

/// Twice the time after which etcd commits its database.
const REREAD_PAUSE: Duration = Duration::from_millis(200);
const REREADS_MAX: u32 = 3;

#[derive(Debug, Subcommand)]
pub(in crate::offline) enum Move {
    /// Rehearses the take-over, names all that would stop it, and estimates the pause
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
            Self::Check(flags) => check::run(flags.read()?, context),
            Self::Prepare { follow, etcd } => prepare(etcd.read()?, follow, context),
        }
    }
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
    rehearsal::remove_remains(&member);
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

pub(super) fn wal_dir(config: &Config) -> PathBuf {
    config.disk.wal_dir.clone().unwrap_or_else(|| config.disk.data_dir.join("member/wal"))
}

/// The etcd database that a start would take over.
pub(super) fn find_database(config: &Config) -> Result<PathBuf, Failure> {
    let member = config.disk.data_dir.join("member");
    fs::read_dir(&member).map_err(|error| failed("open", &member, &error))?;
    locate(&config.disk.data_dir, &wal_dir(config))?
        .ok_or_else(|| Failure::new(format!("{} has no etcd data to take over", member.display())))
}

/// Opens etcd's data without their lock.
pub(super) fn read_etcd(config: &Config, path: &Path) -> Result<Etcd, Failure> {
    let read = || -> Result<Etcd, Failure> {
        let database = File::open(path).map_err(|error| failed("open", path, &error))?;
        Etcd::read(database, path, &wal_dir(config))
    };
    // A record that etcd is just appending may look damaged, and its database lags behind its log.
    for _ in 0..REREADS_MAX {
        match read() {
            Ok(etcd) if etcd.obstacles().is_empty() => return Ok(etcd),
            _ => thread::sleep(REREAD_PAUSE),
        }
    }
    read()
}

/// Changes to a directory and becomes its owner, so that the server can use the new files. The
/// owner may have no access to the directories above, as with a container's volume.
pub(super) fn enter_as_owner(directory: &Path) -> Result<(), Failure> {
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
