//! Who writes a timeline: the files `writers/EPOCH.json`.
//!
//! A writer creates the file of the next epoch, which only one can do. Each of its heartbeats is the
//! file of a further epoch, so none is ever rewritten. The highest epoch owns the timeline.

use std::collections::BTreeMap;
use std::time::Duration;

use bucket::Location;
use bytes::Bytes;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::ages::Ages;
use super::{Error, Owner};

const FOLDER: &str = "writers";
/// A successor of release 0.3 may delete a claim between a reader's listing and its read.
const READ_ATTEMPTS: usize = 3;
/// In a place with more timelines, a restore always asks for one.
pub(super) const SUPERSEDED_MAX: usize = 64;

/// The timelines whose place a new one has taken, each with its position at that moment.
pub(super) type Superseded = BTreeMap<String, Position>;

/// How far a timeline's writers have got. An idle one changes it when it is probed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Position {
    pub(super) epoch: u64,
    beat: u64,
    entry: u64,
}

/// One writer's claim on a timeline.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Claim {
    pub(super) epoch: u64,
    /// The id of the writer's [`Token`](super::records::Token).
    pub(super) token: u64,
    /// The writer's [`Home::lock_id`](super::home::Home::lock_id).
    pub(super) lock_id: Option<u64>,
    /// Counts the writer's heartbeats.
    pub(super) beat: u64,
    /// The writer answers a [probe](super::probe) within this time.
    pub(super) period: Duration,
    /// The longest time to the next heartbeat. Release 0.3 has none of the fields with a default.
    #[serde(default)]
    pub(super) silence_max: Duration,
    /// The last log entry with an urgent change at the `time` of this heartbeat.
    #[serde(default)]
    pub(super) last_urgent: Option<u64>,
    #[serde(default)]
    pub(super) owner: Option<Owner>,
    /// The wall clock at the last heartbeat, in microseconds.
    pub(super) time: i64,
    /// The writer has stopped in an orderly way.
    pub(super) is_released: bool,
    pub(super) is_encrypted: bool,
    pub(super) ages: Ages,
    pub(super) supersedes: Superseded,
}

impl Claim {
    pub(super) fn encode(&self) -> Bytes {
        serde_json::to_vec(self).expect("a claim is valid JSON").into()
    }

    /// The position of a timeline with this claim, whose files end at `entry`.
    pub(super) fn position(&self, entry: u64) -> Position {
        Position { epoch: self.epoch, beat: self.beat, entry }
    }

    pub(super) fn heartbeat(&self) -> Option<Timestamp> {
        Timestamp::from_microsecond(self.time).ok()
    }

    /// The last moment at which the writer can have run without another heartbeat.
    pub(super) fn expiry(&self) -> Option<Timestamp> {
        let silence = if self.is_released { Duration::ZERO } else { self.silence_max };
        self.heartbeat()?.checked_add(silence).ok()
    }
}

pub(super) fn path(epoch: u64) -> String {
    format!("{FOLDER}/{epoch:020}.json")
}

/// The epochs that have a file, in ascending order.
pub(super) async fn epochs(timeline: &Location) -> Result<Vec<u64>, Error> {
    let files = timeline.below(FOLDER).list().await.map_err(Error::location)?;
    let epochs = files.iter().filter_map(|file| {
        let epoch = file.name.strip_suffix(".json")?.parse().ok()?;
        (path(epoch) == format!("{FOLDER}/{}", file.name)).then_some(epoch)
    });
    Ok(epochs.collect())
}

pub(super) async fn read(timeline: &Location, epoch: u64) -> Result<Option<Claim>, Error> {
    let path = path(epoch);
    let Some(file) = super::get(timeline, &path).await? else { return Ok(None) };
    match serde_json::from_slice::<Claim>(&file) {
        Ok(claim) if claim.epoch == epoch => Ok(Some(claim)),
        _ => Err(Error::damaged(
            &timeline.url(&path),
            "the writer's claim is malformed, or is for another epoch",
        )),
    }
}

/// The claim that owns a timeline. A timeline of release 0.2 has none.
pub(super) async fn newest(timeline: &Location) -> Result<Option<Claim>, Error> {
    for _ in 0..READ_ATTEMPTS {
        let Some(epoch) = epochs(timeline).await?.pop() else { return Ok(None) };
        if let Some(claim) = read(timeline, epoch).await? {
            return Ok(Some(claim));
        }
    }
    Err(Error::Location(format!("{} lists a file that is not there", timeline.url(FOLDER))))
}
