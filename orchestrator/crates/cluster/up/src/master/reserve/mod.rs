//! The disk reserve: room that `up` holds back for its embedded store, which stops at the first
//! write that the disk refuses. It loses nothing by that, but the API goes with it.
//!
//! | the disk | what happens |
//! |---|---|
//! | is nearly full | the kubelet evicts pods; the API refuses new objects (`admission`); a master with room takes over (`report`) |
//! | is full | the trash of volumes is emptied; then up to half of the reserve is released, a step at a time |
//! | has stopped the store | a pod that takes freed room is evicted; more is released; all components start again |
//! | has room again | the reserve is refilled |

mod admission;
mod report;

use std::time::Duration;

use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

use admin::datastore::reserve::{Reserve, STEP, WHOLE};
use base::backoff::Backoff;
use flags::config::Config;
use host::footprint::Footprint;
use host::progress::Progress;
use host::record::Record;
use host::signals::Signals;
use kubelet::eviction::Writers;

pub(crate) use self::admission::guard;
pub(crate) use self::report::start_reporting;
use crate::components::node::teardown_config;
use crate::failure;

/// Between two looks at the disk: with plenty of room, and with less.
const INTERVAL: Duration = Duration::from_secs(10);
const INTERVAL_LOW: Duration = Duration::from_secs(1);
const PLENTY: u64 = 4 * WHOLE;
/// So many pieces are released for so long, to see whether a writer takes them.
const PROBE: u64 = 2;
const PROBE_TIME: Duration = Duration::from_millis(500);
const PROBE_PAUSE_MAX: Duration = Duration::from_secs(120);

/// Runs `serve`, and again whenever a full disk has ended it.
pub(crate) async fn keep<T>(
    config: &Config,
    progress: &mut Progress,
    mut serve: impl AsyncFnMut(&mut Progress) -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    if !config.has_embedded_store() {
        return serve(progress).await;
    }
    let reserve = Reserve::of(&config.data_dir);
    let mut signals = Signals::listen()?;
    if let Err(error) = reserve.refill() {
        progress.warn(&format!("no room can be reserved for the store on this disk: {error}"));
    }
    loop {
        let error = tokio::select! {
            served = serve(progress) => match served {
                Err(error) if is_for_lack_of_room(&error, &reserve) => error,
                other => return other,
            },
            never = adjust(&reserve) => match never {},
        };
        logging::error!("{error:#}");
        let place = config.data_dir.display();
        progress
            .begin(&format!("The disk of {place} is full ({error:#}). Making room; pods stay."));
        tokio::select! {
            () = make_room(&reserve, progress) => {}
            _ = signals.next() => return Err(error),
        }
    }
}

/// Releases and refills the reserve while the cluster runs.
async fn adjust(reserve: &Reserve) -> ! {
    // After a restart the store first needs the room that was made for it.
    let refill_from = Instant::now() + INTERVAL;
    let mut was_full = false;
    loop {
        sleep(if reserve.room().own < PLENTY { INTERVAL_LOW } else { INTERVAL }).await;
        empty_trash(reserve).await;
        let is_full = reserve.is_disk_full();
        if is_full && !was_full {
            logging::warn!("the disk is full: the API refuses new objects");
        } else if was_full && !is_full {
            logging::info!("the disk has room again");
        }
        was_full = is_full;
        reserve.relieve();
        if reserve.held() < WHOLE
            && Instant::now() >= refill_from
            && let Err(error) = reserve.refill()
        {
            logging::debug!(%error, "the disk reserve cannot be refilled");
        }
    }
}

/// Deletes the oldest volumes of the trash while the disk is full. Returns whether there were any.
async fn empty_trash(reserve: &Reserve) -> bool {
    let mut has_freed = false;
    while reserve.is_disk_full() {
        let data_dir = reserve.data_dir().to_owned();
        let freed = spawn_blocking(move || {
            pod_volumes::local_path::trash::free_oldest(&data_dir, &data_dir)
        });
        if !freed.await.unwrap_or(false) {
            break;
        }
        has_freed = true;
    }
    has_freed
}

/// Whether more room on this disk would help. The store does not always report the cause of its
/// failure; components also write to other disks.
fn is_for_lack_of_room(error: &anyhow::Error, reserve: &Reserve) -> bool {
    let no_space = failure::is_disk_full(error);
    if failure::is_of_store(error) {
        no_space || reserve.room().own < STEP / 2
    } else {
        no_space && reserve.is_disk_full()
    }
}

/// Releases a step of the reserve, once nothing would take it before the store does.
async fn make_room(reserve: &Reserve, progress: &Progress) {
    if empty_trash(reserve).await && !reserve.is_disk_full() {
        return;
    }
    let mut backoff = Backoff::new(INTERVAL_LOW, PROBE_PAUSE_MAX);
    while is_room_taken(reserve, progress).await {
        if backoff.failures() == 0 {
            progress
                .warn("something other than a pod uses up all freed disk space; waiting for room");
        }
        let until = Instant::now() + backoff.next_exact();
        while Instant::now() < until && reserve.room().own < STEP {
            sleep(INTERVAL_LOW).await;
        }
    }
    if reserve.held() == 0 {
        progress.warn("the disk reserve is used up; waiting for room");
        // Under a quota the disk shows room that the store does not get.
        sleep(INTERVAL).await;
        while reserve.room().own < STEP {
            sleep(INTERVAL_LOW).await;
        }
    }
    reserve.release(STEP);
}

/// Releases a little of the reserve, and evicts the pods that take it. Returns whether it was taken
/// by a writer that is still there.
async fn is_room_taken(reserve: &Reserve, progress: &Progress) -> bool {
    let data_dir = reserve.data_dir();
    let before = reserve.room();
    if before.own >= STEP || reserve.held() < PROBE {
        sleep(PROBE_TIME).await;
        return false;
    }
    let trace = Record::read(data_dir).ok().flatten().and_then(|record| record.node);
    let node = teardown_config(data_dir.to_owned(), &Footprint::of(data_dir, trace.as_ref()));
    let Ok(writers) = spawn_blocking(move || Writers::measure(&node)).await else { return false };
    reserve.release(PROBE);
    sleep(PROBE_TIME).await;
    if reserve.room().own > before.own {
        return false;
    }
    let bytes = before.piece_bytes.cast_signed() / 2;
    let evicted = spawn_blocking(move || writers.evict(bytes)).await.unwrap_or_default();
    for pod in &evicted {
        progress.warn(&format!("pod {pod} took the room that was freed, and is evicted"));
    }
    evicted.is_empty()
}
