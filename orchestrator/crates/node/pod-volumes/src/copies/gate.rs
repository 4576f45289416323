//! Keeps apart what must not happen to one volume at the same time.
//!
//! | while | a start of a container | a pause | a sink |
//! |---|---|---|---|
//! | containers start | goes on | waits | waits |
//! | it is paused | waits | waits | waits |
//! | a sink fills it | is refused | is refused | ends the earlier one |

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use volume_files::{Error, ErrorKind, Result};

/// The longest wait for a volume. It exceeds any pause, and the start of a container.
const WAIT_MAX: Duration = Duration::from_secs(150);

#[derive(Debug)]
enum Use {
    /// This many containers are starting with the volume.
    Starting(usize),
    Paused,
    /// A sink writes to the volume. Cancelling the token ends the sink.
    Filling(CancellationToken),
}

/// The present uses of volumes, by their names.
#[derive(Debug, Default)]
pub(super) struct Gate(watch::Sender<BTreeMap<String, Use>>);

/// A use of some volumes, until it is dropped.
#[derive(Debug)]
pub struct Permit {
    uses: watch::Sender<BTreeMap<String, Use>>,
    volumes: Vec<String>,
}

impl Gate {
    /// Reserves a pod's volumes for the start of one of its containers.
    pub(super) async fn start(&self, volumes: &[String]) -> Result<Permit> {
        self.enter(volumes, &|uses| {
            for volume in volumes {
                match uses.get(volume) {
                    Some(Use::Filling(_)) => return Err(being_filled(volume)),
                    Some(Use::Paused) => return Ok(false),
                    Some(Use::Starting(_)) | None => {}
                }
            }
            for volume in volumes {
                if let Use::Starting(count) = uses.entry(volume.clone()).or_insert(Use::Starting(0))
                {
                    *count += 1;
                }
            }
            Ok(true)
        })
        .await
    }

    /// Reserves volumes for a pause of their pods: all in one step, which rules out a deadlock.
    pub(super) async fn pause(&self, volumes: &[String]) -> Result<Permit> {
        self.enter(volumes, &|uses| {
            for volume in volumes {
                match uses.get(volume) {
                    Some(Use::Filling(_)) => return Err(being_filled(volume)),
                    Some(Use::Starting(_) | Use::Paused) => return Ok(false),
                    None => {}
                }
            }
            uses.extend(volumes.iter().map(|volume| (volume.clone(), Use::Paused)));
            Ok(true)
        })
        .await
    }

    /// Reserves a volume for a sink. A later sink of the same volume cancels `end`.
    pub(super) async fn fill(&self, volume: &str, end: &CancellationToken) -> Result<Permit> {
        self.enter(&[volume.to_owned()], &|uses| {
            Ok(match uses.get(volume) {
                Some(Use::Filling(earlier)) => {
                    earlier.cancel();
                    false
                }
                Some(Use::Starting(_) | Use::Paused) => false,
                None => {
                    uses.insert(volume.to_owned(), Use::Filling(end.clone()));
                    true
                }
            })
        })
        .await
    }

    pub(super) fn check_not_filling(&self, volume: &str) -> Result<()> {
        let is_filling = matches!(self.0.borrow().get(volume), Some(Use::Filling(_)));
        if is_filling { Err(being_filled(volume)) } else { Ok(()) }
    }

    /// Waits until `try_enter` has recorded the use. It returns `Ok(false)` to be tried again when
    /// another use ends.
    async fn enter(
        &self,
        volumes: &[String],
        try_enter: &(dyn Fn(&mut BTreeMap<String, Use>) -> Result<bool> + Sync),
    ) -> Result<Permit> {
        let mut ended = self.0.subscribe();
        let deadline = tokio::time::Instant::now() + WAIT_MAX;
        loop {
            let mut entered = Ok(false);
            // Only the end of a use is of interest to those who wait.
            self.0.send_if_modified(|uses| {
                entered = try_enter(uses);
                false
            });
            if entered? {
                return Ok(Permit { uses: self.0.clone(), volumes: volumes.to_vec() });
            }

            if tokio::time::timeout_at(deadline, ended.changed()).await.is_err() {
                let why = format!("volume {} stays busy", volumes.join(" or "));
                return Err(Error::new(ErrorKind::Unavailable, why));
            }
        }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.uses.send_modify(|uses| {
            for volume in &self.volumes {
                match uses.get_mut(volume) {
                    Some(Use::Starting(count)) if *count > 1 => *count -= 1,
                    _ => drop(uses.remove(volume)),
                }
            }
        });
    }
}

fn being_filled(volume: &str) -> Error {
    Error::new(ErrorKind::InUse, format!("volume {volume} is being filled by a copy"))
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn a_pause_and_the_starts_of_its_own_volume_wait_for_each_other() -> Result<()> {
        let (gate, both) = (Gate::default(), ["a".to_owned(), "b".to_owned()]);
        let starts = [gate.start(&both).await?, gate.start(&both[..1]).await?];
        let mut pausing = gate.pause(&both[..1]).boxed();
        for start in starts {
            assert!((&mut pausing).now_or_never().is_none());
            drop(start);
        }
        let pause = pausing.await?;
        let mut starting = gate.start(&both).boxed();
        assert!((&mut starting).now_or_never().is_none());
        gate.start(&both[1..]).await?;
        drop(pause);
        drop(starting.await?);
        assert!(gate.0.borrow().is_empty());
        Ok(())
    }

    #[tokio::test]
    async fn a_sink_keeps_pods_and_sources_out_and_gives_way_to_a_later_one() -> Result<()> {
        let (gate, [first, second]) = (Gate::default(), [(); 2].map(|()| CancellationToken::new()));
        let filling = gate.fill("a", &first).await?;
        let refusal = Some(being_filled("a"));
        assert_eq!(gate.start(&["a".to_owned()]).await.err(), refusal);
        assert_eq!(gate.pause(&["b", "a"].map(str::to_owned)).await.err(), refusal);
        assert_eq!(gate.check_not_filling("a").err(), refusal);
        let mut later = gate.fill("a", &second).boxed();
        assert!((&mut later).now_or_never().is_none() && first.is_cancelled());
        drop(filling);
        later.await?;
        assert!(!second.is_cancelled());
        Ok(())
    }
}
