//! What becomes of the volumes and images of a restored cluster. The restore only leaves a record,
//! from which `up` brings back those that are missing. This file tells which can come back.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use jiff::Timestamp;

use api::kinds::PERSISTENT_VOLUME;
use backup_state::catalog::{self, Entry, IMAGES};
use backup_state::restored::Restored;
use pod_volumes::local_path::{self, trash};
use registry::{Registry, codec, key};
use store_client::{Range, Store};
use volume_copies::backup::images::Blobs;
use volume_copies::backup::{Damaged, Facts, Place, Repositories, volumes};

use crate::backup::check::{self, Checked};

const AGES_SHOWN: usize = 20;

/// The volumes and images of a staged store.
pub(crate) struct Volumes {
    /// The id of the version that each volume gets.
    versions: BTreeMap<String, String>,
    /// The volumes whose version the source does not hold whole.
    incomplete: BTreeSet<String>,
    /// The moment that the objects are restored to.
    moment: Timestamp,
    url: String,
    /// The source's catalog. The error is a wrong passphrase, or a place that fails.
    saved: anyhow::Result<(Vec<Entry>, Repositories)>,
    local: Vec<Volume>,
    blobs: Blobs,
}

/// A PersistentVolume that is a directory of some node.
struct Volume {
    name: String,
    /// The volume's claim as `NAMESPACE/NAME`, or without one its own name.
    title: String,
    /// Whether it is of our provisioner, whose volumes are backed up.
    is_ours: bool,
    is_excluded: bool,
    /// Where its directory would be on this machine, if it is neither there nor in the trash.
    missing: Option<PathBuf>,
}

/// A line of `snapshot verify`.
pub(crate) enum Verdict {
    Ok(String),
    Warning(String),
    /// A damaged file. Whether a volume needs it has a verdict of its own.
    Damaged(String),
    Failed(String),
}

impl Volumes {
    /// Writes the record into the store that is staged for the data directory `dir`.
    pub(crate) async fn record(
        mut record: Restored,
        entries: anyhow::Result<Vec<Entry>>,
        mut incomplete: BTreeSet<String>,
        store: &Store,
        place: &Place,
        dir: &Path,
    ) -> anyhow::Result<Self> {
        let registry = Registry::new(store.clone(), registry::Config::default());
        let ours = volumes(&registry).await?;
        // A volume from the trash that has no backup yet gets its former volume's.
        for volume in &ours {
            let saved = volume.backup_names().find(|name| record.versions.contains_key(*name));
            let Some(saved) = saved else { continue };
            record.versions.insert(volume.name.clone(), record.versions[saved].clone());
            if incomplete.contains(saved) {
                incomplete.insert(volume.name.clone());
            }
        }
        record.write(store).await?;

        let ours = BTreeMap::from_iter(ours.iter().map(|volume| (&volume.name, volume)));

        let all = store.range(&Range::prefix(key::prefix(&PERSISTENT_VOLUME, None))).await?;
        let local = all.entries.iter().filter_map(|entry| {
            let volume = codec::decode(entry).ok()?;
            let name = volume.name().to_owned();
            let recorded = Path::new(volume.text("/spec/local/path")?);
            let path = local_path::locate(dir, &name, recorded).unwrap_or_else(|| recorded.into());
            let claim =
                volume.text("/spec/claimRef/namespace").zip(volume.text("/spec/claimRef/name"));
            let is_in_trash =
                volume.text("/spec/claimRef/uid").is_some_and(|uid| trash::has_claim(dir, uid));
            Some(Volume {
                title: claim.map_or_else(|| name.clone(), |(of, claim)| format!("{of}/{claim}")),
                is_ours: ours.contains_key(&name),
                is_excluded: ours.get(&name).is_some_and(|volume| volume.is_excluded),
                missing: if path.exists() || is_in_trash { None } else { Some(path) },
                name,
            })
        });

        Ok(Self {
            local: local.collect(),
            versions: record.versions,
            incomplete,
            moment: record.moment,
            url: place.url(),
            saved: async { Ok((entries?, place.repositories(store).await?)) }.await,
            blobs: Blobs::recorded(store).await?,
        })
    }

    /// The notes that tell the user which volumes and images come back. With `is_starting` the
    /// cluster starts before anybody could copy a directory.
    pub(crate) async fn notes(&self, is_starting: bool) -> Vec<String> {
        let (entries, repositories) = match &self.saved {
            Ok(saved) => saved,
            // No advice to make directories: an empty one would keep its backup from coming back.
            Err(why) => {
                return vec![format!(
                    "warning: the backups of volumes cannot be read: {why:#}. Once they can, those \
                     that are missing come back."
                )];
            }
        };

        let (with_backup, without): (Vec<_>, Vec<_>) =
            self.local.iter().partition(|volume| self.versions.contains_key(&volume.name));
        let (incomplete, with_backup): (Vec<_>, Vec<_>) =
            with_backup.into_iter().partition(|volume| self.incomplete.contains(&volume.name));
        let place = if entries.is_empty() { "the cluster's backup place" } else { &self.url };
        let mut notes = vec![match with_backup.len() {
            0 if !incomplete.is_empty() => format!("{} has no whole backup of a volume.", self.url),
            0 => format!("Volumes are not included: {} has no backup of any.", self.url),
            count if is_starting => format!(
                "Volumes with backups in {place} ({count}) come back; `{}` shows how far.",
                advice::command!("volume ls -A")
            ),
            count => format!(
                "Volumes with backups in {place} ({count}) keep the newest files that a node of \
                 the restored cluster has. The others come back; `{}` shows how far.",
                advice::command!("volume ls -A")
            ),
        }];
        notes.extend(self.ages(&with_backup, entries));
        notes.extend(incomplete.iter().map(|volume| {
            format!(
                "warning: the backup of {} is missing or damaged in {}; it comes back only if \
                 those files do",
                volume.title, self.url
            )
        }));
        notes.extend(notes_on_unsaved(without, is_starting));

        let lacking = self.lacking_blobs(entries, repositories, &|_| true).await;
        if is_starting && !lacking.is_empty() {
            notes.push(format!(
                "warning: these images do not come back whole; push them again: {}",
                lacking.images()
            ));
        }
        notes
    }

    /// A line for each of the volumes whose backups are the oldest.
    fn ages(&self, volumes: &[&Volume], entries: &[Entry]) -> Vec<String> {
        // Of the entries of one version, the first has the time at which it was saved.
        let times = BTreeMap::from_iter(
            catalog::versions(entries).rev().map(|(entry, files)| (&files.id, entry.time)),
        );
        let dated = volumes
            .iter()
            .filter_map(|it| Some((*times.get(self.versions.get(&it.name)?)?, &it.title)));

        let line = |(time, title): (Timestamp, &String)| {
            let mut line = format!("  {title}: its backup is of {time:.0}");
            if self.moment.duration_since(time).as_secs() > 0 {
                line += &format!(", {} older than the objects", api::time::age(time, self.moment));
            }
            line
        };
        BTreeSet::from_iter(dated).into_iter().take(AGES_SHOWN).map(line).collect()
    }

    /// The volumes and images of the `running` cluster that the staged store does not know.
    pub(crate) fn unknown(&self, running: &Facts) -> Vec<String> {
        let known = BTreeSet::from_iter(self.local.iter().map(|volume| &volume.name));
        let volumes =
            running.volumes.iter().filter(|it| !it.is_excluded && !known.contains(&it.name));
        let mut titles = Vec::from_iter(volumes.map(|volume| volume.title()));

        let blobs = running.blobs.without(&self.blobs);
        if !blobs.is_empty() {
            titles.push(format!("the last pushes to {}", blobs.images()));
        }
        titles
    }

    /// Reads every repository of the catalog whole, and judges each volume and the images.
    pub(crate) async fn verify(self) -> anyhow::Result<Vec<(&'static str, Verdict)>> {
        let (entries, repositories) =
            self.saved.as_ref().map_err(|error| anyhow::anyhow!("{error:#}"))?;
        let mut sound = BTreeSet::new();
        let mut verdicts = Vec::new();
        for folder in BTreeSet::from_iter(catalog::versions(entries).map(|(_, it)| &it.repository))
        {
            // A repository that is gone matters only if a volume needs it, which shows below.
            let repository = match repositories.find(folder).await {
                Ok(Some(repository)) => repository,
                Ok(None) => continue,
                Err(error) => {
                    let damaged = error.downcast::<Damaged>()?;
                    verdicts.push(("volume", Verdict::Damaged(damaged.to_string())));
                    continue;
                }
            };
            let Checked { sound: ids, damage, .. } = check::repository(&repository).await?;
            sound.extend(ids);
            verdicts.extend(damage.into_iter().map(|text| ("volume", Verdict::Damaged(text))));
        }

        verdicts.extend(self.local.iter().map(|it| ("volume", self.judge(it, entries, &sound))));
        let lacking = self.lacking_blobs(entries, repositories, &|id| sound.contains(id)).await;
        if !lacking.is_empty() {
            let text = format!("no backup has all of the pushed images {}", lacking.images());
            verdicts.push(("images", Verdict::Failed(text)));
        } else if !self.blobs.is_empty() {
            verdicts.push(("images", Verdict::Ok(self.blobs.images())));
        }
        Ok(verdicts)
    }

    /// Whether a volume would come back, given the ids of the `sound` versions.
    fn judge(&self, volume: &Volume, entries: &[Entry], sound: &BTreeSet<String>) -> Verdict {
        let title = &volume.title;
        let Some(id) = self.versions.get(&volume.name) else {
            return if volume.is_excluded {
                Verdict::Warning(format!("{title} is left out of the backups, and starts empty"))
            } else if volume.is_ours {
                Verdict::Failed(format!(
                    "{title} has no backup; `{}` makes one",
                    advice::command!("volume backup")
                ))
            } else {
                Verdict::Warning(format!("{title} is of another class, and has no backup here"))
            };
        };

        match catalog::versions(entries).find(|(_, files)| files.id == *id) {
            Some((entry, _)) if sound.contains(id) => {
                Verdict::Ok(format!("{title} as of {:.0}", entry.time))
            }
            _ => Verdict::Failed(format!(
                "{title} needs version {id:.8}, which is missing or damaged in {}",
                self.url
            )),
        }
    }

    /// The blobs that no usable version of the images has.
    async fn lacking_blobs(
        &self,
        entries: &[Entry],
        repositories: &Repositories,
        is_usable: &dyn Fn(&String) -> bool,
    ) -> Blobs {
        let mut lacking = self.blobs.clone();
        for (_, files) in catalog::versions(entries).rev() {
            if files.volume != IMAGES || lacking.is_empty() || !is_usable(&files.id) {
                continue;
            }
            let read = async {
                let repository = repositories.open(&files.repository).await?.read_only();
                lacking.remove_those_in(&mut repository.restore(&files.id).await?).await
            };
            // What cannot be read stays lacking.
            let _ = read.await;
        }
        lacking
    }
}

/// The notes on the volumes that have no backup.
fn notes_on_unsaved(volumes: Vec<&Volume>, is_starting: bool) -> Vec<String> {
    let titles =
        |volumes: &[&Volume]| Vec::from_iter(volumes.iter().map(|it| it.title.as_str())).join(", ");
    let (excluded, lost): (Vec<_>, Vec<_>) = volumes.into_iter().partition(|it| it.is_excluded);
    let mut notes = Vec::new();
    if !excluded.is_empty() {
        notes.push(format!(
            "These volumes are left out of the backups, and start empty if their files are \
             missing: {}",
            titles(&excluded)
        ));
    }

    let missing = lost.iter().filter_map(|volume| volume.missing.as_ref());
    let missing = Vec::from_iter(missing.map(|path| format!("  {}", path.display())));
    if is_starting && !lost.is_empty() {
        notes.push(format!(
            "warning: these volumes do not come back, and their pods wait until their claims are \
             deleted: {}",
            titles(&lost)
        ));
    } else if !missing.is_empty() {
        notes.push(format!(
            "Directories of volumes without a backup are missing ({}). Before you start the cluster, \
             copy each back with `cp -a`, or make it empty with `mkdir -p -m 777`. A pod waits, with \
             the event FailedMount, only until its directory exists, not until the copy is whole:",
            missing.len()
        ));
        notes.extend(missing);
        notes.push(
            "Skip a directory that is still in another node's trash: it is put back by itself."
                .to_owned(),
        );
    }
    notes
}
