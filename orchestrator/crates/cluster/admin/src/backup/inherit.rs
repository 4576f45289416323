//! What a restored cluster inherits of its source: the catalog, as the beginning of a timeline of its
//! own, and the backup settings. All is written into the staged store, and nothing into the source.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;

use backup_state::catalog::{self, Entry, Heartbeat, RestoredFrom, Stored};
use backup_state::settings::{self, Values};
use store_client::Store;
use volume_copies::backup::{Report, release_locks};

use crate::backup::source::Source;
use crate::datastore::continuous;

/// The moment whose versions of the volumes come back.
pub(crate) enum Cutoff {
    /// The newest version of each volume, which `status` has shown as saved.
    Newest,
    /// The newest version of each volume at that moment. A snapshot names its own, which come first.
    At { revision: i64, time: Timestamp, named: BTreeMap<String, String> },
}

impl Cutoff {
    /// The id of the version for each volume that has one.
    pub(crate) fn versions(&self, entries: &[Entry]) -> BTreeMap<String, String> {
        let is_included = |entry: &Entry| match self {
            Self::Newest => true,
            Self::At { time, .. } if entry.revision == 0 => entry.time <= *time,
            Self::At { revision, .. } => entry.revision <= *revision,
        };
        let included = catalog::versions(entries).filter(|(entry, _)| is_included(entry));
        let included = catalog::restorable(included).into_iter();
        let mut versions: BTreeMap<_, _> =
            included.map(|(_, it)| (it.volume.clone(), it.id.clone())).collect();
        let Self::At { named, .. } = self else { return versions };

        // A named version gives way only if the catalog knows that it cannot be restored.
        let mut spoiled: BTreeSet<_> = catalog::versions(entries).map(|(_, it)| &it.id).collect();
        for (_, files) in catalog::restorable(catalog::versions(entries)) {
            spoiled.remove(&files.id);
        }
        versions.extend(named.clone().into_iter().filter(|(_, id)| !spoiled.contains(id)));
        versions
    }
}

/// Makes the cluster in `store` a child of the source's timeline. `new_settings` replace
/// the inherited ones. Returns the source's entries, or why its volumes cannot be read.
pub(crate) async fn inherit(
    store: &Store,
    source: &Source,
    new_settings: &Values,
) -> anyhow::Result<anyhow::Result<Vec<Entry>>> {
    let place = &source.volumes;
    let parent = match parent(store, source).await {
        // A single file is restored also when the place is out of reach.
        Err(error) if source.catalog.is_some() => return Err(error),
        parent => parent,
    };

    // The catalogs of other places are forked too: the cluster may write there again.
    Stored::fork_all(store).await?;

    let supersedes = source.timelines.positions();
    let mut record = RestoredFrom { url: place.url(), place_id: None, supersedes };
    let mut newest_settings = Values::new();
    let entries = match parent {
        Ok(Some((stored, parent, entries))) => {
            let child = parent.child(catalog::token()?, Timestamp::now());
            stored
                .begin(Heartbeat { supersedes: record.supersedes.clone(), ..child }, &entries)
                .await?;
            record.place_id = Some(stored.place_id);
            newest_settings = parent.settings;
            Ok(entries)
        }
        Ok(None) => place.unlisted_entries(store).await,
        Err(error) => Err(error),
    };
    record.write(store).await?;

    newest_settings.extend(new_settings.clone());
    settings::update(store, &|values| values.extend(newest_settings.clone())).await?;

    // The reports and locks in the store are those of the former cluster's masters.
    for master in Report::read_all(store).await?.keys() {
        Report::default().publish(store, master).await?;
    }
    for master in continuous::Report::read_all(store).await?.keys() {
        continuous::Report::withdraw(store, master).await?;
    }
    release_locks(store).await?;
    Ok(entries)
}

/// The catalog that was chosen, or else the one that the restored store had in the place.
async fn parent(
    store: &Store,
    source: &Source,
) -> anyhow::Result<Option<(Stored, Heartbeat, Vec<Entry>)>> {
    let mirror = source.volumes.mirror()?;
    let stored = match mirror.place_id().await? {
        Some(place_id) => Stored::new(store, &place_id),
        // A copy may lack the file with the id. Its volumes come back all the same.
        None if source.catalog.is_some() => Stored::new(store, &catalog::token()?),
        None => return Ok(None),
    };
    let timeline = match (&source.catalog, stored.heartbeat().await?) {
        (Some(chosen), _) => chosen.clone(),
        (None, Some(own)) => own.timeline,
        (None, None) => return Ok(None),
    };

    let mut parent = mirror.heartbeat(&timeline).await?;
    let mut entries = mirror.entries(&timeline).await?;

    // The moment may lie before an earlier restore. What was saved and set since stays at hand.
    let is_successor = |it: &&Heartbeat| it.timeline != timeline && it.founded == parent.founded;
    if let Some(successor) = source.timelines.newest().filter(is_successor)
        && !source.is_newest
    {
        let known = BTreeSet::from_iter(entries.iter().map(Entry::data_id));
        let mut later = mirror.entries(&successor.timeline).await?;
        let newest = entries.iter().map(|entry| entry.revision).max().unwrap_or(0);
        later.retain(|entry| {
            entry.files().is_some() && entry.revision > newest && !known.contains(&entry.data_id())
        });

        let next = entries.last().map_or(0, |last| last.sequence) + 1;
        entries.extend((next..).zip(later).map(|(sequence, entry)| Entry { sequence, ..entry }));
        parent.age = parent.age.max(successor.age);
        parent.settings.clone_from(&successor.settings);
    }
    Ok(Some((stored, parent, entries)))
}
