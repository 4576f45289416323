//! The one writer of the engine's files.
//!
//! Versions go to the end of the history, and rows into new runs. None of that counts before
//! [`Writer::commit`], whose transaction writes the *manifest*: the files and runs that make up the
//! store, and the log entry that they are complete up to. What is in no manifest is dropped at the next
//! start. So a crash leaves exactly the last commit.

use std::sync::Arc;

use prost::Message;

use super::{
    base::{Base, Stored},
    checkpoint_state::{self, CheckpointState},
    counts::Counts,
    database::{Changes, Database, TRANSACTION_BYTES},
    directory::{COPY, Directory, HISTORY, numbered},
    history::{Appender, History, HistoryFile},
    index::{Index, Run, RunSummary, RunWriter, Runs},
    layout::Layout,
    lease_keys,
    record::{Head, Record},
};
use crate::{
    command::{KeyRange, LeaseId, Revision},
    fault::Fault,
    machine::rows::Version,
};

/// Unsorted rows are made a run when they take this much memory.
const UNSORTED_BYTES_MAX: usize = 16 << 20;
/// The memory of such a row beside its bytes.
const UNSORTED_ROW_BYTES: usize = 80;

/// The cluster and member that own the data; fixed when the database is created.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Identity {
    pub cluster: u64,
    pub member: u64,
}

#[derive(Message)]
struct Manifest {
    #[prost(uint64, tag = "1")]
    cluster: u64,
    #[prost(uint64, tag = "2")]
    member: u64,
    #[prost(uint64, optional, tag = "3")]
    installed: Option<u64>,
    #[prost(sint64, tag = "4")]
    swept: i64,
    #[prost(uint64, repeated, tag = "5")]
    files: Vec<u64>,
    #[prost(message, repeated, tag = "6")]
    key_runs: Vec<RunSummary>,
    #[prost(message, repeated, tag = "7")]
    lease_runs: Vec<RunSummary>,
    /// The state without users and counts, which are large and change rarely.
    #[prost(bytes = "vec", tag = "8")]
    state: Vec<u8>,
    #[prost(bytes = "vec", tag = "9")]
    loading: Vec<u8>,
}

/// One of the two indexes.
#[derive(Clone, Copy)]
pub(super) enum Of {
    Keys,
    Leases,
}

/// Rows for an index that are in no run yet. Of two with one key the later counts.
#[derive(Default)]
struct Unsorted {
    rows: Vec<(Vec<u8>, Vec<u8>)>,
    bytes: usize,
}

pub(super) struct Writer {
    pub(super) database: Arc<Database>,
    pub(super) layout: Layout,
    pub(super) identity: Identity,
    /// The last log entry of the snapshot or backup that the store began as, if it did.
    pub(super) installed: Option<u64>,
    /// All versions that a compaction at this revision forgets are marked or gone.
    pub(super) swept: Revision,
    /// What the next commit records beside versions and leases.
    pub(super) state: CheckpointState,
    /// The progress of an unfinished [load](super::load), or nothing.
    pub(super) loading: Vec<u8>,
    /// Bytes to leave free on the disk, if this store is not in use yet.
    pub(super) spared_bytes: u64,
    /// The files that no longer grow, oldest first.
    pub(super) sealed: Vec<Arc<HistoryFile>>,
    /// The newest file, and the cost at which it is full.
    appender: Option<(Appender, u64)>,
    indexes: [(Runs, Unsorted); 2],
    next_run: u64,
    changes: Changes,
    /// The last commit, and its state.
    pub(super) stored: Arc<Stored>,
    committed: CheckpointState,
}

impl Writer {
    /// Makes an empty store in a database without tables.
    pub(super) fn create(
        database: Arc<Database>,
        identity: Identity,
        layout: Layout,
    ) -> Result<Self, Fault> {
        let Identity { cluster, member } = identity;
        let state = checkpoint_state::encode(&CheckpointState::empty(), None);
        let mut changes = Changes::default();
        changes.put("details", &state);
        let manifest = Manifest { cluster, member, swept: -1, state, ..Manifest::default() };
        changes.put("manifest", &manifest.encode_to_vec());
        database.commit(&changes)?;
        Self::open(database, layout)
    }

    /// Reads the last commit. Changes nothing on the disk.
    pub(super) fn open(database: Arc<Database>, layout: Layout) -> Result<Self, Fault> {
        let commit = database.read()?;
        let decode = |bytes: &[u8], before: &CheckpointState| {
            checkpoint_state::decode(bytes, before).ok().map(|(_, state)| state)
        };
        let details = commit.record("details", |bytes| decode(bytes, &CheckpointState::empty()))?;
        let (state, manifest) = commit.record("manifest", |bytes| {
            let manifest = Manifest::decode(bytes).ok()?;
            Some((decode(&manifest.state, &details)?, manifest))
        })?;

        let files = manifest.files.iter().map(|number| HistoryFile::load(*number, &commit));
        let sealed = files.collect::<Result<Vec<_>, _>>()?;
        let load = |runs: &[RunSummary]| {
            runs.iter().map(|run| Run::load(*run, &commit)).collect::<Result<Vec<_>, _>>()
        };
        let (keys, leases) = (load(&manifest.key_runs)?, load(&manifest.lease_runs)?);

        let mut changes = Changes::default();
        let tables = commit.runs()?;
        for number in &tables {
            if !keys.iter().chain(&leases).any(|run| run.summary.number == *number) {
                drop_run(*number, &mut changes);
            }
        }

        let swept = Revision(manifest.swept);
        let stored = Arc::new(Stored {
            keys: Index::open(&keys, &commit)?,
            leases: Index::open(&leases, &commit)?,
            history: History { files: sealed.clone(), commit },
            swept,
        });
        Ok(Self {
            database,
            layout,
            identity: Identity { cluster: manifest.cluster, member: manifest.member },
            installed: manifest.installed,
            swept,
            committed: state.clone(),
            state,
            loading: manifest.loading,
            spared_bytes: 0,
            sealed,
            appender: None,
            indexes: [keys, leases].map(|runs| (Runs::new(runs), Unsorted::default())),
            next_run: tables.iter().max().map_or(0, |last| last + 1),
            changes,
            stored,
        })
    }

    /// The numbers of the history files that a database names.
    pub(super) fn file_numbers(database: &Arc<Database>) -> Result<Vec<u64>, Fault> {
        database.read()?.record("manifest", |bytes| Some(Manifest::decode(bytes).ok()?.files))
    }

    pub(super) fn directory(&self) -> &Arc<Directory> {
        &self.database.directory
    }

    /// The last commit, for readers.
    pub(super) fn base(&self) -> Arc<Base> {
        Base::new(Arc::clone(&self.stored), self.committed.revision)
    }

    /// All files of the history, oldest first.
    pub(super) fn files(&self) -> impl Iterator<Item = &Arc<HistoryFile>> {
        self.sealed.iter().chain(self.appender.as_ref().map(|(appender, _)| &appender.file))
    }

    /// Marks versions as dead, each with its cost. They need not be there any more.
    pub(super) fn mark(&mut self, mut marks: Vec<(Version, u64)>) {
        marks.sort_unstable();
        let newest = self.appender.as_mut().map(|(appender, _)| &mut appender.file);
        for file in self.sealed.iter_mut().chain(newest) {
            let first = marks.partition_point(|(at, _)| *at < file.first());
            let of_file = &marks[first..marks.partition_point(|(at, _)| *at <= file.last())];
            if !of_file.is_empty() {
                Arc::make_mut(file).mark(of_file, &mut self.changes);
            }
        }
    }

    /// The cost at which a file that is begun now is full.
    pub(super) fn file_cost(&self) -> u64 {
        self.layout.file_cost(self.files().map(|file| file.summary.cost).sum())
    }

    /// Adds a version that is newer than all others.
    pub(super) fn append(&mut self, record: &Record<'_>) -> Result<(), Fault> {
        if self.appender.as_ref().is_some_and(|(it, full)| it.file.summary.cost >= *full) {
            self.seal()?;
        }
        if self.appender.is_none() {
            let last = self.sealed.last().map(|file| file.last());
            assert!(last < Some(record.meta.at), "the files of the history ascend");
            let full = self.file_cost();
            self.spare(full.min(self.spared_bytes))?;
            self.appender =
                Some((Appender::create(self.directory(), self.layout.block_bytes)?, full));
        }
        self.appender.as_mut().expect("it was just made").0.push(record)
    }

    /// Ends the newest file.
    pub(super) fn seal(&mut self) -> Result<(), Fault> {
        let Some((mut appender, _)) = self.appender.take() else { return Ok(()) };
        let synced = appender.sync();
        self.sealed.push(appender.file);
        synced
    }

    /// Fails if writing `bytes` would take the room that is to stay free.
    fn spare(&self, bytes: u64) -> Result<(), Fault> {
        match self.spared_bytes {
            0 => Ok(()),
            spared => self.directory().require_free(bytes + spared),
        }
    }

    pub(super) fn runs(&mut self, of: Of) -> &mut Runs {
        &mut self.indexes[of as usize].0
    }

    /// Tombstones before this revision are forgotten.
    fn horizon(&self) -> Revision {
        self.committed.compacted.max(Revision::FIRST)
    }

    /// Begins a run; see [`RunWriter::new`].
    pub(super) fn new_run(&mut self, rows_max: Option<u64>) -> RunWriter {
        self.next_run += 1;
        RunWriter::new(self.next_run - 1, rows_max, self.layout.index_block_bytes(), self.horizon())
    }

    /// Adds a row to a run that is being written, in bounded memory.
    pub(super) fn push(
        &mut self,
        run: &mut RunWriter,
        key: &[u8],
        row: &[u8],
    ) -> Result<(), Fault> {
        run.push(key, row, &mut self.changes);
        self.flush_if_large()
    }

    /// Makes a run the newest of an index.
    pub(super) fn add_run(&mut self, of: Of, run: RunWriter) -> Result<(), Fault> {
        self.sort(of)?;
        if let Some(run) = run.finish(&mut self.changes) {
            self.runs(of).runs.insert(0, run);
        }
        Ok(())
    }

    /// Gives up a run that is being written.
    pub(super) fn abandon(&mut self, run: &RunWriter) {
        drop_run(run.number(), &mut self.changes);
    }

    /// Sets the row of a key. Keys may come in any order.
    pub(super) fn insert(&mut self, of: Of, key: Vec<u8>, row: Vec<u8>) -> Result<(), Fault> {
        let unsorted = &mut self.indexes[of as usize].1;
        unsorted.bytes += key.len() + row.len() + UNSORTED_ROW_BYTES;
        unsorted.rows.push((key, row));
        if unsorted.bytes >= UNSORTED_BYTES_MAX { self.sort(of) } else { Ok(()) }
    }

    /// Adds a version to the history, and makes it the newest of its key.
    pub(super) fn append_newest(&mut self, record: &Record<'_>) -> Result<(), Fault> {
        self.append(record)?;
        let mut row = Vec::new();
        Head::new(record.meta, record.value).write(&mut row);
        self.insert(Of::Keys, record.key.to_vec(), row)
    }

    /// Makes a run of the unsorted rows.
    fn sort(&mut self, of: Of) -> Result<(), Fault> {
        let mut rows = std::mem::take(&mut self.indexes[of as usize].1).rows;
        if rows.is_empty() {
            return Ok(());
        }
        rows.sort_by(|one, other| one.0.cmp(&other.0));

        let mut run = self.new_run(Some(rows.len() as u64));
        for of_key in rows.chunk_by(|one, next| one.0 == next.0) {
            let (key, row) = &of_key[of_key.len() - 1];
            self.push(&mut run, key, row)?;
        }
        self.add_run(of, run)
    }

    /// Whether [`Self::merge`] has something to do.
    pub(super) fn has_to_merge(&self) -> bool {
        self.is_merging() || self.indexes.iter().any(|(runs, _)| self.due(runs).is_some())
    }

    pub(super) fn is_merging(&self) -> bool {
        self.indexes.iter().any(|(runs, _)| runs.is_merging())
    }

    /// How many runs to merge now. While the disk has no room for a large merge, smaller ones go on.
    fn due(&self, runs: &Runs) -> Option<usize> {
        let mut count_max = runs.runs.len();
        loop {
            let count = runs.due(count_max, self.horizon(), self.layout.block_bytes)?;
            let bytes = runs.runs[..count].iter().map(|run| run.summary.bytes).sum();
            if self.directory().require_room(bytes).is_ok() {
                return Some(count);
            }
            count_max = count.checked_sub(1)?;
        }
    }

    /// Begins the merges that are due, and takes each merge up to `rows` further. No run may have been
    /// added since the last commit.
    pub(super) fn merge(&mut self, rows: usize) -> Result<(), Fault> {
        let stored = Arc::clone(&self.stored);
        for (of, index) in [(Of::Keys, &stored.keys), (Of::Leases, &stored.leases)] {
            let mut runs = std::mem::take(self.runs(of));
            if let Some(count) = self.due(&runs) {
                runs.begin(count, |rows_max| self.new_run(rows_max));
            }
            let stepped = runs.step(index, rows, &mut self.changes);
            *self.runs(of) = runs;
            stepped?;
        }
        self.flush_if_large()
    }

    /// Writes blocks that no manifest names yet, to free their memory.
    fn flush_if_large(&mut self) -> Result<(), Fault> {
        if self.changes.bytes() < TRANSACTION_BYTES {
            return Ok(());
        }
        self.spare(self.changes.bytes() as u64)?;
        self.database.commit(&std::mem::take(&mut self.changes))
    }

    /// Counts the committed keys anew. Those whose lease `exists` are attached to it.
    pub(super) fn recount(&mut self, exists: &dyn Fn(LeaseId) -> bool) -> Result<(), Fault> {
        let mut counts = Counts::default();
        let mut cursor = self.stored.keys.cursor(&KeyRange::all())?;
        while let Some((key, row)) = cursor.row() {
            let meta = Head::read(row)?.meta;
            if !meta.is_tombstone() {
                counts.push(key);
                if meta.lease != LeaseId::NONE && exists(meta.lease) {
                    lease_keys::write_key(self, meta.lease, key, true)?;
                }
            }
            cursor.advance()?;
        }
        self.state.counts = counts;
        Ok(())
    }

    /// Whether a merge or compaction has changed what the manifest says.
    pub(super) fn is_rearranged(&self) -> bool {
        let Stored { keys, leases, history, swept } = &*self.stored;
        let runs = self.indexes.iter().flat_map(|(runs, _)| &runs.runs);
        *swept != self.swept
            || !runs.map(Arc::as_ptr).eq(keys.runs().chain(leases.runs()).map(Arc::as_ptr))
            || !self.files().map(Arc::as_ptr).eq(history.files.iter().map(Arc::as_ptr))
    }

    /// Makes everything durable. Returns the files that it has removed, which are slow to close.
    pub(super) fn commit(&mut self) -> Result<Vec<Arc<HistoryFile>>, Fault> {
        lease_keys::write_changes(self)?;
        self.sort(Of::Keys)?;
        self.sort(Of::Leases)?;
        if let Some((appender, _)) = &mut self.appender {
            appender.sync()?;
        }

        let files: Vec<_> = self.files().cloned().collect();
        let removed = self.record_differences(&files);
        let manifest = self.manifest().encode_to_vec();
        self.changes.put("manifest", &manifest);
        self.spare(self.changes.bytes() as u64)?;
        self.database.commit(&std::mem::take(&mut self.changes))?;

        self.committed = self.state.clone();
        self.read_commit(files)?;
        removed.iter().try_for_each(|file| self.directory().remove(&file.name()))?;
        Ok(removed)
    }

    /// Adds to the changes what differs from the last commit. Returns the files that are gone.
    fn record_differences(&mut self, files: &[Arc<HistoryFile>]) -> Vec<Arc<HistoryFile>> {
        let Stored { keys, leases, history, .. } = &*self.stored;
        for file in
            files.iter().filter(|file| !history.files.iter().any(|it| Arc::ptr_eq(it, file)))
        {
            file.save(&mut self.changes);
        }
        let mut removed = history.files.clone();
        removed.retain(|old| files.iter().all(|file| file.number != old.number));
        removed.iter().for_each(|file| file.forget(&mut self.changes));

        for old in keys.runs().chain(leases.runs()) {
            if !self.indexes.iter().any(|(runs, _)| runs.runs.iter().any(|it| Arc::ptr_eq(it, old)))
            {
                drop_run(old.summary.number, &mut self.changes);
            }
        }
        if self.state.has_other_details_than(&self.committed) {
            self.changes.put("details", &checkpoint_state::encode(&self.state, None));
        }
        removed
    }

    fn manifest(&self) -> Manifest {
        let [key_runs, lease_runs] = self
            .indexes
            .each_ref()
            .map(|(runs, _)| runs.runs.iter().map(|run| run.summary).collect());
        Manifest {
            cluster: self.identity.cluster,
            member: self.identity.member,
            installed: self.installed,
            swept: self.swept.0,
            files: self.files().map(|file| file.number).collect(),
            key_runs,
            lease_runs,
            state: checkpoint_state::encode(&self.state, Some(&self.state)),
            loading: self.loading.clone(),
        }
    }

    fn read_commit(&mut self, files: Vec<Arc<HistoryFile>>) -> Result<(), Fault> {
        let commit = self.database.read()?;
        let [(keys, _), (leases, _)] = &self.indexes;
        self.stored = Arc::new(Stored {
            keys: Index::open(&keys.runs, &commit)?,
            leases: Index::open(&leases.runs, &commit)?,
            history: History { files, commit },
            swept: self.swept,
        });
        Ok(())
    }

    /// The bytes of all runs.
    pub(super) fn index_bytes(&self) -> u64 {
        self.indexes.iter().flat_map(|(runs, _)| &runs.runs).map(|run| run.summary.bytes).sum()
    }

    /// Copies the database beside the one in use, without its free pages. After an error the store
    /// can go on as it is.
    pub(super) fn copy_database(
        &self,
        go_on: &dyn Fn() -> Result<(), Fault>,
    ) -> Result<Arc<Database>, Fault> {
        let directory = self.directory();
        directory.require_room(self.index_bytes())?;
        let copy = || {
            let copy = Database::create(directory, COPY)?;
            self.database.read()?.copy_to(&copy, go_on)?;
            Ok(copy)
        };
        // What cannot be removed now is removed by the next start.
        copy().inspect_err(|_| drop(directory.remove(COPY)))
    }

    /// Goes on in that copy. Returns the former database, which is slow to close.
    pub(super) fn move_to(&mut self, copy: Arc<Database>) -> Result<Arc<Database>, Fault> {
        self.directory().adopt(COPY)?;
        let former = std::mem::replace(&mut self.database, copy);
        self.read_commit(self.stored.history.files.clone())?;
        Ok(former)
    }

    /// Removes the history files of the directory that are not this store's.
    pub(super) fn remove_other_files(&self) -> Result<(), Fault> {
        for number in self.directory().numbers(HISTORY)? {
            if self.files().all(|file| file.number != number) {
                self.directory().remove(&numbered(number, HISTORY))?;
            }
        }
        Ok(())
    }

    /// Removes a store that was never in use. What is left is removed by the next start.
    pub(super) fn discard(&self, draft: &str) {
        for name in self.files().map(|file| file.name()).chain([draft.to_owned()]) {
            drop(self.directory().remove(&name));
        }
    }
}

fn drop_run(number: u64, changes: &mut Changes) {
    changes.drop_run(number);
    changes.remove(Run::filter_record(number));
}
