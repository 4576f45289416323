//! The queue in front of the log, and the thread behind it.
//!
//! A caller submits records and a function to call when they are durable. The order of submission
//! is the order on disk, for votes and entries alike. The thread takes all that is queued (up to a
//! bound), writes it with one sync, calls the functions, and looks again.
//!
//! **Writing without the thread.** Waking the thread and being woken by it costs a lone client two
//! switches, more than the write itself costs the processor. A caller that has nothing better to do
//! than wait for its records therefore writes them itself ([`Wal::write_here`]) when the thread
//! sleeps and nothing is queued. It has taken the files before it releases the queue, so whatever
//! is submitted meanwhile comes after it on the disk too.
//!
//! The queue is bounded in bytes: submitting to a full queue blocks. In practice the proposer's own
//! bound on entries in flight is reached long before.
//!
//! Spares are filled with zeros by a second, short-lived thread, in steps with pauses, and only
//! once the first records were answered: a fresh node serves before it reserves.
//!
//! The locks are std's, because threads wait on them. `parking_lot` queues waiters in one table for
//! the whole process, which a member that the simulation kills could leave locked for the others.

use super::disk::Disk;
use super::index::{Index, Location};
use super::log::{self, Log};
use super::record::{self, Header, Record};
use super::timings::Timings;
use super::{Config, Entry, Fault, LogId, State};
use crate::logging;
use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError, Weak};
use std::thread::{self, JoinHandle};
use std::time::Duration;
use tokio::time::Instant;

/// Called once, on the thread that wrote the records, when they are durable or have failed.
pub type Done = Box<dyn FnOnce(Result<(), Fault>) + Send>;

/// Bytes of records that may wait; more make the submitter wait.
const QUEUE_BYTES_MAX: usize = 64 << 20;
/// Bytes of records that one write takes, beyond its first request.
const BATCH_BYTES_MAX: usize = 8 << 20;
/// The polling interval of a [`Wal::barrier`]: about one sync.
const BARRIER_PAUSE: Duration = Duration::from_micros(500);
/// The pause between steps of filling a spare, so that syncs of the log come first.
const PREPARE_PAUSE: Duration = Duration::from_millis(3);
/// Wait before retrying after a spare could not be filled.
const PREPARE_AGAIN: Duration = Duration::from_secs(30);

/// A running log. Clones share it; the thread ends with [`Wal::close`] or with the last clone.
#[derive(Clone)]
pub struct Wal {
    shared: Arc<Shared>,
    thread: Arc<Thread>,
}

/// The writer thread, joined when the last owner goes.
struct Thread {
    shared: Arc<Shared>,
    handle: Mutex<Option<JoinHandle<()>>>,
}

struct Shared {
    queue: Mutex<Queue>,
    /// The writer waits on this for work.
    work: Condvar,
    /// Submitters wait on this for room.
    room: Condvar,
    /// Lock order: `writer` before `queue`. With `queue` held, only `try_lock` this.
    writer: Mutex<Writer>,
    index: Arc<Mutex<Index>>,
    /// Requests up to this one are durable.
    completed: AtomicU64,
    /// The last index that the state machine's durable checkpoint covers, plus one; 0 for none.
    durable: AtomicU64,
    /// The first entry that the backup still needs; `u64::MAX` for none.
    kept_from: AtomicU64,
    counts: Counts,
    timings: Arc<Timings>,
}

/// The log's totals since it was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// Batches: one write and one `fdatasync` each.
    pub syncs: u64,
    pub records: u64,
    /// Time spent in writing and syncing.
    pub busy_nanos: u64,
}

#[derive(Default)]
struct Counts {
    syncs: AtomicU64,
    records: AtomicU64,
    busy_nanos: AtomicU64,
}

#[derive(Default)]
struct Queue {
    requests: VecDeque<Request>,
    bytes: usize,
    /// The number of the last request.
    submitted: u64,
    /// The newest commit hint, to be written with the next batch.
    committed: Option<LogId>,
    /// The writer waits for work. It is notified only then, since that costs a system call.
    idle: bool,
    /// A finished spare.
    spare: Option<String>,
    closed: bool,
    failed: Option<Fault>,
}

struct Request {
    records: Vec<Record>,
    bytes: usize,
    done: Option<Done>,
}

impl Request {
    fn is_probe(&self) -> bool {
        self.records.is_empty() && self.done.is_none()
    }
}

impl Wal {
    /// Opens the log and starts its thread.
    pub fn open(disk: Arc<dyn Disk>, config: Config) -> Result<Self, Fault> {
        let log = Log::open(disk, config)?;
        let shared = Arc::new(Shared {
            queue: Mutex::default(),
            work: Condvar::new(),
            room: Condvar::new(),
            index: log.index(),
            completed: AtomicU64::new(0),
            durable: AtomicU64::new(0),
            kept_from: AtomicU64::new(u64::MAX),
            counts: Counts::default(),
            timings: log.timings(),
            writer: Mutex::new(Writer { hinted: log.state().committed, log, filling: None }),
        });

        let run = shared.clone();
        let spawned = thread::Builder::new().name("wal".into()).spawn(move || {
            let _guard = AbortOnPanic("the log thread");
            run.write_all();
        });
        let thread = spawned.map_err(|error| Fault::Io {
            action: "start the thread of",
            file: "the log".to_owned(),
            error: Arc::new(error),
        })?;
        let thread = Thread { shared: shared.clone(), handle: Mutex::new(Some(thread)) };
        Ok(Self { shared, thread: Arc::new(thread) })
    }

    /// Queues records that become durable together and returns the request's number, to be
    /// compared with [`Wal::completed`].
    pub fn submit(&self, records: Vec<Record>, done: Option<Done>) -> u64 {
        let bytes: usize = records.iter().map(Record::span).sum();
        let mut queue = self.shared.lock();
        while queue.bytes > QUEUE_BYTES_MAX && !queue.closed && queue.failed.is_none() {
            queue = self.shared.room.wait(queue).unwrap_or_else(PoisonError::into_inner);
        }

        let refused = if queue.closed { Some(Fault::Closed) } else { queue.failed.clone() };
        if let Some(fault) = refused {
            drop(queue);
            if let Some(done) = done {
                done(Err(fault));
            }
            return u64::MAX;
        }

        queue.submitted += 1;
        queue.bytes += bytes;
        queue.requests.push_back(Request { records, bytes, done });
        let number = queue.submitted;
        let idle = queue.idle;
        drop(queue);

        if idle {
            self.shared.work.notify_one();
        }
        number
    }

    /// Like [`Self::submit`], but if the writer thread is idle, the caller writes the records
    /// itself and returns only when they are durable.
    pub fn write_here(&self, records: Vec<Record>, done: Done) -> u64 {
        let mut queue = self.shared.lock();
        let is_thread_idle =
            queue.idle && queue.requests.is_empty() && !queue.closed && queue.failed.is_none();
        let writer = if is_thread_idle { self.shared.writer.try_lock().ok() } else { None };
        let Some(mut writer) = writer else {
            drop(queue);
            return self.submit(records, Some(done));
        };

        queue.submitted += 1;
        let number = queue.submitted;
        let committed = queue.committed;
        drop(queue);

        let requests = vec![Request { records, bytes: 0, done: Some(done) }];
        let outcome = writer.write(&requests, committed, &self.shared.counts);
        drop(writer);
        self.shared.settle(requests, outcome);
        number
    }

    /// Queues records and waits until they are durable.
    pub fn submit_wait(&self, records: Vec<Record>) -> Result<(), Fault> {
        let (sender, receiver) = std::sync::mpsc::sync_channel(1);
        let done: Done = Box::new(move |outcome| drop(sender.send(outcome)));
        self.submit(records, Some(done));
        receiver.recv().unwrap_or(Err(Fault::Closed))
    }

    /// Queues a request that uses the disk and changes nothing, to see whether it completes.
    #[doc(hidden)]
    pub fn probe(&self) {
        self.submit(Vec::new(), None);
    }

    /// The number of the last request.
    #[doc(hidden)]
    pub fn submitted(&self) -> u64 {
        self.shared.lock().submitted
    }

    /// Requests up to this number are durable.
    pub fn completed(&self) -> u64 {
        self.shared.completed.load(Ordering::Acquire)
    }

    /// A function that waits until all that was submitted before its call is durable. It polls, so that
    /// writers have nobody more to wake, and does not keep the log open.
    pub fn barrier(&self) -> impl Fn() -> Result<(), Fault> + Send + Sync + use<> {
        let shared = Arc::downgrade(&self.shared);
        move || {
            let shared = shared.upgrade().ok_or(Fault::Closed)?;
            let submitted = shared.lock().submitted;
            while shared.completed.load(Ordering::Acquire) < submitted {
                shared.lock().failed.clone().map_or(Ok(()), Err)?;
                thread::sleep(BARRIER_PAUSE);
            }

            // A failed log refuses requests without counting them in `submitted`.
            let queue = shared.lock();
            queue.failed.clone().map_or(Ok(()), Err)
        }
    }

    /// Notes the last committed entry. The hint goes out with the next write, and causes none.
    pub fn hint_committed(&self, id: LogId) {
        let mut queue = self.shared.lock();
        queue.committed = queue.committed.max(Some(id));
    }

    /// Notes that the state machine's own durable checkpoint covers the log up to `index`.
    /// Only segments below it are ever let go, whatever was purged.
    pub fn covered(&self, index: u64) {
        self.shared.durable.fetch_max(index.saturating_add(1), Ordering::AcqRel);
    }

    /// The state that submitted records lead to, once the thread has reached them.
    pub fn state(&self) -> State {
        log::lock(&self.shared.index).state
    }

    /// How long the disk took so far.
    #[doc(hidden)]
    pub fn timings(&self) -> Arc<Timings> {
        Arc::clone(&self.shared.timings)
    }

    /// The log's totals since it was opened.
    pub fn counters(&self) -> Counters {
        let counts = &self.shared.counts;
        Counters {
            syncs: counts.syncs.load(Ordering::Relaxed),
            records: counts.records.load(Ordering::Relaxed),
            busy_nanos: counts.busy_nanos.load(Ordering::Relaxed),
        }
    }

    /// Reads entries `from..until` from the segments: as many as are there from the start of the
    /// range, and at least one, but no more than about `bytes_max`.
    pub fn read(&self, from: u64, until: u64, bytes_max: usize) -> Result<Vec<Entry>, Fault> {
        self.shared.read(from, until, bytes_max)
    }

    #[doc(hidden)]
    pub fn tail(&self) -> Tail {
        Tail(Arc::downgrade(&self.shared))
    }

    /// The first entry that [`Tail::keep_from`] asks to keep; `u64::MAX` for none.
    #[doc(hidden)]
    pub fn kept_from(&self) -> u64 {
        self.shared.kept_from.load(Ordering::Relaxed)
    }

    /// Writes what is queued, then ends the thread.
    pub fn close(&self) {
        self.thread.close();
    }
}

/// Lets the backup keep and read applied entries. It does not keep the log's files open.
#[derive(Clone)]
pub struct Tail(Weak<Shared>);

impl Tail {
    /// Asks Raft not to purge the entries from `first` on. Raft bounds how many bytes it keeps.
    #[doc(hidden)]
    pub fn keep_from(&self, first: Option<u64>) {
        if let Some(shared) = self.0.upgrade() {
            shared.kept_from.store(first.unwrap_or(u64::MAX), Ordering::Relaxed);
        }
    }

    /// Like [`Wal::read`]. A log that was dropped has no entries.
    #[doc(hidden)]
    pub fn read(&self, from: u64, until: u64, bytes_max: usize) -> Result<Vec<Entry>, Fault> {
        self.0.upgrade().map_or(Ok(Vec::new()), |shared| shared.read(from, until, bytes_max))
    }
}

impl Thread {
    fn close(&self) {
        self.shared.lock().closed = true;
        self.shared.work.notify_all();
        self.shared.room.notify_all();

        let handle = self.handle.lock().unwrap_or_else(PoisonError::into_inner).take();

        // The last clone may be dropped by a `Done` on the writer thread, which cannot join itself.
        if let Some(handle) = handle.filter(|handle| handle.thread().id() != thread::current().id())
        {
            // The join cannot fail: a panic on that thread aborts the process.
            drop(handle.join());
        }
    }
}

impl Drop for Thread {
    fn drop(&mut self) {
        self.close();
    }
}

/// Reads and verifies one entry.
fn read_entry(location: &Location, index: u64) -> Result<Entry, Fault> {
    let damaged = |reason: &str| Fault::Damaged {
        file: location.name.clone(),
        segment: location.segment,
        offset: location.offset,
        reason: reason.to_owned(),
    };
    let io =
        |error| Fault::Io { action: "read", file: location.name.clone(), error: Arc::new(error) };

    // Most entries fit into one read.
    let mut bytes = vec![0; 4096];
    let filled = location.file.read_at(location.offset, &mut bytes).map_err(io)?;
    bytes.truncate(filled);
    let header = Header::parse(&bytes).ok_or_else(|| damaged("no record where an entry was"))?;
    if header.span() > bytes.len() {
        bytes.resize(header.span(), 0);
        let filled = location.file.read_at(location.offset, &mut bytes).map_err(io)?;
        bytes.truncate(filled);
    }

    if !header.verifies(&bytes, location.seed) {
        return Err(damaged("the checksum of an entry does not match"));
    }
    match header.decode(&bytes) {
        Some(Record::Entry(entry)) if entry.id.index == index => Ok(entry),
        _ => Err(damaged("another record where an entry was")),
    }
}

/// A guard that aborts the process if the named code panics. Other threads would wait for it
/// forever, or worse, go on without it.
pub struct AbortOnPanic(pub &'static str);

impl Drop for AbortOnPanic {
    fn drop(&mut self) {
        if thread::panicking() {
            logging::error!("{} panicked; the process cannot go on", self.0);
            std::process::abort();
        }
    }
}

/// The log, and what its writers remember from one write to the next.
struct Writer {
    log: Log,
    /// The newest commit hint that was written.
    hinted: Option<LogId>,
    /// The thread that fills a spare, and when it was started.
    filling: Option<(JoinHandle<()>, Instant)>,
}

impl Writer {
    /// Writes all requests, and the commit hint if it is new, with one write and one sync.
    fn write(
        &mut self,
        requests: &[Request],
        committed: Option<LogId>,
        counts: &Counts,
    ) -> Result<(), Fault> {
        if requests.iter().all(Request::is_probe) {
            return self.log.probe();
        }

        let hint =
            committed.filter(|committed| Some(*committed) > self.hinted).map(Record::Committed);
        self.hinted = self.hinted.max(committed);

        let started = Instant::now();
        let records = requests.iter().flat_map(|request| &request.records).chain(&hint);
        let outcome = self.log.write(records);

        let nanos = u64::try_from(started.elapsed().as_nanos()).unwrap_or(u64::MAX);
        let records: usize = requests.iter().map(|request| request.records.len()).sum();
        counts.syncs.fetch_add(1, Ordering::Relaxed);
        counts.records.fetch_add(records as u64, Ordering::Relaxed);
        counts.busy_nanos.fetch_add(nanos, Ordering::Relaxed);
        outcome
    }

    /// Deferred work after a write: recycles segments and starts a spare. A caller that writes
    /// inline has yet to apply its entries, but never purges, so it never waits for the disk here.
    fn tidy(&mut self, requests: &[Request], shared: &Arc<Shared>) -> Result<(), Fault> {
        let mut records = requests.iter().flat_map(|request| &request.records);
        if records.any(|record| matches!(record, Record::Purge(_))) {
            let durable = shared.durable.load(Ordering::Acquire);
            if let Some(covered) = durable.checked_sub(1) {
                self.log.recycle(covered)?;
            }
        }

        if self.filling.is_some()
            && let Some(spare) = shared.lock().spare.take()
        {
            self.log.adopt(spare);
            self.filling = None;
        }

        // A thread that ended without leaving a spare has failed, and an early retry would fail
        // too.
        let may_fill = self
            .filling
            .as_ref()
            .is_none_or(|(thread, since)| thread.is_finished() && since.elapsed() > PREPARE_AGAIN);
        if may_fill && self.log.wants_spare() {
            self.fill(shared.clone());
        }
        Ok(())
    }

    /// Starts to fill a spare beside the log. A failure costs speed only: the log can grow files.
    fn fill(&mut self, shared: Arc<Shared>) {
        let preparation = self.log.prepare();
        let spawned = thread::Builder::new().name("wal-spare".into()).spawn(move || {
            let pause = || {
                thread::sleep(PREPARE_PAUSE);
                !shared.lock().closed
            };
            match preparation.run(pause) {
                Ok(spare) => shared.lock().spare = spare,
                Err(error) => logging::warn!(%error, "cannot preallocate a log segment"),
            }
        });
        match spawned {
            Ok(thread) => self.filling = Some((thread, Instant::now())),
            Err(error) => logging::warn!(%error, "cannot preallocate a log segment"),
        }
    }
}

impl Shared {
    fn read(&self, from: u64, until: u64, bytes_max: usize) -> Result<Vec<Entry>, Fault> {
        let mut entries = Vec::new();
        let mut bytes = 0;
        let from = from.max(log::lock(&self.index).first());
        for index in from..until {
            let location = log::lock(&self.index).locate(index);
            let Some(location) = location else { break };
            match read_entry(&location, index) {
                Ok(entry) => {
                    bytes += entry.body.len();
                    entries.push(entry);
                }
                // Purged and recycled between the look-up and the read.
                Err(_) if log::lock(&self.index).locate(index).is_none() => break,
                Err(fault) => return Err(fault),
            }
            if bytes >= bytes_max {
                break;
            }
        }
        Ok(entries)
    }

    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn writer(&self) -> MutexGuard<'_, Writer> {
        self.writer.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The writer thread's loop.
    fn write_all(self: &Arc<Self>) {
        while let Some((requests, committed)) = self.next() {
            let outcome = self.writer().write(&requests, committed, &self.counts);
            self.settle(requests, outcome);
        }

        let filling = self.writer().filling.take();
        if let Some((filling, _)) = filling {
            drop(filling.join());
        }
    }

    /// Waits for requests, and takes a batch of them with the commit hint. Returns `None` once the
    /// log is closed and the queue is empty.
    fn next(&self) -> Option<(Vec<Request>, Option<LogId>)> {
        let mut queue = self.lock();
        while queue.requests.is_empty() {
            if queue.closed {
                return None;
            }
            queue.idle = true;
            queue = self.work.wait(queue).unwrap_or_else(PoisonError::into_inner);
            queue.idle = false;
        }

        let mut taken = Vec::new();
        let mut bytes = 0;
        while let Some(request) = queue.requests.front() {
            if !taken.is_empty() && bytes + request.bytes > BATCH_BYTES_MAX {
                break;
            }
            bytes += request.bytes;
            taken.extend(queue.requests.pop_front());
        }
        let was_full = queue.bytes > QUEUE_BYTES_MAX;
        queue.bytes -= bytes;

        // The hint must not overtake queued records: until a queued truncation reaches the disk,
        // the indexes that it covers hold other entries there.
        let committed = if queue.requests.is_empty() { queue.committed } else { None };
        drop(queue);

        if was_full {
            self.room.notify_all();
        }
        Some((taken, committed))
    }

    /// Calls the callbacks after a write. No lock is held, since they may do anything.
    fn settle(self: &Arc<Self>, mut requests: Vec<Request>, outcome: Result<(), Fault>) {
        let settled = outcome.and_then(|()| {
            self.completed.fetch_add(requests.len() as u64, Ordering::AcqRel);
            for request in &mut requests {
                if let Some(done) = request.done.take() {
                    done(Ok(()));
                }
            }
            self.writer().tidy(&requests, self)
        });
        if let Err(fault) = settled {
            self.fail(requests, fault);
        }
    }

    /// Fails all queued and future requests.
    fn fail(&self, requests: Vec<Request>, fault: Fault) {
        // The node's owner reports the failure: see `Node::failed`.
        logging::debug!(%fault, "the log failed; this node cannot go on");

        let mut queue = self.lock();
        queue.failed = Some(fault.clone());
        let waiting = std::mem::take(&mut queue.requests);
        queue.bytes = 0;
        drop(queue);

        self.room.notify_all();
        for request in requests.into_iter().chain(waiting) {
            if let Some(done) = request.done {
                done(Err(fault.clone()));
            }
        }
    }
}

/// Whether a body of this many bytes can be logged at all.
pub fn check_size(bytes: usize, segment_bytes: u64) -> Result<(), Fault> {
    if bytes > record::MAX_BODY || record::span(bytes) as u64 > segment_bytes / 2 {
        return Err(Fault::TooLarge { bytes });
    }
    Ok(())
}
