//! Offline maintenance of a store: shrink it, check it, print it.
//!
//! Everything takes the directory's lock, so a running server is never disturbed, and none of it
//! makes a directory that is not there.

use std::{fmt::Write as _, fs, path::Path, sync::Arc};

pub use super::verify::Checked;
use super::{
    Engine, EngineConfig,
    database::{Database, Pages},
    directory::{DATABASE, Directory, Storage},
    layout::Layout,
    lease_keys::{ALL_KEYS, read_leases},
    opening,
    record::Head,
    verify::{self, Scope},
    writer::{Identity, Writer},
};
use crate::{
    command::{AlarmKind, Command, KeyRange},
    fault::Fault,
    limits::CACHE_BYTES,
    machine::rows::{Meta, Version},
};

/// Whether a directory holds a database.
#[must_use]
pub fn exists(directory: &Path) -> bool {
    directory.join(DATABASE).is_file()
}

/// Like [`exists`], but a directory that cannot be read is an error.
pub fn try_exists(directory: &Path) -> std::io::Result<bool> {
    match fs::metadata(directory.join(DATABASE)) {
        Ok(found) => Ok(found.is_file()),
        Err(error) => match error.kind() {
            std::io::ErrorKind::NotFound | std::io::ErrorKind::NotADirectory => Ok(false),
            _ => Err(error),
        },
    }
}

/// Whether a directory holds no member's identity. A database that cannot be read may hold one.
pub fn is_blank(directory: &Path) -> bool {
    let format = || Database::open(&lock(directory)?, Pages::Trusted)?.format();
    !exists(directory) || matches!(format(), Ok(None))
}

fn storage(directory: &Path) -> Result<Storage, Fault> {
    if !exists(directory) {
        let path = directory.display();
        return Err(Fault::Damaged(format!("{path} holds no database")));
    }
    Ok(Storage::Directory(directory.into()))
}

fn lock(directory: &Path) -> Result<Arc<Directory>, Fault> {
    Directory::open(storage(directory)?, CACHE_BYTES)
}

/// Gives back what the store does not need, and says how long its files were and are.
pub fn shrink(directory: &Path) -> Result<(u64, u64), Fault> {
    let mut config = EngineConfig::new(storage(directory)?, Identity::default());
    config.compact_rest = std::time::Duration::ZERO;
    let engine = Engine::open(config)?;
    let reader = engine.reader();
    let before = reader.view().sizes().file;
    reader.defragment_now()?;
    Ok((before, reader.view().sizes().file))
}

/// Reads all of a store and checks that it says the same everywhere. An older format stays as it is.
pub fn check(directory: &Path, progress: &mut dyn FnMut(u64)) -> Result<Checked, Fault> {
    verify::check(&lock(directory)?, Scope::Everything, progress)
}

/// The tables that [`dump`] can print. `cur` is the key index, and `hist` the history.
pub const TABLES: [&str; 9] =
    ["alarm", "auth_role", "auth_user", "cur", "hist", "lease", "lease_keys", "member", "meta"];

/// Prints one table, a line for each row; values as they are only on demand, for they may be secret.
pub fn dump(
    directory: &Path,
    table: &str,
    values: bool,
    line: &mut dyn FnMut(&str) -> bool,
) -> Result<(), Fault> {
    let writer = opening::open(&lock(directory)?, Identity::default(), Layout::default())?;
    let show = |value: &[u8]| {
        if values { value.escape_ascii().to_string() } else { format!("({} bytes)", value.len()) }
    };
    match table {
        "cur" => {
            let base = writer.base();
            let mut walk = base.walk(&KeyRange::all())?;
            while let Some((key, row)) = walk.row() {
                let Head { meta, value, .. } = Head::read(row)?;
                let value = value
                    .map_or_else(|| base.value(meta.at).map(|it| show(&it)), |it| Ok(show(it)))?;
                if meta.at != Version::NONE && !line(&version_line(&meta, key, &value)) {
                    break;
                }
                walk.advance()?;
            }
        }
        "hist" => {
            writer.stored.history.scan(Version::NONE, &mut |record| {
                Ok(line(&version_line(&record.meta, record.key, &show(record.value))))
            })?;
        }
        _ => drop(small_table(&writer, table)?.iter().all(|text| line(text))),
    }
    Ok(())
}

fn version_line(meta: &Meta, key: &[u8], value: &str) -> String {
    let Version { main, sub } = meta.at;
    let mut text = format!("{main}/{sub} {}", key.escape_ascii());
    let written = if meta.is_tombstone() {
        write!(text, " deleted")
    } else {
        let create = meta.create;
        let version = meta.version;
        let lease = meta.lease.0;
        write!(text, " create={create} version={version} lease={lease:x} value={value}")
    };
    written.expect("a string takes everything");
    let Version { main, sub } = meta.links.prev;
    write!(text, " prev={main}/{sub}").expect("a string takes everything");
    text
}

fn small_table(writer: &Writer, table: &str) -> Result<Vec<String>, Fault> {
    let state = &writer.state;
    let leases = || read_leases(&writer.stored.leases, ALL_KEYS);
    let mut lines = Vec::new();
    match table {
        "lease" => lines.extend(leases()?.iter().map(|(id, lease)| {
            format!("{:x} granted={} remaining={}", id.0, lease.ttl, lease.remaining)
        })),
        "lease_keys" => {
            for (id, lease) in leases()?.iter() {
                lines.extend(
                    lease.keys.iter().map(|key| format!("{:x} {}", id.0, key.escape_ascii())),
                );
            }
        }
        "alarm" => lines.extend(state.alarms.iter().map(|alarm| {
            let kind = if alarm.kind == AlarmKind::NoSpace { "NOSPACE" } else { "CORRUPT" };
            format!("{:x} {kind}", alarm.member.0)
        })),
        "member" => {
            let commands = state.members.iter().cloned().map(Command::MemberAttributes);
            lines.extend(commands.map(|command| format!("{command:?}")));
        }
        "auth_user" => lines.extend(state.auth.users().map(|user| format!("{user:?}"))),
        "auth_role" => {
            lines.extend(
                state.auth.roles().map(|(name, role)| format!("{:?}", (name, role.permissions()))),
            );
        }
        "meta" => lines.extend([
            format!("cluster {:x}", writer.identity.cluster),
            format!("member {:x}", writer.identity.member),
            format!("applied {:?}", state.applied),
            format!("revision {}", state.revision),
            format!("compacted {}", state.compacted),
            format!("{:?}", state.sizes),
            format!("{:?}", state.quota),
            format!("versions {}", writer.files().map(|file| file.summary.versions).sum::<u64>()),
        ]),
        _ => return Err(Fault::Damaged(format!("there is no table `{table}`"))),
    }
    Ok(lines)
}
