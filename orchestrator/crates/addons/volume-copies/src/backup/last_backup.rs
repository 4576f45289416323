//! Corrects the last backup that each volume shows, by which `node remove` tells what is lost. Its
//! annotation may have the time of a damaged version, or of one in a former backup place.
//!
//! A recovery refuses a version that is older than the annotation. So a time that this master's
//! catalog lacks is changed only when those of all masters are known, or a recovery could pass over
//! the newest version.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use jiff::Timestamp;

use backup_state::catalog::{self, Entry, Stored};
use backup_state::restored::Restored;
use registry::key;
use store_client::Range;

use crate::backup::volume::Volume;
use crate::backup::{Backups, Facts, Report, Sources, facts, volume};

const RETRY: Duration = Duration::from_secs(30);

impl Facts {
    /// The volumes whose annotation this catalog alone proves wrong, each with the right value: it
    /// names a version that cannot be restored, or is missing, as on a claim made from a backup.
    pub(super) fn wrong_last_backups(&self) -> Vec<(&Volume, Option<String>)> {
        let time = |entry: &Entry| api::time::seconds(entry.time);
        let versions = || catalog::versions(&self.entries);
        // A set that merely lacks an entry may have got it since the catalog was read.
        let damaged = versions().filter(|(entry, _)| entry.missing_since.is_some());
        let damaged_sets: BTreeSet<_> = damaged.filter_map(|(_, it)| it.set.as_ref()).collect();
        let spoiled: BTreeSet<_> = versions()
            .filter(|(entry, files)| {
                entry.missing_since.is_some()
                    || files.set.as_ref().is_some_and(|set| damaged_sets.contains(set))
            })
            .map(|(entry, files)| (&*files.volume, time(entry)))
            .collect();

        let newest = self.newest();
        let mut wrong = Vec::new();
        for volume in self.volumes.iter().filter(|volume| !volume.has_request) {
            let shown = volume.last_backup.clone();
            let version = volume.backup_names().find_map(|name| newest.get(name));
            let actual = version.map(|(entry, _)| time(entry));
            let is_spoiled = |shown: String| {
                volume.backup_names().any(|name| spoiled.contains(&(name, shown.clone())))
            };
            if shown != actual && shown.is_none_or(is_spoiled) {
                wrong.push((volume, actual));
            }
        }
        wrong
    }
}

impl Backups {
    /// Corrects the annotations once, for a master that has opened its timeline.
    #[tasks::boxed]
    pub async fn correct_last_backups(&self, sources: &Sources) {
        while let Err(error) = self.try_correct_last_backups(sources).await {
            // `status` names a store, a place or a master that is away.
            logging::debug!("cannot correct the last backups of volumes yet: {error:#}");
            tokio::time::sleep(RETRY).await;
        }
    }

    async fn try_correct_last_backups(&self, sources: &Sources) -> anyhow::Result<()> {
        let store = self.registry.store();
        ensure!(Restored::read(store).await?.is_none(), "the cluster is being restored");
        let masters = self.other_masters().await?;
        let reports = Report::read_all(store).await?;
        let places = separate_places(&masters, &reports, self.policy.is_place_shared)?;

        // The volumes come first: a backup is in its catalog before its volume shows it.
        let volumes = facts::volumes(&self.registry).await?;
        if volumes.is_empty() {
            return Ok(());
        }
        let mut catalogs = vec![sources.entries().await?];
        for place_id in &places {
            catalogs.push(Stored::new(store, place_id).entries().await?);
        }

        let times = last_times(&catalogs);
        let mut is_complete = true;
        for one in &volumes {
            let actual = one
                .backup_names()
                .find_map(|name| times.get(name))
                .copied()
                .map(api::time::seconds);
            let actual = actual.as_deref();
            let shown = one.last_backup.as_deref();
            if shown == actual {
                continue;
            }

            // A restore is checked against the time that was shown when it was asked for.
            if one.has_request {
                is_complete = false;
                continue;
            }
            self.annotate(one, &|object| volume::correct_last_backup(object, shown, actual)).await;
        }
        ensure!(is_complete, "a volume is being moved or restored");
        Ok(())
    }

    async fn other_masters(&self) -> anyhow::Result<Vec<String>> {
        let prefix = key::master_binding("");
        let bindings = self.registry.store().range(&Range::prefix(prefix.clone())).await?;

        let mut names = Vec::new();
        for binding in bindings.entries {
            names.push(String::from_utf8_lossy(&binding.key[prefix.len()..]).into_owned());
        }
        names.retain(|name| *name != self.master);
        Ok(names)
    }
}

/// The ids of the places that these `masters` may have to themselves, each with a catalog. Fails if
/// a master may have versions in a place that is not known.
fn separate_places(
    masters: &[String],
    reports: &BTreeMap<String, Report>,
    is_place_shared: bool,
) -> anyhow::Result<Vec<String>> {
    let mut places = Vec::new();
    for master in masters {
        // A master of version 0.2.0 has no report, and lists its versions in no catalog.
        let unknown = || format!("master {master} has not reported its backup place");
        let report = reports.get(master).with_context(unknown)?;
        if !is_place_shared {
            places.push(report.place_id.clone().with_context(unknown)?);
        }
    }
    Ok(places)
}

/// The time of each volume's last restorable version. Within a catalog the order counts: a clock
/// can jump.
fn last_times(catalogs: &[Vec<Entry>]) -> BTreeMap<&str, Timestamp> {
    let mut times = BTreeMap::new();
    for entries in catalogs {
        let restorable = catalog::restorable(catalog::versions(entries));
        let all = restorable.into_iter().map(|(entry, files)| (&*files.volume, entry.time));
        for (volume, time) in BTreeMap::from_iter(all) {
            let latest = times.entry(volume).or_insert(time);
            *latest = time.max(*latest);
        }
    }
    times
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_is_corrected_while_a_master_may_have_unknown_versions() {
        let opened = Report { place_id: Some("id".to_owned()), ..Report::default() };
        let reports = BTreeMap::from([
            ("running".to_owned(), opened),
            ("starting".to_owned(), Report::default()),
        ]);
        let places = |master: &str, is_shared| {
            separate_places(&[master.to_owned()], &reports, is_shared).ok().map(|ids| ids.len())
        };

        assert_eq!(places("running", false), Some(1));
        assert_eq!(places("starting", false), None);
        assert_eq!(places("starting", true), Some(0));
        assert_eq!(places("old", true), None);
    }
}
