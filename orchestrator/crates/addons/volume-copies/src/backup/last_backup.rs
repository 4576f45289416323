//! Makes the last backup that each volume shows one that can be restored. After a change of the
//! backup place, its annotation still has the time of a version in the former place.

use std::collections::BTreeMap;
use std::time::Duration;

use jiff::Timestamp;

use backup_state::catalog::{self, Entry, Stored};
use backup_state::restored::Restored;

use crate::backup::{Backups, Report, Sources, facts, volume};

const RETRY: Duration = Duration::from_secs(30);

impl Backups {
    /// Corrects the annotations once, for a master that has opened its timeline.
    #[tasks::boxed]
    pub async fn correct_last_backups(&self, sources: &Sources) {
        while let Err(error) = self.try_correct_last_backups(sources).await {
            // `status` names a store or a place that is away.
            logging::debug!("cannot check the last backups of volumes: {error:#}");
            tokio::time::sleep(RETRY).await;
        }
    }

    async fn try_correct_last_backups(&self, sources: &Sources) -> anyhow::Result<()> {
        // A restore is checked against the time that was shown when it was asked for.
        let store = self.registry.store();
        let is_restoring = Restored::read(store).await?.is_some();
        let mut volumes = facts::volumes(&self.registry).await?;
        volumes.retain(|volume| !volume.has_request);
        if is_restoring || volumes.is_empty() {
            return Ok(());
        }

        // Masters with folders of their own have a catalog each.
        let mut catalogs = vec![sources.entries().await?];
        for (master, report) in Report::read_all(store).await? {
            if master != self.master
                && report.place == self.place.url()
                && let Some(place_id) = &report.place_id
            {
                catalogs.push(Stored::new(store, place_id).entries().await?);
            }
        }

        let times = last_times(&catalogs);
        for one in &volumes {
            let actual = times.get(one.name.as_str()).copied().map(api::time::seconds);
            let actual = actual.as_deref();
            let shown = one.last_backup.as_deref();
            if shown != actual {
                self.annotate(one, &|object| volume::correct_last_backup(object, shown, actual))
                    .await;
            }
        }
        Ok(())
    }
}

/// The time of each volume's last version. Within a catalog the order counts: a clock can jump.
fn last_times(catalogs: &[Vec<Entry>]) -> BTreeMap<&str, Timestamp> {
    let mut times = BTreeMap::new();
    for entries in catalogs {
        let all = catalog::versions(entries).map(|(entry, files)| (&*files.volume, entry.time));
        for (volume, time) in BTreeMap::from_iter(all) {
            let latest = times.entry(volume).or_insert(time);
            *latest = time.max(*latest);
        }
    }
    times
}
