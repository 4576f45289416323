//! The backups inside `up`. Every master follows the cluster's settings, and runs all that they ask
//! for; the catalog and its locks keep two from doing the same.
//!
//! ```text
//! flags ─▶ settings in the store ─┬─▶ scheduled snapshots
//!                                 └─▶ heartbeat ─▶ timeline ─▶ changes, keys, volumes, pruning
//! ```

mod scheduled;
mod keys;
mod continuous;
mod changes;
mod report;
mod past;

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use backup_state::catalog::Catalog;
use backup_state::settings::{self, Local, Values};
use base::backoff::Backoff;
use flags::config::Config;
use flags::snapshots::{Settings, SnapshotFlags};
use host::data_dir::PUSHED_IMAGES;
use host::progress::Progress;
use master_runtime::Context;
use store_client::{Range, Store};
use volume_copies::backup::{Backups, Protection, Refused, Report, Scheduler, Sources, images};
use volume_copies::client::Nodes;

use crate::backup::master::{Master, disk_thresholds};
use crate::datastore::{backend, maintenance};

const RETRY_MIN: Duration = Duration::from_secs(2);
const RETRY_MAX: Duration = Duration::from_mins(1);
/// How long a start waits for the place, in order to say whether backups work.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
const SETTLE_TIMEOUT: Duration = Duration::from_secs(10);
/// The activity in a [`Report`] that all others depend on.
const BACKING_UP: &str = "back up";

/// The backups of one run of a master's components.
pub struct Service {
    config: Config,
    store: Store,
    report: Mutex<Report>,
    sources: watch::Sender<Option<Sources>>,
    continuous: continuous::State,
    past: past::State,
}

/// The work for one version of the settings.
struct Run<'a> {
    service: &'a Service,
    context: &'a Context,
    master: Master,
    sources: Sources,
    /// The open timeline; `None` while nothing may be written to the place.
    timeline: watch::Sender<Option<Catalog>>,
    volumes: Scheduler,
}

impl Service {
    pub fn new(config: &Config, store: &Store) -> Arc<Self> {
        Arc::new(Self {
            config: config.clone(),
            store: store.clone(),
            report: Mutex::default(),
            sources: watch::Sender::new(None),
            continuous: continuous::State::default(),
            past: past::State::default(),
        })
    }

    /// Where versions of volumes are read, once the settings are known.
    pub fn sources(&self) -> watch::Receiver<Option<Sources>> {
        self.sources.subscribe()
    }

    /// Brings the cluster's settings up to date with the flags of this start, and prints them.
    #[tasks::boxed]
    pub async fn apply_flags(&self, progress: &mut Progress) -> anyhow::Result<Local> {
        let Config { data_dir, flags, .. } = &self.config;
        let flags = &flags.snapshots;
        maintenance::record_store(data_dir, !self.config.has_embedded_store())?;

        let before = Local::read(data_dir)?;
        let given = flags.given()?;
        let defaults = flags.destination_after_restore()?;
        // The only master has not joined anybody, so at its first start all its flags count.
        let is_alone = join::masters(&self.store).await?.len() <= 1;
        let last = match before.given.clone() {
            None if is_alone => Some(Values::new()),
            last => last,
        };
        let apply = |values: &mut Values| {
            settings::apply(values, &given, last.as_ref());
            for (flag, value) in &defaults {
                values.entry(flag).or_insert_with(|| value.clone());
            }
        };

        let (present, _) = settings::read(&self.store).await?;
        let access = flags.access(&before)?;
        let mut local = Local { cluster: present.clone(), access, given: Some(given.clone()) };
        apply(&mut local.cluster);
        if local.cluster != present && !is_alone {
            self.settle_passphrase(&self.master(&local)?).await;
        }
        local.cluster = settings::update(&self.store, &apply).await?;
        self.write_local(&local);

        // What the last run has reported must not stand for this one. A full store takes no report,
        // and must start all the same.
        let master = self.master(&local)?;
        if let Err(error) = self.reset_reports(&master, &local).await {
            logging::debug!("cannot report on the backups: {error:#}");
        }
        self.announce(&master, progress).await?;
        Ok(local)
    }

    /// Runs until the context's token ends.
    #[tasks::boxed]
    pub async fn run(self: Arc<Self>, mut local: Local, context: Context) -> Result<(), !> {
        let follow = async {
            loop {
                local.cluster = tokio::select! {
                    changed = self.changed_settings(&local.cluster) => changed,
                    never = self.serve(&local, &context) => match never {},
                };
                logging::info!("another master has changed the backup settings");
                self.continuous.stop();
                self.write_local(&local);
            }
        };
        let _: Option<!> = context.token().run_until_cancelled(follow).await;
        Ok(())
    }

    /// Fixes the passphrase of a new place before the other masters learn of that place, since they
    /// may still have a former one. A failure is left for the heartbeat to report.
    async fn settle_passphrase(&self, master: &Master) {
        if let Ok(place) = master.flags.places.place(&master.data_dir)
            && master.flags.has_place()
            && place.protection != Protection::Nothing
        {
            let _ = timeout(SETTLE_TIMEOUT, place.writable_repositories(&self.store)).await;
        }
    }

    /// Waits until the cluster's backup settings differ from `known`, and returns them.
    async fn changed_settings(&self, known: &Values) -> Values {
        let key = Range::key(settings::KEY);
        loop {
            let read = async {
                let revision = self.store.range(&key).await?.revision;
                anyhow::Ok((settings::read(&self.store).await?.0, revision))
            };
            match read.await {
                Ok((values, _)) if values != *known => return values,
                Ok((_, revision)) => backend::changed(&self.store, &key, revision).await,
                Err(_) => sleep(RETRY_MIN).await,
            }
        }
    }

    #[tasks::boxed]
    async fn serve(&self, local: &Local, context: &Context) -> ! {
        loop {
            match self.prepare(local, context).await {
                Ok(run) => run.run().await,
                Err(error) => {
                    let cause = advice::with_missing_flags(&format!("{error:#}"));
                    logging::warn!("cannot start the backups: {cause}");
                    sleep(RETRY_MIN).await;
                }
            }
        }
    }

    async fn prepare<'a>(&'a self, local: &Local, context: &'a Context) -> anyhow::Result<Run<'a>> {
        let master = self.master(local)?;
        self.reset_report(&master, local);

        let mut backups = self.backups_of(&master).await;
        if let Ok(Some(backups)) = &mut backups {
            self.report.lock().is_on_own_disk = backups.is_on_own_disk;
            backups.registry = context.registry.clone();
            backups.running =
                Some((context.plain.separate(), Nodes::new(context.registry.clone())));
        }

        let sources = master.sources(&self.store, backups).await?;
        self.sources.send_replace(Some(sources.clone()));
        let timeline = watch::Sender::new(None);
        Ok(Run { service: self, context, master, sources, timeline, volumes: Scheduler::default() })
    }

    /// Calls [`Master::backups`] on a blocking thread: the folder may be on a network that hangs.
    async fn backups_of(&self, master: &Master) -> anyhow::Result<Option<Backups>> {
        let master = master.clone();
        let store = self.store.clone();
        tokio::task::spawn_blocking(move || master.backups(&store)).await?
    }

    fn master(&self, local: &Local) -> anyhow::Result<Master> {
        let config = &self.config;
        let eviction = config.flags.node.resources.build()?.eviction;
        Ok(Master {
            name: config.node_name.clone(),
            data_dir: config.data_dir.clone(),
            flags: config.flags.snapshots.in_effect(local)?,
            is_store_remote: !config.has_embedded_store(),
            thresholds: if config.has_node() { disk_thresholds(&eviction) } else { Vec::new() },
        })
    }

    /// The files outside the data directory that a snapshot includes.
    fn included_settings(&self) -> Settings {
        let config = &self.config;
        let private_registry =
            if config.has_node() { config.images.registries.clone() } else { None };
        Settings { private_registry, config: config.flags.snapshots.config.clone() }
    }

    /// Writes the settings to the data directory. A failure is only logged, since a master must be
    /// able to start on a full disk.
    fn write_local(&self, local: &Local) {
        if let Err(error) = local.write(&self.config.data_dir) {
            logging::warn!("{error:#}");
        }
    }

    async fn announce(&self, master: &Master, progress: &mut Progress) -> anyhow::Result<()> {
        let SnapshotFlags { places, .. } = &master.flags;
        if master.flags.has_place() {
            let policy = master.flags.policy(master.is_store_remote)?;
            let objects = if policy.is_continuous { "continuous" } else { "snapshots" };
            let volumes = if policy.has_volumes { " with volumes and images," } else { "" };
            let url = places.url(&master.data_dir)?;
            match probe(master).await {
                Ok(()) => progress.done("backup", &format!("{objects},{volumes} to {url}")),
                Err(error) => progress.warn(&format!(
                    "this master cannot back up: {}. It keeps trying; see `{}`",
                    advice::with_missing_flags(&format!("{error:#}")),
                    advice::command!("status")
                )),
            }
        }

        let unused = self.config.flags.snapshots.places.unused_bucket(places);
        let overruled = self.report.lock().overruled_warning(&master.name);
        for warning in unused.into_iter().chain(overruled) {
            logging::warn!("{warning}");
            progress.warn(&warning);
        }
        Ok(())
    }
}

/// Fails unless the master has its passphrase, and can read in its place. Nothing is written.
async fn probe(master: &Master) -> anyhow::Result<()> {
    let place = master.flags.places.place(&master.data_dir)?;
    place.writing_passphrase()?;

    let mirror = place.mirror()?;
    let read = timeout(PROBE_TIMEOUT, mirror.place_id()).await.ok();
    read.with_context(|| format!("{} has not answered yet", place.url()))?.map(drop)
}

impl Run<'_> {
    /// Runs all backup work. It returns only when a place that could not be configured becomes
    /// usable, so that the caller prepares a new run.
    async fn run(&self) {
        let in_place = async {
            match &self.sources.backups {
                None => pending().await,
                Some(Ok(backups)) => match self.write_place(backups).await {},
                Some(Err(why)) => {
                    self.service.note(BACKING_UP, Some(why.clone()));
                    while self.service.backups_of(&self.master).await.is_err() {
                        sleep(RETRY_MIN).await;
                    }
                }
            }
        };

        tokio::select! {
            biased;
            () = in_place => {}
            never = Box::pin(scheduled::run(self)) => match never {},
            never = self.restore_images() => match never {},
            never = self.publish_reports() => match never {},
        }
    }

    /// The backups, if they are on and this master has a way to their place.
    fn backups(&self) -> Option<&Backups> {
        self.sources.backups.as_ref()?.as_ref().ok()
    }

    /// Writes the heartbeats, and restarts the work on the timeline whenever that changes.
    #[tasks::boxed]
    async fn write_place(&self, backups: &Backups) -> ! {
        let mut timeline = self.timeline.subscribe();
        let write = async {
            loop {
                let catalog = timeline.borrow_and_update().clone();
                let work = async {
                    let Some(catalog) = &catalog else { return pending().await };
                    let correct = async {
                        backups.correct_last_backups(&self.sources).await;
                        pending::<!>().await
                    };
                    tokio::select! {
                        never = self.write_timeline(backups, catalog) => never,
                        never = correct => never,
                    }
                };
                tokio::select! {
                    never = work => return never,
                    _ = timeline.changed() => self.service.continuous.stop(),
                }
            }
        };

        let opened = |catalog: &Catalog| self.set_timeline(Some(catalog));
        let observe = |result| self.observe_heartbeat(result);
        tokio::select! {
            never = backups.beat(&opened, &observe) => never,
            never = write => never,
        }
    }

    fn observe_heartbeat(&self, result: anyhow::Result<()>) {
        self.service.note_result(BACKING_UP, &result);

        // All other work goes on through an outage, and retries by itself.
        if result.is_err_and(|error| error.is::<Refused>()) {
            self.set_timeline(None);
        }
    }

    fn set_timeline(&self, catalog: Option<&Catalog>) {
        if let Some(catalog) = catalog {
            self.service.report.lock().place_id = Some(catalog.stored.place_id.clone());
        }

        let name = |catalog: Option<&Catalog>| catalog.map(|it| it.timeline.clone());
        if name(self.timeline.borrow().as_ref()) != name(catalog) {
            self.timeline.send_replace(catalog.cloned());
        }
    }

    async fn write_timeline(&self, backups: &Backups, catalog: &Catalog) -> ! {
        let observe = |pruned| self.service.note_result("prune and check the backups", &pruned);
        let observe_scrub = |read| self.service.note_result("read the backups", &read);
        tokio::select! {
            never = backups.maintain(catalog, &observe) => never,
            never = backups.scrub(catalog, &observe_scrub) => never,
            never = self.volumes.run(backups, catalog), if backups.policy.has_volumes => never,
            never = self.save_continuously(backups, catalog), if backups.policy.is_continuous => never,
        }
    }

    /// After a restore of the cluster, fetches the pushed images that this master lacks.
    #[tasks::boxed]
    async fn restore_images(&self) -> ! {
        if self.sources.restored_from.is_none() {
            return pending().await;
        }

        let folder = self.master.data_dir.join(PUSHED_IMAGES);
        let spare_bytes = self.master.spare_bytes(&folder);
        let mut backoff = Backoff::new(RETRY_MIN, RETRY_MAX);
        loop {
            let restored = images::restore(&self.sources, &folder, spare_bytes).await;
            self.service.note_result("restore the pushed images", &restored);
            if let Ok(lacking) = restored {
                if !lacking.is_empty() {
                    logging::warn!("no backup has all of the pushed images {}", lacking.images());
                }
                return pending().await;
            }
            backoff.wait().await;
        }
    }
}
