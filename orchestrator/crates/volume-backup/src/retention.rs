//! Which versions of a volume stay. Pure.
//!
//! | stays | of a volume that exists | of a deleted one |
//! |---|---|---|
//! | a version that a kept snapshot names | yes | yes |
//! | the last before a kept snapshot that names none, since its restore takes that | yes | no |
//! | the newest | yes | while any other stays, and for a day if no snapshot has made it |
//! | the last few that `volume backup` has made, and those of the volumes' schedule | yes | no |
//! | one that another program has made | yes | yes |

use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};

use crate::volume::Origin;
use restic::Version;

const DELETED_GRACE: SignedDuration = SignedDuration::from_hours(24);

/// A snapshot that is kept.
pub(crate) struct Kept {
    /// In whole seconds; `None` if that is not known.
    pub(crate) created: Option<Timestamp>,
    pub(crate) versions: BTreeMap<String, String>,
}

pub(crate) struct Policy<'a> {
    pub(crate) snapshots: &'a [Kept],
    /// See [`crate::Backups::retention`].
    pub(crate) count: usize,
    pub(crate) now: Timestamp,
}

impl Policy<'_> {
    /// The ids of those `versions`, which are oldest first, that go.
    pub(crate) fn expired(&self, name: &str, exists: bool, versions: &[Version]) -> Vec<String> {
        let mut kept = Vec::from_iter(versions.iter().filter(|it| Origin::of(it).is_none()));
        for snapshot in self.snapshots {
            let is_before = |version: &&Version| {
                snapshot.created.is_some_and(|at| version.time.as_second() <= at.as_second())
            };
            kept.extend(match snapshot.versions.get(name) {
                Some(id) => versions.iter().find(|version| version.id == *id),
                None => versions.iter().rfind(is_before).filter(|_| exists),
            });
        }
        let alone = [Origin::Request, Origin::Schedule].map(Some);
        for origin in alone.into_iter().filter(|_| exists) {
            let newest_first = versions.iter().rev().filter(|it| Origin::of(it) == origin);
            kept.extend(newest_first.take(if self.count == 0 { usize::MAX } else { self.count }));
        }
        let is_in_grace = |version: &Version| {
            alone.contains(&Origin::of(version))
                && self.now.duration_since(version.time) < DELETED_GRACE
        };
        let newest = versions.last().filter(|it| exists || !kept.is_empty() || is_in_grace(it));
        kept.extend(newest);
        let expired = versions.iter().filter(|version| kept.iter().all(|it| it.id != version.id));
        expired.map(|version| version.id.clone()).collect()
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use Origin::{Request, Schedule, ScheduledSnapshot, Snapshot};

    pub(crate) fn at(hour: i64) -> Timestamp {
        Timestamp::from_second(hour * 3600).expect("in range")
    }

    /// Its id is its hour.
    pub(crate) fn version(hour: i64, origin: Origin) -> Version {
        let (id, time, tags) = (hour.to_string(), at(hour), vec![origin.tag()]);
        Version { id, time, tags, host: String::new(), bytes: 0, bytes_added: 0 }
    }

    /// Each snapshot has its hour, and the version that it names.
    fn expired(exists: bool, versions: &[Version], snapshots: &[(i64, Option<i64>)]) -> String {
        let snapshots = Vec::from_iter(snapshots.iter().map(|(hour, named)| Kept {
            created: Some(at(*hour)),
            versions: named.iter().map(|id| ("v".to_owned(), id.to_string())).collect(),
        }));
        Policy { snapshots: &snapshots, count: 2, now: at(100) }
            .expired("v", exists, versions)
            .join(" ")
    }

    #[test]
    fn a_version_stays_while_a_snapshot_needs_it_and_the_newest_always() {
        let versions = [1, 2, 3, 4].map(|hour| version(hour, ScheduledSnapshot));
        assert_eq!(expired(true, &versions, &[]), "1 2 3");
        assert_eq!(expired(true, &versions, &[(1, Some(1)), (4, Some(3))]), "2");
        assert_eq!(expired(true, &versions, &[(0, None), (2, None)]), "1 3");
    }

    #[test]
    fn versions_without_a_snapshot_are_counted_by_origin_and_foreign_ones_stay() {
        let origins = [Request, Schedule, Request, Schedule, Request, Schedule, Snapshot, Snapshot];
        let mut versions = Vec::from_iter((1..).zip(origins).map(|(hour, it)| version(hour, it)));
        assert_eq!(expired(true, &versions, &[]), "1 2 7");
        versions[0].tags.clear();
        assert_eq!(expired(true, &versions, &[]), "2 7");
    }

    #[test]
    fn a_deleted_volume_goes_with_its_last_snapshot() {
        let versions = [version(1, Snapshot), version(2, Request), version(3, Request)];
        assert_eq!(expired(false, &versions, &[(1, Some(1)), (9, None)]), "2");
        assert_eq!(expired(false, &versions, &[(9, None)]), "1 2 3");
        assert_eq!(expired(false, &[version(1, Snapshot), version(90, Request)], &[]), "1");
        assert_eq!(expired(false, &[version(90, Snapshot)], &[]), "90");
    }
}
