//! Opens a directory's store, and builds from it what readers and `apply` begin with.

use std::sync::Arc;

use super::{
    database::{Database, FORMAT, Pages},
    directory::{COPY, DATABASE, Directory, HISTORY, SNAPSHOT},
    format3,
    layout::Layout,
    lease_keys,
    shared::{Core, Current, Durable, Metadata},
    tables::Tables,
    writer::{Identity, Writer},
};
use crate::{
    fault::Fault,
    machine::{State, lease::Leases},
};

/// Opens the store, makes it, or converts it from an older format. What a crash has left is removed.
pub(super) fn open(
    directory: &Arc<Directory>,
    identity: Identity,
    layout: Layout,
) -> Result<Writer, Fault> {
    directory.remove(COPY)?;
    directory.remove(SNAPSHOT)?;
    // Whoever made a file may have been killed before its name was durable.
    directory.sync_names()?;

    let is_there = directory.has(DATABASE)?;
    let database = is_there.then(|| Database::open(directory, Pages::Trusted)).transpose()?;
    let format = database.as_ref().map(|database| database.format()).transpose()?.flatten();
    let writer = match (database, format) {
        (Some(database), Some(FORMAT)) => Writer::open(database, layout)?,
        (database, Some(_)) => {
            drop(database);
            format3::convert(directory, layout)?
        }
        (database, None) => {
            drop(database);
            if !directory.numbers(HISTORY)?.is_empty() || format3::has_runs(directory)? {
                return Err(
                    directory.damaged(DATABASE, "is missing or empty, but its history is there")
                );
            }
            Writer::create(Database::create(directory, DATABASE)?, identity, layout)?
        }
    };

    writer.remove_other_files()?;
    format3::remove_runs(directory)?;
    for file in writer.files() {
        let (name, length) = (file.name(), file.summary.length);
        let size = file.file.size().map_err(|error| directory.fault("measure", &name, error))?;
        if size < length {
            return Err(directory.damaged(&name, format!("has only {size} of its {length} bytes")));
        }
        // A checkpoint that was interrupted may have left much after the end.
        if size > length {
            file.file
                .set_size(length)
                .map_err(|error| directory.fault("truncate", &name, error))?;
        }
    }
    Ok(writer)
}

/// The initial state that readers and threads share.
pub(super) struct Contents {
    pub(super) core: Core,
    pub(super) current: Current,
    pub(super) durable: Durable,
}

impl Contents {
    /// Reads at most `lease_keys_max` keys of each lease.
    pub(super) fn of(
        writer: &Writer,
        bucket_keys: u64,
        lease_keys_max: u64,
    ) -> Result<Self, Fault> {
        let leases = lease_keys::read_leases(&writer.stored.leases, lease_keys_max)?;
        Ok(Self::with_leases(writer, bucket_keys, leases))
    }

    pub(super) fn with_leases(writer: &Writer, bucket_keys: u64, leases: Leases) -> Self {
        let stored = &writer.state;
        let state = State {
            revision: stored.revision,
            compacted: stored.compacted,
            sizes: stored.sizes,
            quota: stored.quota,
            alarms: stored.alarms.clone(),
            members: stored.members.iter().map(|member| (member.id, member.clone())).collect(),
            leases,
            auth: Arc::clone(&stored.auth),
        };
        let counts = stored.counts.clone().in_buckets_of(bucket_keys);
        let core = Core {
            state,
            counts,
            applied: stored.applied,
            raft: stored.raft.clone(),
            dirty: false,
        };

        let tables = Tables {
            active: Arc::default(),
            frozen: Vec::new(),
            base: writer.base(),
            recent: Arc::default(),
        };
        let current = Current {
            tables: Arc::new(tables),
            applied: core.applied,
            revision: stored.revision,
            compacted: stored.compacted,
            sizes: stored.sizes,
            counts: core.counts.clone(),
            metadata: Arc::new(Metadata::of(&core)),
        };
        Self { core, current, durable: stored.durable(writer.swept) }
    }
}
