//! Asks a quiet writer for something: the files `probes/TIMELINE-EPOCH`.
//!
//! A read costs a tenth of a write, and leaves no version behind. So a writer sends few heartbeats
//! by itself, but looks for a probe of its claim once in a period, and answers with a heartbeat.
//! Probes lie beside the timelines, since no cluster writes into that of another.

use bucket::Location;
use bytes::Bytes;

use super::Error;

const SNAPSHOT: &[u8] = b"snapshot";

/// What a writer is asked for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Probe {
    Heartbeat,
    /// A heartbeat and a new snapshot, since its newest changes cannot be restored.
    Snapshot,
}

impl Probe {
    pub(super) async fn send(self, place: &Location, name: &str, epoch: u64) -> Result<(), Error> {
        let content = match self {
            Self::Heartbeat => Bytes::new(),
            Self::Snapshot => Bytes::from_static(SNAPSHOT),
        };
        // Two clusters may have different passphrases, and a full disk must not stop a takeover.
        let place = place.clone().encrypted(None).leaving_free(0);
        place.create(&path(name, epoch), content).await.map(drop).map_err(Error::location)
    }

    pub(super) async fn read(
        place: &Location,
        name: &str,
        epoch: u64,
    ) -> Result<Option<Self>, Error> {
        let file = super::get(place, &path(name, epoch)).await?;
        Ok(file.map(|content| if content == SNAPSHOT { Self::Snapshot } else { Self::Heartbeat }))
    }
}

fn path(timeline: &str, epoch: u64) -> String {
    format!("probes/{timeline}-{epoch:020}")
}
