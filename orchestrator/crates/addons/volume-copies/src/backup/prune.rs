//! Deletes what [retention](backup_state::catalog::retention) finds expired: first the data, then the
//! entry, so that an interrupted prune is finished by the next.
//!
//! Each listing of a bucket is billed, so the place is only visited when the store shows that
//! something has expired, and for rare audits. What a locked bucket will not delete yet stays listed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use tokio::time::{Instant, sleep};

use backup_state::archive;
use backup_state::catalog::retention::Usage;
use backup_state::catalog::{self, Catalog, Entry, IMAGES};
use base::backoff::Backoff;
use bucket::Location;

use crate::backup::lock::{Lock, Subject};
use crate::backup::place::volume_of;
use crate::backup::save::timeline_tag;
use crate::backup::{Backups, Facts};
use crate::restic::{Damaged, Locked, Repository};

/// The shortest time between two reads of the catalog in the store.
const LOOK_INTERVAL: Duration = Duration::from_secs(3);
/// The pause after such a read, as a multiple of its duration.
const PAUSE_PER_LOOK: u32 = 50;
const RETRY_MAX: Duration = Duration::from_mins(10);

/// How often a master looks at the place while nothing expires.
struct Intervals {
    /// Between two passes, each of which notices a deleted snapshot.
    pass: Duration,
    /// Between two audits of the catalog's mirror and of the encryption.
    audit: Duration,
    /// Between two attempts on what has expired, and could not be deleted.
    leftovers: Duration,
}

const IN_FOLDER: Intervals = Intervals {
    pass: Duration::from_secs(30),
    audit: Duration::from_mins(10),
    leftovers: Duration::from_secs(30),
};
const IN_BUCKET: Intervals = Intervals {
    pass: Duration::from_hours(1),
    audit: Duration::from_hours(6),
    leftovers: Duration::from_hours(6),
};

/// What this master's passes have dealt with.
#[derive(Default)]
struct Passes {
    /// The sequence numbers of the entries that had expired. Those that are left are needed by other
    /// timelines, or locked by the bucket.
    expired: BTreeSet<u64>,
    last: Option<Instant>,
    last_audit: Option<Instant>,
    last_leftovers: Option<Instant>,
}

impl Backups {
    /// Prunes whenever something expires, audits now and then, and passes each result to `observe`.
    #[tasks::boxed]
    pub async fn maintain(
        &self,
        catalog: &Catalog,
        observe: &(dyn Fn(anyhow::Result<()>) + Sync),
    ) -> ! {
        let mut backoff = Backoff::new(LOOK_INTERVAL, RETRY_MAX);
        let mut passes = Passes::default();
        loop {
            let began = Instant::now();
            let expired = self.expired_sequences(catalog).await;
            let mut pause =
                (began.elapsed() * PAUSE_PER_LOOK).clamp(LOOK_INTERVAL, Duration::from_mins(1));

            let passed = async { self.pass_if_due(catalog, expired?, &mut passes).await }.await;
            match passed {
                Ok(true) => backoff.reset(),
                Ok(false) | Err(_) => pause = backoff.next_exact(),
            }
            observe(passed.map(drop));
            sleep(pause).await;
        }
    }

    /// Applies retention once, for a command.
    #[tasks::boxed]
    pub async fn prune(&self, catalog: &Catalog) -> anyhow::Result<()> {
        let mut passes = Passes { last_audit: Some(Instant::now()), ..Passes::default() };
        let expired = self.expired_sequences(catalog).await?;
        self.pass_if_due(catalog, expired, &mut passes).await.map(drop)
    }

    /// Audits and prunes, if the interval has passed or more has expired. It does nothing while
    /// another process holds the maintenance lock. Returns false if other work has held a prune up.
    async fn pass_if_due(
        &self,
        catalog: &Catalog,
        expired: BTreeSet<u64>,
        passes: &mut Passes,
    ) -> anyhow::Result<bool> {
        let is_folder = matches!(self.place.location, Location::Folder(_));
        let intervals = if is_folder { IN_FOLDER } else { IN_BUCKET };
        let is_due =
            |last: Option<Instant>, interval| last.is_none_or(|it| it.elapsed() > interval);
        if is_due(passes.last_leftovers, intervals.leftovers) {
            passes.expired.clear();
            passes.last_leftovers = Some(Instant::now());
        }
        let has_news = !expired.is_subset(&passes.expired);
        if !has_news && !is_due(passes.last, intervals.pass) {
            return Ok(true);
        }

        let store = self.registry.store();
        let lock = Lock::try_acquire(store, &catalog.stored.place_id, Subject::Maintenance).await?;
        let Some(lock) = lock else { return Ok(true) };

        let work = async {
            // A snapshot that somebody has deleted must not count among those that are kept.
            self.audit_snapshots(catalog).await?;

            // The prune comes first: the audit may need room, and its failure must not stop it.
            let is_complete = !has_news || self.prune_locked(catalog, &passes.expired).await?;
            if is_complete {
                passes.expired = expired;
            }

            if is_due(passes.last_audit, intervals.audit) {
                self.audit_mirror(catalog).await?;
                self.audit_encryption(catalog).await?;
                passes.last_audit = Some(Instant::now());
            }
            anyhow::Ok(is_complete)
        };
        let passed = work.await;
        lock.release().await;

        // After a failure the next pass is due at once.
        passes.last = passed.is_ok().then(Instant::now);
        passed
    }

    /// The sequence numbers of the entries that have expired as far as the store knows. It records
    /// the deletions of volumes, and costs no request to the place.
    async fn expired_sequences(&self, catalog: &Catalog) -> anyhow::Result<BTreeSet<u64>> {
        let stored = &catalog.stored;
        let deletions = stored.deletions().await?;
        let facts = Facts::read(&self.registry, Some(&stored.place_id)).await?;
        let usage = usage(&facts, &deletions);
        if usage.deletions != deletions {
            stored.put_deletions(&usage.deletions).await?;
        }

        let Some(now) = &facts.heartbeat else { return Ok(BTreeSet::new()) };
        let expired = self.policy.retention.expired(&facts.entries, now, &usage);
        Ok(expired.iter().map(|entry| entry.sequence).collect())
    }

    /// Deletes expired snapshots, then expired versions. It passes over a repository in which only
    /// the entries `tried` have expired. Returns false if other work has made it leave something.
    async fn prune_locked(&self, catalog: &Catalog, tried: &BTreeSet<u64>) -> anyhow::Result<bool> {
        // A snapshot that is under way, or is listed after the facts were read, may name a version
        // that seems expired. One that begins later names only the newest, which stay.
        let stored = &catalog.stored;
        let facts = Facts::read(&self.registry, Some(&stored.place_id)).await?;
        let is_saving =
            Lock::is_snapshot_under_way(self.registry.store(), &stored.place_id).await?;
        let mut listed_since = stored.snapshot_entries().await?;
        listed_since.retain(|entry| !facts.entries.contains(entry));

        let mut usage = usage(&facts, &stored.deletions().await?);
        usage.named = self.named_in_own_folder(&facts.entries).await?;
        usage.shared = catalog.listed_by_others().await?;
        let now = facts.heartbeat.as_ref().context("no timeline was begun")?;

        catalog.ensure_owned().await?;
        let mut by_repository = BTreeMap::<_, Vec<_>>::new();
        for entry in self.policy.retention.expired(&facts.entries, now, &usage) {
            if let Some(files) = entry.files() {
                by_repository.entry(&files.repository).or_default().push(entry);
                continue;
            }
            if let Some(snapshot) = entry.snapshot()
                && entry.timeline == catalog.timeline
                && !unless_refused(self.place.location.delete(&snapshot.name).await)?
            {
                continue;
            }
            unless_refused(catalog.remove(entry).await)?;
        }

        by_repository.retain(|_, expired| expired.iter().any(|it| !tried.contains(&it.sequence)));
        if is_saving || !listed_since.is_empty() {
            return Ok(by_repository.is_empty());
        }

        let mut is_complete = true;
        let mut failures = Vec::new();
        for (folder, expired) in by_repository {
            match self.prune_repository(catalog, folder, &expired, &facts.entries, &usage).await {
                Ok(is_done) => is_complete &= is_done,
                Err(error) if error.is::<Locked>() => is_complete = false,
                Err(error) => failures.push(format!("{error:#}")),
            }
        }
        ensure!(failures.is_empty(), "{}", failures.join("; "));
        Ok(is_complete)
    }

    /// Removes the `expired` versions of one repository. Returns false if a backup into it is under
    /// way, or if it has met damage that was not known.
    async fn prune_repository(
        &self,
        catalog: &Catalog,
        folder: &str,
        expired: &[&Entry],
        all: &[Entry],
        usage: &Usage,
    ) -> anyhow::Result<bool> {
        let volume = volume_of(folder);
        let place_id = &catalog.stored.place_id;
        let lock = Lock::try_acquire(self.registry.store(), place_id, Subject::Volume(volume));
        let Some(lock) = lock.await? else { return Ok(false) };

        let work = async {
            // Only our own timeline's data is deleted. Inherited versions just leave the catalog.
            let mut refused = BTreeSet::new();
            if expired.iter().all(|entry| entry.timeline == catalog.timeline) {
                // The volume may have got a version since `all` was read.
                let latest = catalog.stored.entries_of(volume).await?;
                let here = catalog::versions(all).chain(catalog::versions(&latest));
                let staying = here.filter(|(entry, files)| {
                    files.repository == folder
                        && expired.iter().all(|it| it.sequence != entry.sequence)
                });
                let staying = Vec::from_iter(staying.map(|(entry, _)| entry));

                let marked =
                    expired.iter().map(|&it| Entry { is_being_pruned: true, ..it.clone() });
                catalog.stored.put_entries(&Vec::from_iter(marked)).await?;
                refused =
                    match self.delete_versions(catalog, folder, expired, &staying, usage).await {
                        Err(error) if error.is::<Damaged>() => {
                            let is_news =
                                self.recheck_locked(catalog, folder, BTreeSet::new()).await?;
                            return if is_news { Ok(false) } else { Err(error) };
                        }
                        refused => refused?,
                    };
            }

            for entry in expired.iter().filter(|entry| !refused.contains(&entry.data_id())) {
                unless_refused(catalog.remove(entry).await)?;
            }
            Ok(true)
        };
        let is_done = work.await;
        lock.release().await;
        is_done
    }

    /// Deletes the `expired` versions from their repository, and also those that this timeline
    /// wrote but never listed, as after a crash. A repository that would be left empty is removed.
    /// Returns the ids of the versions that the bucket does not let go yet.
    async fn delete_versions(
        &self,
        catalog: &Catalog,
        folder: &str,
        expired: &[&Entry],
        staying: &[&Entry],
        usage: &Usage,
    ) -> anyhow::Result<BTreeSet<String>> {
        let listed = BTreeSet::from_iter(staying.iter().map(|entry| entry.data_id()));
        let is_kept =
            |id: &String| [&listed, &usage.shared, &usage.named].iter().any(|ids| ids.contains(id));
        let mut doomed = Vec::from_iter(expired.iter().map(|entry| entry.data_id()));
        doomed.retain(|id| !is_kept(id));

        let repositories = self.place.repositories(self.registry.store()).await?;
        let repositories = repositories.leaving_free(self.spare_bytes);
        let repository = match repositories.find(folder).await {
            Ok(Some(repository)) => repository,
            Err(error) if !error.is::<Damaged>() => return Err(error),
            // While a version is listed, its key may yet be put back.
            _ if !staying.is_empty() || doomed.len() < expired.len() => return Ok(BTreeSet::new()),
            _ => {
                catalog.ensure_owned().await?;
                let removed = Repository::remove_unreadable(repositories.location(folder)).await;
                let is_gone = unless_refused(removed)?;
                return Ok(if is_gone { BTreeSet::new() } else { doomed.into_iter().collect() });
            }
        };

        let tag = timeline_tag(&catalog.timeline);
        let (versions, _) = repository.readable_versions().await?;
        let own = versions.into_iter().filter(|it| it.tags.contains(&tag)).map(|it| it.id);
        let unlisted = Vec::from_iter(own.filter(|id| !is_kept(id) && !doomed.contains(id)));
        doomed.extend(unlisted);

        catalog.ensure_owned().await?;
        if repository.version_ids().await?.iter().all(|id| doomed.contains(id)) {
            logging::info!(repository = repository.url(), "removing a repository without versions");
            let is_gone = unless_refused(repository.remove().await)?;
            return Ok(if is_gone { BTreeSet::new() } else { doomed.into_iter().collect() });
        }

        let sound = staying.iter().filter(|entry| entry.missing_since.is_none());
        let sound = BTreeSet::from_iter(sound.map(|entry| entry.data_id()));
        let forgotten = repository.prune_around_damage(&doomed, &|id| sound.contains(id)).await?;
        Ok(doomed.into_iter().skip(forgotten).collect())
    }

    /// The versions that the unlisted snapshots in this master's folder name. Such a snapshot was
    /// renamed, or saved while the bucket failed.
    async fn named_in_own_folder(&self, entries: &[Entry]) -> anyhow::Result<BTreeSet<String>> {
        let listed =
            BTreeSet::from_iter(entries.iter().filter_map(|it| Some(it.snapshot()?.name.clone())));
        let folder = self.snapshot_folder.clone();
        let passphrase = self.place.reading_passphrase()?;

        let read = move || {
            let mut files = backup_state::folder::list(&folder, passphrase.as_ref())?;
            files.retain(|file| !listed.contains(&file.name));
            let manifests = files
                .iter()
                .flat_map(|it| archive::manifest(it.location.as_ref(), passphrase.as_ref()));
            Ok(manifests.flat_map(|manifest| manifest.volumes.into_values()).collect())
        };
        tokio::task::spawn_blocking(read).await?
    }
}

/// Whether a deletion is done. A locked bucket refuses it until the file is old enough.
pub(super) fn unless_refused(deleted: anyhow::Result<()>) -> anyhow::Result<bool> {
    match deleted {
        Err(error) if bucket::is_refusal(&error) => Ok(false),
        deleted => deleted.map(|()| true),
    }
}

/// What the store knows of the use of the versions. `deletions` are those recorded so far.
fn usage(facts: &Facts, deletions: &BTreeMap<String, u64>) -> Usage {
    let age = facts.heartbeat.as_ref().map_or(0, |now| now.age);
    let mut gone =
        BTreeSet::from_iter(catalog::versions(&facts.entries).map(|(_, it)| &*it.volume));
    gone.remove(IMAGES);

    let mut protected = BTreeSet::new();
    if !facts.are_images_saved() {
        protected.insert(IMAGES.to_owned());
    }
    for volume in &facts.volumes {
        gone.remove(&*volume.name);
        if volume.has_request {
            protected.extend(volume.backup_names().map(str::to_owned));
        }
    }

    let since = |name: &str| (name.to_owned(), deletions.get(name).copied().unwrap_or(age));
    let bound = facts.volumes.iter().filter(|volume| volume.is_bound && !volume.is_excluded);
    let claims = bound.map(|volume| (volume.title(), volume.name.clone())).collect();
    Usage {
        deletions: gone.into_iter().map(since).collect(),
        claims,
        protected,
        ..Usage::default()
    }
}
