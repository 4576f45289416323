//! What becomes of the volumes of a restored cluster. The restore only leaves a record, from which
//! `up` brings back those that are missing; this file also tells the user which can come back.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};

use api::kinds::PERSISTENT_VOLUME;
use backup::restored::Restored;
use controller_runtime::local_path::NODE_ANNOTATION;
use registry::{codec, key};
use store_client::{Range, Store};
use volume_backup::{Place, Repositories};

/// The volumes of a staged store.
pub(crate) struct Volumes {
    record: Restored,
    place: Place,
    /// The error is a wrong passphrase, or a place that fails.
    repositories: anyhow::Result<Repositories>,
    local: Vec<Volume>,
}

/// A PersistentVolume that is a directory of some node.
struct Volume {
    name: String,
    /// Its claim as `NAMESPACE/NAME`, or without one its own name.
    title: String,
    /// Whether it is of our provisioner, whose volumes are backed up.
    is_ours: bool,
    /// Where its directory would be on this machine, if it is not there.
    missing: Option<PathBuf>,
}

impl Volumes {
    /// Writes the record into the store that is staged for the data directory `dir`.
    pub(crate) async fn record(
        record: Restored,
        store: &Store,
        place: Place,
        dir: &Path,
    ) -> anyhow::Result<Self> {
        record.write(store).await?;
        let all = store.range(&Range::prefix(key::prefix(&PERSISTENT_VOLUME, None))).await?;
        let local = all.entries.iter().filter_map(|entry| {
            let volume = codec::decode(entry).ok()?;
            let name = volume.name().to_owned();
            let recorded = Path::new(volume.text("/spec/local/path")?);
            let path =
                kubelet::locate_volume(dir, &name, recorded).unwrap_or_else(|| recorded.into());
            let claim =
                volume.text("/spec/claimRef/namespace").zip(volume.text("/spec/claimRef/name"));
            Some(Volume {
                title: claim.map_or_else(|| name.clone(), |(of, claim)| format!("{of}/{claim}")),
                is_ours: volume.annotation(NODE_ANNOTATION).is_some(),
                missing: Some(path).filter(|path| !path.exists()),
                name,
            })
        });
        let local = local.collect();
        Ok(Self { repositories: place.open(store).await, record, place, local })
    }

    /// For the user. With `is_starting` the cluster starts before anybody could copy a directory.
    pub(crate) async fn notes(&self, is_starting: bool) -> Vec<String> {
        let url = self.place.url();
        let saved = match &self.repositories {
            Ok(repositories) => repositories.folders().await.map_err(|error| format!("{error:#}")),
            Err(error) => Err(format!("{error:#}")),
        };
        let saved = match saved {
            Ok(saved) => BTreeSet::from_iter(saved),
            // No advice to make directories: an empty one would keep its backup from coming back.
            Err(why) => {
                return vec![format!(
                    "warning: the backups of volumes cannot be read: {why}. Once they can, \
                     `orchestrator volume restore CLAIM` brings back one that is missing."
                )];
            }
        };
        let (with_backup, without): (Vec<_>, Vec<_>) =
            self.local.iter().partition(|volume| saved.contains(&volume.name));
        let mut notes = Vec::new();
        if with_backup.is_empty() {
            notes.push(format!("Volumes are not included: {url} has no backup of any."));
        } else {
            let condition = if is_starting { "" } else { ", if `up` has the flags of that place" };
            notes.push(format!(
                "Volumes with backups in {url} ({}) keep the files that they have. Those that are \
                 missing come back{condition}; `orchestrator volume ls -A` shows how far.",
                with_backup.len()
            ));
        }
        let missing = without.iter().filter_map(|volume| volume.missing.as_ref());
        let missing = Vec::from_iter(missing.map(|path| format!("  {}", path.display())));
        if is_starting && !without.is_empty() {
            let titles = Vec::from_iter(without.iter().map(|volume| volume.title.as_str()));
            notes.push(format!(
                "warning: these volumes do not come back, and their pods wait until their claims \
                 are deleted: {}",
                titles.join(", ")
            ));
        } else if !missing.is_empty() {
            notes.push(format!(
                "Directories of volumes without a backup are missing ({}). Before you start the \
                 cluster, copy each back with `cp -a`, or make it empty with `mkdir -p -m 777`. A \
                 pod waits, with the event FailedMount, only until its directory exists, not until \
                 the copy is whole:",
                missing.len()
            ));
            notes.extend(missing);
        }
        notes
    }

    /// Reads every repository of the cluster whole. Returns a line for each volume, and whether a
    /// restore would find a version of it.
    pub(crate) async fn verify(self) -> anyhow::Result<Vec<(bool, String)>> {
        let Self { mut record, place, repositories, local } = self;
        let repositories = repositories?;
        let mut ours = Vec::from_iter(local.iter().filter(|volume| volume.is_ours));
        let (mut lines, mut damaged) = (Vec::new(), Vec::new());
        for name in repositories.names().await? {
            let Some(repository) = repositories.open(&name).await? else { continue };
            let report =
                repository.check().await.with_context(|| format!("cannot check {name}"))?;
            let spoiling = report.versions.iter().filter_map(|(_, damaged)| damaged.as_ref());
            damaged.extend(report.damaged.iter().chain(spoiling).map(ToString::to_string));
            let mut versions = report.versions.iter().map(|(version, _)| version);
            let version = match record.versions.get(&name) {
                Some(named) => versions.find(|version| version.id == *named),
                None => versions.rfind(|version| version.time <= record.moment),
            };
            let Some(version) = version else { continue };
            record.versions.remove(&name);
            let volume = ours.extract_if(.., |volume| volume.name == name).next();
            let title = volume.map_or(&name, |volume| &volume.title);
            lines.push((true, format!("{title} as of {}", api::time::seconds(version.time))));
        }
        let lacking = record.versions.iter();
        damaged.extend(
            lacking.map(|(name, id)| format!("{} lacks {name}'s version {id}", place.url())),
        );
        if !damaged.is_empty() {
            bail!("{}", Vec::from_iter(BTreeSet::from_iter(damaged)).join("\n"));
        }
        lines.extend(ours.iter().map(|volume| (false, format!("{} has no backup", volume.title))));
        Ok(lines)
    }
}
