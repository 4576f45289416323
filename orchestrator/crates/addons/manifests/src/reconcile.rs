//! One round: take in what changed in the folder, apply what is due, prune, report.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use crate::folder::{self, Contents, Listing};
use crate::jsonnet::Programs;
use crate::parse::Document;
use crate::plan::{self, Id};
use crate::state::State;
use crate::write::Writer;
use crate::{COMPONENT, Config};
use api::kinds::NAMESPACE;
use api::{Key, Kinds};
use controller_runtime::Severity;
use controller_runtime::view::ObjectRef;
use master_runtime::Context;

/// A changed folder is read when it has been still for this long, so that no half file is applied.
const SETTLE: Duration = Duration::from_millis(300);
/// Pruning waits longer, so that an object survives its move to another file.
const PRUNE_DELAY: Duration = Duration::from_secs(10);
/// The least time between two applies of an object that somebody else changes.
const REAPPLY_DELAY: Duration = Duration::from_secs(10);
const BACKOFF_MAX: Duration = Duration::from_secs(60);
/// Events expire after an hour, so a lasting failure is reported again.
const REPORT_INTERVAL: Duration = Duration::from_secs(30 * 60);

pub(crate) struct Reconciler {
    context: Context,
    config: Config,
    listing: Listing,
    programs: Programs,
    /// `contents` is not what the folder holds, which kept changing while it was read.
    is_stale: bool,
    changed_at: Instant,
    /// The kinds by which `objects` was indexed.
    kinds: Arc<Kinds>,
    contents: Contents,
    duplicates: Vec<String>,
    objects: BTreeMap<Id, Tracked>,
    prune_failures: Vec<String>,
    prune_due: Instant,
    state: State,
    /// The state as it is on disk.
    saved: State,
    reported_at: Instant,
}

/// A declared object.
struct Tracked {
    document: Document,
    outcome: Outcome,
    /// It has not been applied since it was read, so it may overrule other masters' folders.
    is_fresh: bool,
    /// It is not applied before this time.
    due: Instant,
}

enum Outcome {
    Pending,
    Applied { revision: i64 },
    Failed { attempts: u32, error: String },
}

/// A failure, and the object that its event is about.
struct Failure<'a> {
    reason: &'static str,
    about: Option<&'a Id>,
    message: String,
}

impl Reconciler {
    pub(crate) fn new(context: Context, config: Config) -> Self {
        let mut saved = State::read(&config.data_dir).unwrap_or_else(|error| {
            logging::warn!(%error, "cannot read what was applied before; it will not be pruned");
            State::default()
        });
        // Another folder knows nothing of what the former one declared.
        let known = if saved.folder == config.folder { saved.clone() } else { State::default() };
        saved.folder.clone_from(&config.folder);
        let now = Instant::now();
        Self {
            state: State { folder: config.folder.clone(), failures: Vec::new(), ..known },
            saved,
            kinds: context.registry.catalog().now(),
            context,
            config,
            listing: Listing::default(),
            programs: Programs::default(),
            is_stale: false,
            changed_at: now,
            contents: Contents::default(),
            duplicates: Vec::new(),
            objects: BTreeMap::new(),
            prune_failures: Vec::new(),
            prune_due: now,
            reported_at: now,
        }
    }

    /// Whether the folder has objects in the cluster.
    pub(crate) fn has_applied(&self) -> bool {
        !self.state.applied.is_empty()
    }

    pub(crate) async fn round(&mut self) {
        let reloaded = self.reload().await;
        let kinds = self.context.registry.catalog().now();
        if reloaded || !Arc::ptr_eq(&kinds, &self.kinds) {
            self.kinds = kinds;
            self.index();
        }
        let due = self.objects.iter().filter(|(id, tracked)| self.is_due(id, tracked));
        let mut due: Vec<Id> = due.map(|(id, _)| id.clone()).collect();
        due.sort_by_key(Id::rank);
        let changes = reloaded || !due.is_empty();
        for id in due {
            self.apply(id).await;
        }
        self.prune().await;
        if changes {
            self.listing.note_inodes(&mut self.state.inodes);
            self.state.trim_inodes();
        }
        self.report();
        self.save();
    }

    /// Reads the folder if it has changed, and returns whether it did.
    async fn reload(&mut self) -> bool {
        // An error of reading may pass while the file stays the same.
        let retry = !self.contents.errors.is_empty() && self.changed_at.elapsed() > BACKOFF_MAX;
        if self.is_current() && !retry {
            return false;
        }
        let listing = folder::list(&self.config.folder);
        self.is_stale = true;
        self.changed_at = Instant::now();
        tokio::time::sleep(SETTLE).await;
        let path = self.config.folder.clone();
        let listed = listing.clone();
        let read = tokio::task::spawn_blocking(move || folder::read(&path, &listed)).await;
        self.programs.evaluate(&self.config.folder, &listing).await;
        let is_still = folder::list(&self.config.folder) == listing && self.programs.are_current();
        match read.unwrap_or_else(|error| Err(error.into())) {
            Ok(mut contents) if is_still => {
                self.programs.add_to(&mut contents);
                for file in &contents.suspended {
                    logging::info!(file, "skipped or empty; its objects stay until it is removed");
                }
                self.listing = listing;
                self.contents = contents;
                self.is_stale = false;
                return true;
            }
            Ok(_) => {}
            Err(error) => logging::warn!(%error, "cannot read the manifests"),
        }
        false
    }

    /// Whether no file has changed since `contents` was read.
    fn is_current(&self) -> bool {
        !self.is_stale
            && folder::list(&self.config.folder) == self.listing
            && self.programs.are_current()
    }

    /// Rebuilds `objects`. Those that failed are due at once: the change may be their remedy.
    fn index(&mut self) {
        let (declared, duplicates) = plan::index(&self.contents.documents, &self.kinds);
        let mut before = std::mem::take(&mut self.objects);
        let due = Instant::now();
        for (id, document) in declared {
            let unchanged = before.remove(&id).filter(|old| {
                old.document.file == document.file && old.document.same_object(document)
            });
            let (outcome, is_fresh) =
                unchanged.map_or((Outcome::Pending, true), |old| (old.outcome, old.is_fresh));
            self.objects.insert(id, Tracked { document: document.clone(), outcome, is_fresh, due });
        }
        self.duplicates = duplicates;
    }

    fn is_due(&self, id: &Id, tracked: &Tracked) -> bool {
        let has_drifted = |revision| {
            // The garbage collector keeps these caches anyway.
            let cache = id.kind(&self.kinds).map(|kind| self.context.caches.any(kind));
            match cache.and_then(|cache| cache.meta(&id.key())) {
                Some(meta) => meta.revision != revision,
                None => !tracked.document.expires,
            }
        };
        tracked.due <= Instant::now()
            && match tracked.outcome {
                Outcome::Applied { revision } => has_drifted(revision),
                Outcome::Pending | Outcome::Failed { .. } => true,
            }
    }

    async fn apply(&mut self, id: Id) {
        let Some(tracked) = self.objects.get_mut(&id) else { return };
        let document = &tracked.document;
        let registry = &self.context.registry;
        let writer = Writer { registry, manager: &self.config.manager };
        let result = match self.kinds.of(&document.api_version, &document.kind) {
            Some(kind) if kind.served && kind.verbs.contains(&"patch") => {
                writer.apply(kind, &id, document, tracked.is_fresh).await
            }
            _ => Err(plan::unknown_kind(&id, document, &self.kinds)),
        };
        match result {
            Ok(revision) => {
                self.state.applied.insert(id, document.file.clone());
                tracked.outcome = Outcome::Applied { revision };
                tracked.is_fresh = false;
                tracked.due = Instant::now() + REAPPLY_DELAY;
            }
            Err(error) => {
                let attempts = match tracked.outcome {
                    Outcome::Failed { attempts, .. } => attempts.saturating_add(1),
                    Outcome::Pending | Outcome::Applied { .. } => 1,
                };
                tracked.outcome = Outcome::Failed { attempts, error };
                let backoff = base::backoff::delay(Duration::from_secs(1), BACKOFF_MAX, attempts);
                tracked.due = Instant::now() + backoff;
            }
        }
    }

    async fn prune(&mut self) {
        let is_complete = self.listing.exists && self.contents.errors.is_empty();
        if !is_complete || Instant::now() < self.prune_due.max(self.changed_at + PRUNE_DELAY) {
            return;
        }
        let unapplied = self.objects.values();
        let unapplied =
            unapplied.filter(|tracked| !matches!(tracked.outcome, Outcome::Applied { .. }));
        let held = unapplied.map(|tracked| &tracked.document.file).chain(&self.contents.suspended);
        let mut held: BTreeSet<&str> = held.map(String::as_str).collect();
        for prefix in self.listing.unmounted(&self.state.inodes) {
            let files = self.state.applied.values().map(String::as_str);
            held.extend(files.filter(|file| file.starts_with(prefix)));
        }
        let removed = plan::removed(&self.state.applied, |id| self.objects.contains_key(id), &held);
        self.prune_failures.clear();
        // Applying may have taken long, and the objects may be back.
        if removed.is_empty() || !self.is_current() {
            return;
        }
        let writer = Writer { registry: &self.context.registry, manager: &self.config.manager };
        for id in removed {
            match writer.prune(&id).await {
                Ok(()) => drop(self.state.applied.remove(&id)),
                Err(error) => {
                    self.prune_failures.push(format!("cannot delete {id}: {error}"));
                    self.prune_due = Instant::now() + BACKOFF_MAX;
                }
            }
        }
    }

    fn failures(&self) -> Vec<Failure<'_>> {
        let general = |reason, message| Failure { reason, about: None, message };
        let mut failures = Vec::new();
        if !self.listing.exists && (self.has_applied() || !self.config.create) {
            let message = format!("{} does not exist", self.config.folder.display());
            failures.push(general("ReadManifestsFailed", message));
        }
        for prefix in self.listing.unmounted(&self.state.inodes) {
            let message = format!(
                "{} has no manifests, and is not the folder that had them: mount its disk, or \
                 create an empty.yaml in it to have its objects deleted",
                self.config.folder.join(prefix).display()
            );
            failures.push(general("ReadManifestsFailed", message));
        }
        for error in &self.contents.errors {
            let message = format!("{error} (nothing is pruned meanwhile)");
            failures.push(general("ParseManifestFailed", message));
        }
        let duplicates = self.duplicates.iter().cloned();
        failures.extend(duplicates.map(|message| general("ApplyManifestFailed", message)));
        for (id, Tracked { document, outcome, .. }) in &self.objects {
            // A first failure is usual: the object's definition or account is still being set up.
            if let Outcome::Failed { attempts: 2.., error } = outcome {
                let message = format!("{}: {id}: {error}", document.place());
                failures.push(Failure { reason: "ApplyManifestFailed", about: Some(id), message });
            }
        }
        let undeleted = self.prune_failures.iter().cloned();
        failures.extend(undeleted.map(|message| general("PruneManifestFailed", message)));
        failures
    }

    /// Logs new failures and records them as events.
    fn report(&mut self) {
        let repeat = self.reported_at.elapsed() > REPORT_INTERVAL;
        if repeat {
            self.reported_at = Instant::now();
        }
        let known: BTreeSet<&String> = self.state.failures.iter().collect();
        let mut messages = Vec::new();
        for Failure { reason, about, message } in self.failures() {
            if repeat || !known.contains(&message) {
                logging::warn!("{message}");
                let about = self.involved_object(about);
                let text = message.clone();
                self.context.events.report(COMPONENT, &about, Severity::Warning, reason, text);
            }
            messages.push(message);
        }
        self.state.failures = messages;
    }

    /// The object if it exists, and the namespace `kube-system` otherwise.
    fn involved_object(&self, id: Option<&Id>) -> ObjectRef {
        let find = |kind: &api::Kind, key: Key| {
            let uid = self.context.caches.any(kind).meta(&key).map(|meta| meta.uid);
            ObjectRef { kind: kind.clone(), key, uid: uid.unwrap_or_default(), revision: 0 }
        };
        let own = id.and_then(|id| Some(find(id.kind(&self.kinds)?, id.key())));
        own.filter(|own| !own.uid.is_empty())
            .unwrap_or_else(|| find(&NAMESPACE, Key::cluster("kube-system")))
    }

    fn save(&mut self) {
        if self.state != self.saved {
            match self.state.write(&self.config.data_dir) {
                Ok(()) => self.saved = self.state.clone(),
                // On a full disk every round would log it.
                Err(error) => logging::debug!(%error, "cannot record what was applied"),
            }
        }
    }
}
