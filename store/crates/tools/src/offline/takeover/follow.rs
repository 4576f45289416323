//! Runs a preparation beside etcd, once or continuously, and hands it over to the store.
//!
//! A preparation holds the lock of `member`. A starting store asks for it by locking `member/snap`.
//! The rounds run on a thread of their own, so the process can then exit at once, even within a
//! long round. That is as safe as a crash: the store continues from the last committed batch.

use std::{
    fs::File,
    io::{self, Write as _},
    path::{Path, PathBuf},
    sync::mpsc::{self, RecvTimeoutError, SyncSender},
    thread,
    time::Duration,
};

use store_engine::engine::Identity;
use store_etcd_files::Conversion;
use tokio::time::Instant;

use super::{
    etcd::{is_locked, open_locked},
    prepared::{PREPARED, Round},
};
use crate::offline::{Context, Failure, restore::failed};

/// Disk space that a preparation leaves to etcd: four segments of its log.
pub(super) const SPARED_BYTES: u64 = 256 << 20;

/// The directory in `member` whose lock ends a preparation.
const HANDOVER: &str = "snap";
const HANDOVER_POLL: Duration = Duration::from_millis(10);

const ROUND_PAUSE: Duration = Duration::from_millis(250);

/// etcd counts as stopped once its database has been unlocked for so long. It also releases the
/// lock for a moment when it replaces the file.
const STOPPED_AFTER: Duration = Duration::from_secs(5);

/// The lag below which a preparation has caught up, and the lag above which it is behind again.
const CAUGHT_UP_LAG: Duration = Duration::from_secs(2);
const BEHIND_LAG: Duration = Duration::from_secs(3);

/// Ends the preparation that may be running in `member`, and takes that directory's lock.
pub(super) fn end_and_lock(member: &Path, context: &Context) -> Result<File, Failure> {
    let _request = open_locked(&member.join(HANDOVER), context)?;
    open_locked(member, context)
}

/// A preparation in the working directory, which is a member's.
pub(super) struct Preparation {
    /// On that directory. The converting thread holds it until its last round has ended.
    pub(super) _lock: File,
    /// etcd's database. Each round opens it anew, because a defragmentation replaces the file.
    pub(super) database: PathBuf,
    pub(super) identity: Identity,
    pub(super) context: Context,
    pub(super) follows: bool,
}

impl Preparation {
    /// `None` if the store has started. The process must then exit.
    pub(super) fn run(self) -> Result<Option<Conversion>, Failure> {
        let (sender, rounds) = mpsc::sync_channel::<Instant>(1);
        let converter = thread::Builder::new().name("prepare".into());
        let converter = converter.spawn(move || self.convert(&sender))?;

        // While caught up: the time up to which all of etcd's commits are converted.
        let mut caught_up_at: Option<Instant> = None;
        while !is_locked(Path::new(HANDOVER)) {
            match rounds.recv_timeout(HANDOVER_POLL) {
                Ok(began) if caught_up_at.is_some() => caught_up_at = Some(began),
                Ok(began) if began.elapsed() < CAUGHT_UP_LAG => {
                    caught_up_at = Some(began);
                    writeln!(io::stdout(), "caught up: etcd can be stopped now")?;
                }
                Ok(_) | Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => {
                    return converter.join().expect("converting does not panic").map(Some);
                }
            }

            if caught_up_at.take_if(|time| time.elapsed() > BEHIND_LAG).is_some() {
                writeln!(io::stdout(), "behind: wait before you stop etcd")?;
            }
        }
        Ok(None)
    }

    /// Runs the rounds. After each but the first, it sends the time at which that round began.
    fn convert(&self, rounds: &SyncSender<Instant>) -> Result<Conversion, Failure> {
        let open =
            || File::open(&self.database).map_err(|error| failed("open", &self.database, &error));
        let round = Round {
            member: Path::new("."),
            name: PREPARED,
            context: &self.context,
            identity: self.identity,
            spared_bytes: Some(SPARED_BYTES),
        };
        let mut conversion = round.run(&open()?)?;

        let mut seen_running = Instant::now();
        while self.follows && seen_running.elapsed() < STOPPED_AFTER {
            let began = Instant::now();
            if conversion.catch_up(&open()?, &mut |_| {}).is_err() {
                // Go back to the last commit. An error that comes again is reported there.
                drop(conversion);
                conversion = round.run(&open()?)?;
            }
            // Without a receiver the process is exiting.
            let _ = rounds.send(began);

            thread::sleep(ROUND_PAUSE);
            if is_locked(&self.database) {
                seen_running = Instant::now();
            }
        }
        Ok(conversion)
    }
}
