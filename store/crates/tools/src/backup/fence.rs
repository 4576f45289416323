//! Holds a writer's claim: sends its heartbeats, and stops it once another writer has taken over.
//!
//! A writer that may be of another cluster sends a [`Probe`], and takes over only after
//! [`SILENT_PERIODS`] without an answer. So a check that finds neither a probe nor a successor is a
//! lease, during which files are written without a further check.

use std::io;
use std::time::Duration;

use bucket::Location;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::ages::Ages;
use super::claim::{self, Claim};
use super::probe::Probe;
use super::{Error, Owner, now};

const PERIOD_MIN: Duration = Duration::from_secs(1);
const PERIOD_USUAL: Duration = Duration::from_secs(5);
const PERIOD_MAX: Duration = Duration::from_secs(60);
/// A writer counts as dead once it has left a probe unanswered for so many periods.
const SILENT_PERIODS: u32 = 3;
const LEASE_PERIODS: u32 = 2;
/// How often an idle writer makes sure that its bucket still has the claim.
const IDLE_CHECK_PERIODS: u32 = 12;
const POLLS_PER_PERIOD: u32 = 5;
const SILENCE_MAX: Duration = Duration::from_secs(10 * 60);
/// A machine that was cloned with its memory has the same claim, and only one of the two can send
/// the next heartbeat. So no file is written longer than this after a heartbeat.
const WRITING_SILENCE_MAX: Duration = Duration::from_secs(60);
/// Claims stay for hours, so that a slow copy of the folder finds those that it has listed.
const CLAIMS_KEPT: u64 = 300;

/// The time between two looks for a probe. It grows with a long `--backup-interval`, which asks for
/// few requests.
pub(super) fn period(interval: Duration) -> Duration {
    interval.saturating_mul(5).clamp(PERIOD_MIN, PERIOD_USUAL).max(interval.min(PERIOD_MAX))
}

/// The longest time between two heartbeats. A crash loses so much of the ages that retention counts.
pub(super) fn silence_max(period: Duration, retention: Duration) -> Duration {
    (retention / 4).clamp(period, SILENCE_MAX)
}

/// Probes a claim until it is clear whether its writer still runs.
pub(super) async fn is_alive(place: &Location, name: &str, first: &Claim) -> Result<bool, Error> {
    let mut claim = first.clone();
    // One heartbeat of a deposed leader may have been on its way.
    while claim.beat <= first.beat.saturating_add(1) {
        Probe::Heartbeat.send(place, name, claim.epoch).await?;
        match next_heartbeat(&place.below(name), &claim).await? {
            Some(next) if next.token == first.token && !next.is_released => claim = next,
            // If there is a newer claim, the caller's own will fail, and it judges again.
            _ => return Ok(false),
        }
    }
    Ok(true)
}

/// Asks the writer of a timeline, if it has one, for a new snapshot. Returns whether it has answered.
pub(super) async fn ask_for_snapshot(place: &Location, name: &str) -> Result<bool, Error> {
    let timeline = place.below(name);
    let Some(claim) = claim::newest(&timeline).await? else { return Ok(false) };
    if claim.expiry().is_none_or(|expiry| expiry < now()) {
        return Ok(false);
    }

    Probe::Snapshot.send(place, name, claim.epoch).await?;
    Ok(next_heartbeat(&timeline, &claim).await?.is_some())
}

/// The claim that follows `last`, if one does within [`SILENT_PERIODS`].
async fn next_heartbeat(timeline: &Location, last: &Claim) -> Result<Option<Claim>, Error> {
    let period = last.period.min(PERIOD_MAX);
    let began = Instant::now();
    while began.elapsed() < period * SILENT_PERIODS {
        sleep(period / POLLS_PER_PERIOD).await;
        // Release 0.3 rewrites its claim.
        for epoch in [last.epoch.saturating_add(1), last.epoch] {
            if let Some(claim) = claim::read(timeline, epoch).await?
                && claim != *last
            {
                return Ok(Some(claim));
            }
        }
    }
    Ok(None)
}

/// How a writer has lost its claim.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Loss {
    TakenOver,
    /// The file is gone, probably with the whole backup.
    Deleted,
}

/// What a heartbeat says about the cluster.
#[derive(Clone)]
pub(super) struct Heartbeat {
    pub(super) owner: Owner,
    pub(super) last_urgent: u64,
    pub(super) is_released: bool,
}

/// A claim that this process holds. A method that finds it lost wakes [`Fence::lost`], and never
/// returns.
pub(super) struct Fence {
    place: Location,
    name: String,
    timeline: Location,
    held: Mutex<Held>,
    /// Taken for each check and heartbeat, so that no check meets a claim that is on its way.
    turn: tokio::sync::Mutex<()>,
    loss: watch::Sender<Option<Loss>>,
}

struct Held {
    /// As it is stored, and when its write began.
    claim: Claim,
    written: Instant,
    /// The next claim, from the start of its write until that is known to have arrived.
    sent: Option<(Claim, Instant)>,
    lease_began: Instant,
    /// A probe waits for its answer, or the stored claim is damaged.
    is_heartbeat_wanted: bool,
    snapshot_asked_in: Option<u64>,
    /// The first epoch that may still have a file.
    oldest_epoch: u64,
    ages: Ages,
    /// The moment up to which the ages are counted.
    aged: Instant,
}

impl Held {
    /// Goes on with the claim that was sent last, if `stored` is that one.
    fn adopt(&mut self, stored: &Claim) -> bool {
        let Some((claim, began)) = self.sent.take_if(|(sent, _)| sent == stored) else {
            return false;
        };
        self.claim = claim;
        self.written = began;
        self.lease_began = began;
        self.is_heartbeat_wanted = false;
        true
    }

    /// The claim to create next. An attempt that has failed may still arrive, so it is repeated.
    fn next_claim(&mut self, heartbeat: Heartbeat) -> Claim {
        let next = Claim {
            epoch: self.claim.epoch.saturating_add(1),
            beat: self.claim.beat + 1,
            time: now().as_microsecond(),
            is_released: heartbeat.is_released,
            last_urgent: Some(heartbeat.last_urgent),
            owner: Some(heartbeat.owner),
            ages: self.ages.clone(),
            ..self.claim.clone()
        };
        self.sent.get_or_insert_with(|| (next, Instant::now())).0.clone()
    }
}

impl Fence {
    /// Creates the claim on the timeline `name`; `None` if another has come first.
    pub(super) async fn acquire(
        place: &Location,
        name: &str,
        claim: Claim,
    ) -> Result<Option<Self>, Error> {
        // Claims may use the disk's reserve, since only their holder can delete old files.
        let timeline = place.below(name).leaving_free(0);
        let began = Instant::now();

        // Old claims are deleted, so a free name alone does not prove that the epoch is new.
        let epochs = claim::epochs(&timeline).await?;
        if epochs.last() >= Some(&claim.epoch) {
            return Ok(None);
        }
        match timeline.create(&claim::path(claim.epoch), claim.encode()).await {
            Ok(true) => {}
            Ok(false) => return Ok(None),
            Err(error) => {
                // On a full disk, a claim that nobody reads makes room for the next attempt.
                if let [oldest, _, ..] = epochs[..]
                    && error.downcast_ref().map(io::Error::kind) == Some(io::ErrorKind::StorageFull)
                {
                    timeline.delete(&claim::path(oldest)).await.map_err(Error::location)?;
                }
                return Err(Error::location(error));
            }
        }

        let held = Held {
            oldest_epoch: epochs.first().copied().unwrap_or(claim.epoch),
            ages: claim.ages.clone(),
            aged: Instant::now(),
            claim,
            written: began,
            sent: None,
            lease_began: began,
            is_heartbeat_wanted: false,
            snapshot_asked_in: None,
        };
        Ok(Some(Self {
            place: place.clone(),
            name: name.to_owned(),
            timeline,
            held: Mutex::new(held),
            turn: tokio::sync::Mutex::new(()),
            loss: watch::Sender::new(None),
        }))
    }

    pub(super) async fn lost(&self) -> Loss {
        let mut receiver = self.loss.subscribe();
        let loss = receiver.wait_for(Option::is_some).await;
        loss.ok().and_then(|loss| *loss).expect("the sender is in `self`")
    }

    async fn lose(&self, loss: Loss) {
        self.loss.send_replace(Some(loss));
        std::future::pending().await
    }

    fn epoch(&self) -> u64 {
        self.held.lock().claim.epoch
    }

    pub(super) async fn check(&self) -> Result<(), Error> {
        let _turn = self.turn.lock().await;
        self.check_in_turn().await
    }

    /// Makes sure that the claim is stored and is the newest. Renews the lease unless it is probed.
    async fn check_in_turn(&self) -> Result<(), Error> {
        let began = Instant::now();

        // Claims are deleted oldest first. So if ours is there after the next was not, none has been.
        loop {
            match claim::read(&self.timeline, self.epoch().saturating_add(1)).await {
                Ok(None) => break,
                Ok(Some(next)) if self.held.lock().adopt(&next) => {}
                Ok(Some(_)) | Err(Error::Damaged { .. } | Error::Passphrase(_)) => {
                    self.lose(Loss::TakenOver).await;
                }
                Err(error) => return Err(error),
            }
        }

        let epoch = self.epoch();
        let (stored, probe) = tokio::join!(
            claim::read(&self.timeline, epoch),
            Probe::read(&self.place, &self.name, epoch)
        );
        match stored {
            Ok(Some(stored)) if stored == self.held.lock().claim => {}
            // A server without conditional writes has let another writer replace it.
            Ok(Some(_)) => self.lose(Loss::TakenOver).await,
            Ok(None) => self.lose(Loss::Deleted).await,
            Err(Error::Damaged { .. }) => self.held.lock().is_heartbeat_wanted = true,
            Err(error) => return Err(error),
        }

        let mut held = self.held.lock();
        match probe? {
            None => held.lease_began = began,
            Some(Probe::Heartbeat) => held.is_heartbeat_wanted = true,
            Some(Probe::Snapshot) => {
                held.is_heartbeat_wanted = true;
                held.snapshot_asked_in = Some(epoch);
            }
        }
        Ok(())
    }

    fn was_checked_within(&self, periods: u32) -> bool {
        let held = self.held.lock();
        held.lease_began.elapsed() < held.claim.period * periods
    }

    fn is_folder(&self) -> bool {
        matches!(self.timeline, Location::Folder(_))
    }

    /// To be called before each write or deletion. S3 gets requests only if the lease has run out.
    pub(super) async fn ensure_held(&self) -> Result<(), Error> {
        if self.was_checked_within(LEASE_PERIODS) {
            return self.ensure_mounted().await;
        }
        self.check().await
    }

    /// To be called after each write. No lease keeps a folder from being unmounted, and a file that
    /// has landed beneath its mount point is not saved.
    pub(super) async fn ensure_mounted(&self) -> Result<(), Error> {
        if self.is_folder() { self.check().await } else { Ok(()) }
    }

    /// Deletes the oldest claims, as far as the place allows it.
    pub(super) async fn sweep(&self) -> Result<(), Error> {
        let oldest = self.held.lock().oldest_epoch;
        for epoch in oldest..self.epoch().saturating_sub(CLAIMS_KEPT) {
            match self.timeline.delete(&claim::path(epoch)).await {
                Ok(()) => self.held.lock().oldest_epoch = epoch + 1,
                Err(error) if bucket::is_refusal(&error) => break,
                Err(error) => return Err(Error::location(error)),
            }
        }
        Ok(())
    }

    /// Brings the ages up to now, and returns the first log entry that retention must keep.
    pub(super) fn advance_ages(&self, written: u64, retention: Duration) -> u64 {
        let mut held = self.held.lock();
        let now = Instant::now();
        let elapsed = now - std::mem::replace(&mut held.aged, now);
        held.ages.advance(elapsed, written, retention);
        held.ages.first_retained(retention)
    }

    /// Looks for a probe, and tells whether a heartbeat is due. To be called once in a period.
    pub(super) async fn poll(&self, owner: &Owner) -> Result<bool, Error> {
        let mut is_probed = false;
        if self.is_folder() || !self.was_checked_within(IDLE_CHECK_PERIODS) {
            self.check().await?;
        } else {
            is_probed = Probe::read(&self.place, &self.name, self.epoch()).await?.is_some();
        }

        let held = self.held.lock();
        let is_overdue = held.written.elapsed() + held.claim.period >= held.claim.silence_max;
        let has_new_members = held.claim.owner.as_ref() != Some(owner);
        Ok(is_probed || held.is_heartbeat_wanted || is_overdue || has_new_members)
    }

    /// The last epoch in which a probe has asked for a snapshot.
    pub(super) fn snapshot_asked_in(&self) -> Option<u64> {
        self.held.lock().snapshot_asked_in
    }

    /// Whether a heartbeat must precede the next file.
    pub(super) fn is_too_silent_to_write(&self) -> bool {
        self.held.lock().written.elapsed() > WRITING_SILENCE_MAX
    }

    /// Creates the claim of the next epoch. A released one lets the next writer begin without a wait.
    pub(super) async fn beat(&self, heartbeat: Heartbeat) -> Result<(), Error> {
        let _turn = self.turn.lock().await;
        self.check_in_turn().await?;

        loop {
            let next = self.held.lock().next_claim(heartbeat.clone());
            let created = self.timeline.create(&claim::path(next.epoch), next.encode()).await;
            if created.map_err(Error::location)? {
                self.held.lock().adopt(&next);
            } else {
                // The file may be ours, from an attempt whose answer was lost.
                self.check_in_turn().await?;
            }

            // An earlier heartbeat that was repeated does not release the claim.
            if next.is_released == heartbeat.is_released {
                return Ok(());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    type Outcome = Result<(), Box<dyn std::error::Error>>;

    fn heartbeat() -> Heartbeat {
        Heartbeat { owner: Owner::new(1, [1].into()), last_urgent: 0, is_released: false }
    }

    fn first_claim() -> Claim {
        let owner = Some(heartbeat().owner);
        Claim { epoch: 1, period: PERIOD_MIN, silence_max: SILENCE_MAX, owner, ..Claim::default() }
    }

    async fn acquire(place: &Location) -> Result<Fence, Error> {
        Ok(Fence::acquire(place, "t", first_claim()).await?.expect("it is the first"))
    }

    #[tokio::test]
    async fn a_heartbeat_is_due_only_for_a_probe_or_new_members() -> Outcome {
        let directory = tempfile::tempdir()?;
        let place = Location::folder(directory.path());
        let fence = acquire(&place).await?;
        let owner = heartbeat().owner;
        assert!(!fence.poll(&owner).await?);
        assert!(fence.poll(&Owner::new(1, [1, 2].into())).await?);

        Probe::Heartbeat.send(&place, "t", 1).await?;
        assert!(fence.poll(&owner).await?);
        fence.beat(heartbeat()).await?;
        assert!(!fence.poll(&owner).await?);
        assert_eq!(claim::read(&fence.timeline, 1).await?, Some(first_claim()));
        assert_eq!(claim::epochs(&fence.timeline).await?, [1, 2]);
        Ok(())
    }

    /// Goal: a writer knows its own heartbeat whose answer was lost from that of its clone, which
    /// has the same token.
    #[tokio::test]
    async fn only_a_heartbeat_that_was_sent_here_is_adopted() -> Outcome {
        let directory = tempfile::tempdir()?;
        let fence = acquire(&Location::folder(directory.path())).await?;
        let own = fence.held.lock().next_claim(heartbeat());
        fence.timeline.put(&claim::path(2), own.encode()).await?;
        fence.check().await?;
        assert_eq!(fence.epoch(), 2);

        let own = fence.held.lock().next_claim(heartbeat());
        let clones = Claim { time: own.time + 1, ..own };
        fence.timeline.put(&claim::path(3), clones.encode()).await?;
        let loss = tokio::select! {
            loss = fence.lost() => Some(loss),
            loss = fence.beat(heartbeat()).map(|_| None) => loss,
        };
        assert!(loss == Some(Loss::TakenOver));
        Ok(())
    }

    /// Goal: a writer of release 0.3, which heeds no probe and rewrites its claim, counts as alive.
    #[tokio::test]
    async fn a_claim_that_is_rewritten_is_alive() -> Outcome {
        let directory = tempfile::tempdir()?;
        let place = Location::folder(directory.path());
        let first = Claim { period: Duration::from_millis(10), ..first_claim() };
        for (beat, expected) in [(0, false), (1, false), (2, true)] {
            let rewritten = Claim { beat, ..first.clone() };
            place.below("t").put(&claim::path(1), rewritten.encode()).await?;
            assert_eq!(is_alive(&place, "t", &first).await?, expected, "{beat}");
        }
        Ok(())
    }
}
