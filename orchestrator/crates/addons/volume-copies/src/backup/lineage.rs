//! A running cluster's own past in any place: its present one, a former one, or a copy of either.

use anyhow::{Context as _, ensure};

use backup_state::catalog::{Entry, Heartbeat, Stored};

use crate::backup::sources::usable;
use crate::backup::{Place, Refused, Sources};

/// What a place holds of one cluster.
pub struct Lineage {
    /// Its timeline there, and then those that it descends from.
    pub timelines: Vec<Heartbeat>,
    /// The catalog of the first of them that the place has, which includes what that has inherited.
    pub entries: Vec<Entry>,
}

impl Sources {
    /// The sources that read only the place at `url`; without one, these.
    #[tasks::boxed]
    pub async fn at(&self, url: Option<&str>) -> anyhow::Result<Self> {
        let Some(url) = url else { return Ok(self.clone()) };
        let place = self.open(url).await?;

        let Lineage { timelines, mut entries } = self.lineage(&place).await?;
        if timelines.is_empty() {
            entries = place.unlisted_entries(&self.store).await?;
        }
        entries.retain(|entry| entry.files().is_some());
        ensure!(!entries.is_empty(), "{} has no backup of this cluster's volumes", place.url());

        let restored_from = Some((Ok(place), None));
        Ok(Self { backups: None, restored_from, catalog: Some(entries), ..self.clone() })
    }

    /// The place at `url`; without one, that of the backups and then that of the last restore.
    #[tasks::boxed]
    pub async fn places(&self, url: Option<&str>) -> anyhow::Result<Vec<Place>> {
        if let Some(url) = url {
            return Ok(vec![self.open(url).await?]);
        }

        let mut places = Vec::new();
        if let Some(backups) = &self.backups {
            places.push(usable(backups)?.place.clone());
        }
        if let Some((Ok(place), _)) = &self.restored_from
            && places.iter().all(|own| own.url() != place.url())
        {
            places.push(place.clone());
        }
        Ok(places)
    }

    /// Reads the cluster's timelines in a place.
    #[tasks::boxed]
    pub async fn lineage(&self, place: &Place) -> anyhow::Result<Lineage> {
        let mirror = place.mirror()?;
        let own = match mirror.place_id().await? {
            Some(place_id) => Stored::new(&self.store, &place_id).heartbeat().await?,
            None => None,
        };

        // Another cluster's timeline may have another passphrase.
        let mut present = Vec::new();
        let mut failure = None;
        for name in mirror.timelines().await? {
            match mirror.heartbeat(&name).await {
                Ok(heartbeat) => present.push(heartbeat),
                Err(error) => failure = Some(error),
            }
        }

        let timelines = descent(own, &present);
        let is_present =
            |it: &&Heartbeat| present.iter().any(|other| other.timeline == it.timeline);
        let entries = match (timelines.iter().find(is_present), failure) {
            (Some(newest), _) => mirror.entries(&newest.timeline).await?,
            (None, Some(failure)) => return Err(failure),
            (None, None) => Vec::new(),
        };
        Ok(Lineage { timelines, entries })
    }

    /// The place at `url`, with the master's present passphrase or its former one.
    async fn open(&self, url: &str) -> anyhow::Result<Place> {
        let is_absolute = url.starts_with('/') || url.starts_with("s3://");
        ensure!(is_absolute, "a location is s3://BUCKET/FOLDER or an absolute path, not {url:?}");

        let place = (self.place_at)(url)?;
        let refusal = match place.repositories(&self.store).await {
            Ok(_) => return Ok(place),
            Err(error) if error.is::<Refused>() => error,
            Err(error) => return Err(error),
        };
        let Some((file, place)) = place.with_former_passphrase() else { return Err(refusal) };
        place.repositories(&self.store).await.with_context(|| {
            format!("{refusal}; put theirs into {} on every master", file.display())
        })?;
        Ok(place)
    }
}

/// The cluster's `own` timeline and its ancestors among the `present` ones, newest first.
fn descent(own: Option<Heartbeat>, present: &[Heartbeat]) -> Vec<Heartbeat> {
    let find = |name: &str| present.iter().find(|it| it.timeline == name);
    let founded = own.as_ref().map(|own| own.founded);
    let mut timelines: Vec<Heartbeat> = own.into_iter().collect();

    // A copy may be older than the cluster's last two timelines, or lack the place's id.
    let is_linked = timelines.first().is_some_and(|own| {
        find(&own.timeline).is_some() || own.parent.as_deref().and_then(find).is_some()
    });
    if !is_linked {
        let of_cluster = present.iter().filter(|it| founded.is_none_or(|time| it.founded == time));
        timelines.extend(of_cluster.max_by_key(|it| it.time).cloned());
    }

    // The bound guards against a cycle in damaged files.
    while timelines.len() <= present.len()
        && let Some(parent) = timelines.last().and_then(|last| find(last.parent.as_deref()?))
    {
        timelines.push(parent.clone());
    }
    timelines
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;

    use super::*;

    fn timeline(name: &str, parent: Option<&str>, second: i64) -> Heartbeat {
        Heartbeat {
            timeline: name.into(),
            parent: parent.map(String::from),
            time: Timestamp::from_second(second).unwrap(),
            ..Heartbeat::default()
        }
    }

    #[test]
    fn a_cluster_reads_its_ancestors_and_never_a_drill_beside_it() {
        let present =
            [timeline("a", None, 1), timeline("b", Some("a"), 2), timeline("drill", Some("b"), 3)];
        for (own, present, expected) in [
            (Some(timeline("b", Some("a"), 9)), &present[..], "b a"),
            (Some(timeline("new", Some("b"), 9)), &present, "new b a"),
            (Some(timeline("d", Some("c"), 9)), &present[..2], "d b a"),
            (None, &present[..2], "b a"),
            (None, &[], ""),
        ] {
            let names: Vec<_> = descent(own, present).into_iter().map(|it| it.timeline).collect();
            assert_eq!(names.join(" "), expected);
        }
    }
}
