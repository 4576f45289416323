//! Keeps the cluster's timeline alive, with as few requests to the place as that takes.
//!
//! | when | who | requests to a bucket |
//! |---|---|---|
//! | at a start, and after any surprise | each master | opens the timeline, and writes a heartbeat |
//! | every 10 s | the master that comes first | three reads: a [tick](Catalog::tick) |
//! | every minute | each master | one to three reads: it still reaches the same place |
//! | every 5 minutes | the master that ticks | writes a heartbeat |
//!
//! No write relies on these checks. They let an idle cluster notice an outage, an emptied bucket, a
//! clone or a drill.

use std::time::Duration;

use anyhow::{Context as _, anyhow, ensure};
use tokio::time::{Instant, sleep, timeout};

use backup_state::catalog::{Catalog, Heartbeat, TICK_INTERVAL};
use backup_state::settings;
use base::backoff::Backoff;
use bucket::Location;

use crate::backup::Backups;

/// A turn that takes longer is reported as a failure.
const ANSWER_MAX: Duration = Duration::from_secs(30);
const RETRY_MIN: Duration = Duration::from_secs(1);
/// The time between a master's checks of its own way to a bucket.
const REACH_INTERVAL: Duration = Duration::from_mins(1);

/// What a master remembers from one turn to the next.
struct Beating {
    catalog: Catalog,
    /// The timeline's age at the end of the last turn, and when that was.
    age: u64,
    turned: Instant,
    reached: Instant,
}

impl Backups {
    /// Keeps the timeline alive. It passes the timeline to `opened` each time it has opened it, and
    /// the outcome of each turn to `observe`.
    #[tasks::boxed]
    pub async fn beat(
        &self,
        opened: &(dyn Fn(&Catalog) + Sync),
        observe: &(dyn Fn(anyhow::Result<()>) + Sync),
    ) -> ! {
        let mut backoff = Backoff::new(RETRY_MIN, TICK_INTERVAL);
        let mut beating = None;
        loop {
            // A slow turn is reported, but goes on: it may be copying a large catalog.
            let mut turn = Box::pin(self.turn(beating.take(), opened));
            let result = loop {
                match timeout(ANSWER_MAX, &mut turn).await {
                    Ok(result) => break result,
                    Err(_) => {
                        observe(Err(anyhow!("{} answers slowly or not at all", self.place.url())))
                    }
                }
            };

            let pause = if result.is_ok() {
                backoff.reset();
                TICK_INTERVAL
            } else {
                backoff.next_exact()
            };
            observe(result.map(|next| beating = Some(next)));
            sleep(pause).await;
        }
    }

    async fn turn(
        &self,
        beating: Option<Beating>,
        opened: &(dyn Fn(&Catalog) + Sync),
    ) -> anyhow::Result<Beating> {
        if let Some(beating) = beating {
            match self.go_on(beating).await {
                Ok(beating) => return Ok(beating),
                // Opening mends what can be mended, and names the cause of the rest.
                Err(error) => logging::debug!("opening the backups again: {error:#}"),
            }
        }

        // A disk that is too full for the heartbeat must be pruned all the same.
        let catalog = self.open().await?;
        self.remember(&catalog)?;
        opened(&catalog);

        let settings = settings::read(self.registry.store()).await?.0;
        let (heartbeat, _) = catalog.advance(&|next| next.settings.clone_from(&settings)).await?;
        let now = Instant::now();
        Ok(Beating { catalog, age: heartbeat.age, turned: now, reached: now })
    }

    /// A turn on the open timeline. It fails if anything has changed.
    async fn go_on(&self, beating: Beating) -> anyhow::Result<Beating> {
        let Beating { catalog, age, turned, mut reached } = beating;

        // Reading a folder is free.
        if reached.elapsed() >= REACH_INTERVAL || matches!(self.place.location, Location::Folder(_))
        {
            let (stored, _) = self.reach().await?;
            ensure!(stored.place_id == catalog.stored.place_id, "the place has another id");
            reached = Instant::now();
        }

        // If the age has risen, another master has just ticked.
        if own_heartbeat(&catalog).await?.age == age {
            // An outage does not count as running time, nor does a suspended machine.
            catalog.tick(age + turned.elapsed().min(2 * TICK_INTERVAL).as_secs()).await?;
        }

        let age = own_heartbeat(&catalog).await?.age;
        Ok(Beating { catalog, age, turned: Instant::now(), reached })
    }
}

/// The last heartbeat in the store. It fails if the cluster has left the timeline of `catalog`.
async fn own_heartbeat(catalog: &Catalog) -> anyhow::Result<Heartbeat> {
    let heartbeat = catalog.stored.heartbeat().await?;
    let own = heartbeat.filter(|heartbeat| heartbeat.timeline == catalog.timeline);
    own.context("another master has begun a new timeline")
}
