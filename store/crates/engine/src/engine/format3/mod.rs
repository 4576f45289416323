//! Reads the formats 1 to 3, and converts them.
//!
//! They kept all versions in redb, and the newest ones in [`runs`] beside it. The conversion writes a
//! whole new store, whose database then takes the old one's name. Until that rename nothing of the old
//! store has changed, so a conversion may be killed or run out of space at any moment.

pub(super) mod record;
mod runs;
mod tables;

use std::{sync::Arc, time::Duration};

use redb::{ReadOnlyTable, ReadableDatabase as _, ReadableTable as _};
use tokio::time::Instant;

pub(super) use self::runs::{has_runs, remove_runs};
use self::{
    runs::Spill,
    tables::{CUR, HIST, LEASE_KEYS, Metadata},
};
use super::{
    database::{Database, Pages, guarded},
    directory::{COPY, Directory},
    history::Visitor,
    layout::Layout,
    lease_keys,
    record::Head,
    writer::{Of, Writer},
};
use crate::{command::LeaseId, fault::Fault, logging, machine::rows::Version};

/// What a conversion leaves free on the disk, at most.
const SPARED_BYTES: u64 = 64 << 20;
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

/// A store of an older format.
pub(super) struct OldStore {
    /// As of the last spill.
    pub(super) metadata: Metadata,
    /// The last log entry that is in the database.
    pub(super) written: Option<u64>,
    spills: Vec<Spill>,
    hist: ReadOnlyTable<&'static record::HistKey, &'static [u8]>,
    cur: ReadOnlyTable<&'static [u8], &'static [u8]>,
    lease_keys: ReadOnlyTable<(i64, &'static [u8]), ()>,
    database: Arc<Database>,
}

impl OldStore {
    /// Verifies all pages, because their rows have no checksums: damage must not get a valid one.
    pub(super) fn open(directory: &Arc<Directory>) -> Result<Self, Fault> {
        let database = Database::open(directory, Pages::Verified)?;
        let read = guarded(directory, || Ok(database.redb().begin_read()?))?;
        let mut metadata = Metadata::read(&read)?;
        let written = metadata.state.applied;
        let spills = runs::read(directory, &mut metadata.state)?;
        let (hist, cur, lease_keys) =
            (read.open_table(HIST)?, read.open_table(CUR)?, read.open_table(LEASE_KEYS)?);
        Ok(Self { metadata, written, spills, hist, cur, lease_keys, database })
    }

    /// Visits the versions of the database, in order.
    pub(super) fn each_version(&self, visit: Visitor<'_>) -> Result<(), Fault> {
        for row in self.hist.iter()? {
            let (at, row) = row?;
            visit(&record::read_hist(record::read_hist_key(at.value()), row.value())?)?;
        }
        Ok(())
    }

    /// Visits the later versions, which are in runs.
    pub(super) fn each_spilled_version(&self, visit: Visitor<'_>) -> Result<(), Fault> {
        self.spills.iter().try_for_each(|spill| spill.each_version(&self.database.directory, visit))
    }

    /// Visits the keys of the database, in order.
    pub(super) fn each_head(
        &self,
        mut visit: impl FnMut(&[u8], Head<'_>) -> Result<(), Fault>,
    ) -> Result<(), Fault> {
        for row in self.cur.iter()? {
            let (key, row) = row?;
            visit(key.value(), record::read_cur(row.value())?)?;
        }
        Ok(())
    }

    fn copy_to(&self, writer: &mut Writer) -> Result<(), Fault> {
        let retained = self.metadata.state.sizes.retained();
        let (mut copied, mut reported) = (0, Instant::now());
        self.each_version(&mut |record| {
            copied += record.cost();
            if reported.elapsed() >= PROGRESS_INTERVAL {
                reported = Instant::now();
                let percent = (copied * 100 / retained.max(1)).min(99);
                logging::info!(percent, "converting the data to the new format");
            }
            writer.append(record).map(|()| true)
        })?;

        let (mut run, mut row) = (writer.new_run(None), Vec::new());
        self.each_head(|key, head| {
            head.write(&mut row);
            writer.push(&mut run, key, &row)
        })?;
        writer.add_run(Of::Keys, run)?;
        let mut last = writer.files().last().map_or(Version::NONE, |file| file.last());
        self.each_spilled_version(&mut |record| {
            let at = record.meta.at;
            if std::mem::replace(&mut last, at) >= at || at.main > self.metadata.state.revision {
                return Err(Fault::Damaged("the revisions in a run file are out of order".into()));
            }
            writer.append_newest(record).map(|()| true)
        })?;

        for row in self.lease_keys.iter()? {
            let (row, _) = row?;
            let (id, key) = row.value();
            lease_keys::write_key(writer, LeaseId(id), key, true)?;
        }
        writer.state = self.metadata.state.clone();
        (writer.installed, writer.swept) = (self.metadata.installed, self.metadata.swept);
        writer.commit()?;

        writer.recount(&|_| false)?;
        writer.commit().map(drop)
    }
}

/// Replaces the directory's store, which has an older format.
pub(super) fn convert(directory: &Arc<Directory>, layout: Layout) -> Result<Writer, Fault> {
    let old = OldStore::open(directory)?;
    let bytes = old.metadata.state.sizes.retained();
    logging::info!(
        bytes,
        "converting the data to the new format, which earlier releases cannot read"
    );

    let convert = || {
        let mut writer =
            Writer::create(Database::create(directory, COPY)?, old.metadata.identity, layout)?;
        writer.remove_other_files()?;
        writer.spared_bytes = bytes.min(SPARED_BYTES);
        old.copy_to(&mut writer).inspect_err(|_| writer.discard(COPY))?;
        writer.spared_bytes = 0;
        Ok(writer)
    };
    let writer = convert().map_err(|fault| {
        drop(directory.remove(COPY));
        let what = format!(
            "convert the data to the new format, which needs up to {} MB of free disk; they are \
             unchanged, and the former release still opens them",
            (bytes + bytes.min(SPARED_BYTES)).div_ceil(1_000_000)
        );
        match fault {
            Fault::Io { source, .. } => Fault::Io { what, source },
            Fault::Database(error) => Fault::io(what, std::io::Error::other(error)),
            other => other,
        }
    })?;

    drop(old);
    directory.adopt(COPY)?;
    logging::info!("converted the data");
    Ok(writer)
}
