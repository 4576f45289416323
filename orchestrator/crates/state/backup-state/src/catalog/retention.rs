//! Which entries of a catalog have expired. No wall clock is an input. Pure.
//!
//! | entry | stays |
//! |---|---|
//! | a scheduled snapshot | while it is among the newest few of its master |
//! | a snapshot of keys | while a moment within the retention may need its keys |
//! | an inherited snapshot | for the grace, and until this timeline has a snapshot |
//! | any other snapshot | until its file is deleted |
//! | a version that a kept snapshot names, or another program has made | always |
//! | a version of a volume | while it is among the newest few of its volume and origin |
//! | an automatic or restored version | the same; after the grace, among those of any origin |
//! | a version of a deleted volume | the same, for the grace; then it counts as one of its claim's present volume, if there is one |
//! | a version of the images | until its successor is older than the retention |

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::{Entry, Files, Heartbeat, IMAGES, Origin, snapshots, versions};

/// The least time that an operator has to notice a deletion.
const GRACE_MIN: Duration = Duration::from_hours(24);

/// How much is kept. A count of 0 keeps all.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Retention {
    /// Scheduled snapshots of each master, and the versions that were made for snapshots.
    pub snapshots: usize,
    /// Other versions of each volume and origin.
    pub versions: usize,
    /// How far back every moment can be restored.
    pub duration: Duration,
}

/// What retention must know of the cluster.
#[derive(Debug, Default)]
pub struct Usage {
    /// For each deleted PersistentVolume, the age at which it was found gone.
    pub deletions: BTreeMap<String, u64>,
    /// The present PersistentVolume of each claim, by `NAMESPACE/NAME`.
    pub claims: BTreeMap<String, String>,
    /// The volumes that lose no version now, as they are being restored or fail to be saved.
    pub protected: BTreeSet<String>,
    /// The versions that snapshots outside the catalog name.
    pub named: BTreeSet<String>,
    /// The [`Entry::data_id`] of what other timelines list. Its owner keeps it for them.
    pub shared: BTreeSet<String>,
}

impl Retention {
    /// The expired ones of `entries`, which are ordered by sequence number.
    pub fn expired<'a>(
        &self,
        entries: &'a [Entry],
        now: &Heartbeat,
        usage: &Usage,
    ) -> Vec<&'a Entry> {
        let is_shared = |entry: &Entry| {
            entry.timeline == now.timeline && usage.shared.contains(&entry.data_id())
        };
        let mut expired = self.expired_snapshots(entries, now);
        expired.retain(|entry| !is_shared(entry));

        let gone = BTreeSet::from_iter(expired.iter().map(|entry| entry.sequence));
        let kept = entries.iter().filter(|entry| !gone.contains(&entry.sequence));
        let named = kept.filter_map(Entry::snapshot).flat_map(|snapshot| snapshot.volumes.values());
        let named = BTreeSet::from_iter(named.chain(&usage.named));

        for entry in self.surplus_versions(entries, now, usage) {
            let is_needed = named.contains(&entry.data_id()) || is_shared(entry);
            if !is_needed || entry.missing_since.is_some() {
                expired.push(entry);
            }
        }
        expired
    }

    fn expired_snapshots<'a>(&self, entries: &'a [Entry], now: &Heartbeat) -> Vec<&'a Entry> {
        let mut own = snapshots(entries);
        own.retain(|(entry, _)| entry.timeline == now.timeline);
        let mut expired = Vec::new();
        if !own.is_empty() && now.since(now.began_at_age) > self.grace() {
            let inherited = entries.iter().filter(|entry| entry.timeline != now.timeline);
            expired.extend(inherited.filter(|entry| entry.snapshot().is_some()));
        }

        let mut newer = BTreeMap::<_, Vec<_>>::new();
        for (entry, snapshot) in own.into_iter().rev() {
            let newer: &mut Vec<(u64, &String)> =
                newer.entry((&snapshot.master, entry.origin)).or_default();
            let has_expired = match (entry.origin, newer.last()) {
                (Origin::ScheduledSnapshot, _) => is_beyond(self.snapshots, newer.len()),
                (Origin::Keys, Some((next_age, next_keys))) => {
                    **next_keys == snapshot.keys || now.since(*next_age) > self.duration
                }
                _ => false,
            };
            if has_expired {
                expired.push(entry);
            }
            newer.push((entry.age, &snapshot.keys));
        }
        expired
    }

    /// The versions that stay only if something names them.
    fn surplus_versions<'a>(
        &self,
        entries: &'a [Entry],
        now: &Heartbeat,
        usage: &Usage,
    ) -> Vec<&'a Entry> {
        let is_past_grace = |age: &u64| now.since(*age) > self.grace();
        // A claim keeps its history when it gets another PersistentVolume, as by a rewind.
        let counted_with = |files: &'a Files| {
            if usage.deletions.get(&files.volume).is_some_and(is_past_grace) {
                usage.claims.get(files.claim.as_ref()?)
            } else {
                Some(&files.volume)
            }
        };

        let mut newer_counts = BTreeMap::new();
        let mut next_images_age = None;
        let mut surplus = Vec::new();
        for (entry, files) in versions(entries).rev() {
            let is_surplus = if let Some(age) = &entry.missing_since {
                // It takes the place of no sound version.
                is_past_grace(age) || entry.is_being_pruned
            } else if entry.origin == Origin::Other || usage.protected.contains(&files.volume) {
                false
            } else if entry.is_being_pruned {
                true
            } else if files.volume == IMAGES {
                next_images_age.replace(entry.age).is_some_and(|age| now.since(age) > self.duration)
            } else if let Some(volume) = counted_with(files) {
                let mut count_newer = |origin: Option<Origin>| {
                    let seen = newer_counts.entry((volume, origin)).or_insert(0);
                    std::mem::replace(seen, *seen + 1)
                };
                let of_its_origin = count_newer(Some(entry.origin));
                let of_any_origin = count_newer(None);
                // Nobody has asked for these, and they are too rare to displace each other.
                let is_leftover = matches!(entry.origin, Origin::Automatic | Origin::Restore)
                    && is_past_grace(&entry.age);
                is_beyond(
                    self.count_of(entry.origin),
                    if is_leftover { of_any_origin } else { of_its_origin },
                )
            } else {
                true
            };
            if is_surplus {
                surplus.push(entry);
            }
        }
        surplus
    }

    fn count_of(&self, origin: Origin) -> usize {
        match origin {
            Origin::Snapshot | Origin::ScheduledSnapshot => self.snapshots,
            _ => self.versions,
        }
    }

    fn grace(&self) -> Duration {
        self.duration.max(GRACE_MIN)
    }
}

/// Whether an entry with so many `newer` ones is outside the newest `count`.
fn is_beyond(count: usize, newer: usize) -> bool {
    count != 0 && newer >= count
}

#[cfg(test)]
mod tests {
    use super::super::{Content, Snapshot};
    use super::*;
    use Origin::{Automatic, Keys, Other, Request, Schedule, ScheduledSnapshot};

    const DAY: u64 = 24 * 3600;
    const RETENTION: Retention =
        Retention { snapshots: 1, versions: 2, duration: Duration::from_secs(100) };

    fn version(volume: &str, origin: Origin) -> Entry {
        let files =
            Files { volume: volume.into(), claim: Some("shop/db".into()), ..Files::default() };
        Entry::new("own", origin, Default::default(), Content::Files(files))
    }

    /// `detail` is the id of the version that it names, and the digest of its keys.
    fn snapshot(master: &str, origin: Origin, detail: &str) -> Entry {
        let volumes = [("v".to_owned(), detail.to_owned())].into();
        let snapshot =
            Snapshot { master: master.into(), volumes, keys: detail.into(), ..Snapshot::default() };
        Entry::new("own", origin, Default::default(), Content::Snapshot(snapshot))
    }

    /// Each entry's position is its sequence number, its age and its id. The clock runs backwards.
    fn expired(entries: &[Entry], age: u64, usage: &Usage) -> Vec<u64> {
        let mut entries = entries.to_vec();
        for (nth, entry) in (0..).zip(&mut entries) {
            entry.sequence = nth;
            entry.age = nth;
            entry.time = jiff::Timestamp::from_second(-(nth * 9 * DAY).cast_signed()).unwrap();
            match &mut entry.content {
                Content::Files(files) => files.id = nth.to_string(),
                Content::Snapshot(snapshot) => snapshot.name = nth.to_string(),
            }
        }
        let now = Heartbeat { timeline: "own".into(), age, ..Heartbeat::default() };
        let expired = RETENTION.expired(&entries, &now, usage).into_iter();
        Vec::from_iter(BTreeSet::from_iter(expired.map(|entry| entry.sequence)))
    }

    #[test]
    fn versions_are_counted_by_volume_and_origin() {
        let origins = [Other, Schedule, Request, Request, Request, Request];
        let mut all = origins.map(|origin| version("v", origin)).to_vec();
        all.push(version("w", Request));
        assert_eq!(expired(&all, 9 * DAY, &Usage::default()), [2, 3]);
        assert_eq!(
            expired(&all, 9, &Usage { shared: ["2".into()].into(), ..Usage::default() }),
            [3]
        );
        assert!(
            expired(&all, 9, &Usage { protected: ["v".into()].into(), ..Usage::default() })
                .is_empty()
        );

        all[1].origin = Automatic;
        assert_eq!(expired(&all, 9 * DAY, &Usage::default()), [1, 2, 3]);

        all[5].missing_since = Some(9);
        assert_eq!(expired(&all, 9, &Usage::default()), [2]);

        all[6].is_being_pruned = true;
        assert_eq!(expired(&all, 9, &Usage::default()), [2, 6]);
    }

    #[test]
    fn a_deleted_volume_keeps_its_versions_for_the_grace_and_then_for_its_snapshots() {
        let all =
            [version("v", Request), version("v", Request), snapshot("a", ScheduledSnapshot, "0")];
        let usage = Usage { deletions: [("v".into(), 10)].into(), ..Usage::default() };
        assert!(expired(&all, DAY + 10, &usage).is_empty());
        assert_eq!(expired(&all, DAY + 11, &usage), [1]);

        let later = [&all[..], &[snapshot("a", ScheduledSnapshot, "")]].concat();
        assert_eq!(expired(&later, DAY + 11, &usage), [0, 1, 2]);
    }

    #[test]
    fn a_claim_keeps_its_history_when_it_gets_another_volume() {
        let all = ["old", "old", "new"].map(|volume| version(volume, Request));
        let claims = [("shop/db".into(), "new".into())].into();
        let usage = Usage { deletions: [("old".into(), 10)].into(), claims, ..Usage::default() };
        assert!(expired(&all, DAY, &usage).is_empty());
        assert_eq!(expired(&all, 9 * DAY, &usage), [0]);
    }

    #[test]
    fn only_a_masters_own_schedule_expires_its_snapshots() {
        let scheduled = |master| snapshot(master, ScheduledSnapshot, "");
        let inherited = Entry { timeline: "parent".into(), ..scheduled("a") };
        let all = [
            inherited,
            snapshot("a", Origin::Snapshot, ""),
            scheduled("b"),
            scheduled("a"),
            scheduled("a"),
        ];
        assert_eq!(expired(&all, DAY, &Usage::default()), [3]);
        assert_eq!(expired(&all, DAY + 1, &Usage::default()), [0, 3]);
    }

    #[test]
    fn keys_and_images_stay_while_a_retained_moment_may_need_them() {
        let keys = ["a", "b", "c", "c"].map(|keys| snapshot("m", Keys, keys));
        assert_eq!(expired(&keys, 101, &Usage::default()), [2]);
        assert_eq!(expired(&keys, 102, &Usage::default()), [0, 2]);

        let images = [(); 4].map(|()| version(IMAGES, Automatic));
        assert_eq!(expired(&images, 102, &Usage::default()), [0]);
        assert_eq!(expired(&images, 9 * DAY, &Usage::default()), [0, 1, 2]);
    }
}
