//! Which entries of a catalog have expired. No wall clock is an input. Pure.
//!
//! | entry | stays |
//! |---|---|
//! | a version of a volume | as [`Keep`] has it, and the newest always |
//! | a version of a deleted volume | the same, for the grace; then it counts as one of its claim's present volume, if there is one |
//! | a version that a kept snapshot names, or another program has made | always |
//! | the other versions of a kept version's set | as long as that one |
//! | a version that cannot be restored | for the grace, in which its files may come back, and while it is the last of a claim |
//! | a version of the images | until its successor is older than the retention |
//! | a scheduled snapshot | as [`Keep`] has it, or while it is the first after a kept version |
//! | a snapshot of keys | while a moment within the retention may need its keys |
//! | an inherited snapshot | for the grace, and until this timeline has a snapshot |
//! | any other snapshot | until its file is deleted |

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::{Entry, Heartbeat, IMAGES, Origin, restorable, snapshots, versions};

const DAY: Duration = Duration::from_hours(24);
/// From which age on only one entry stays in which span, the oldest first. Each span is a multiple
/// of the next, so the first entry of a week is also the first of its day.
const THINNING: [(Duration, Duration); 2] =
    [(DAY.saturating_mul(30), DAY.saturating_mul(7)), (DAY, DAY)];
/// The least time that an operator has to notice a deletion.
const GRACE_MIN: Duration = DAY;

/// How much is kept.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Retention {
    /// The scheduled snapshots. Its count is also that of the versions made for snapshots.
    pub snapshots: Keep,
    /// The versions of each volume.
    pub versions: Keep,
    /// How far back every moment of the objects and images can be restored.
    pub duration: Duration,
}

/// Which entries of a series stay: those that either field asks for.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Keep {
    /// So many of the newest: of each master's snapshots, or of each origin's versions.
    pub count: usize,
    /// How far back the series reaches. It has all of the last day, then one a day, and after 30
    /// days one a week. What `volume backup` has made is not thinned.
    pub period: Duration,
}

/// What retention must know of the cluster.
#[derive(Debug, Default)]
pub struct Usage {
    /// For each deleted PersistentVolume, the age at which it was found gone.
    pub deletions: BTreeMap<String, u64>,
    /// The present PersistentVolume of each claim, by `NAMESPACE/NAME`.
    pub claims: BTreeMap<String, String>,
    /// The volumes that lose no version now, as they are being restored.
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
        let mut kept = self.kept_versions(entries, now, usage);

        let mut expired = self.expired_snapshots(entries, now, &kept);
        expired.retain(|entry| !is_shared(entry));

        let gone = BTreeSet::from_iter(expired.iter().map(|entry| entry.sequence));
        let staying = entries.iter().filter(|entry| !gone.contains(&entry.sequence));
        let named = staying.filter_map(Entry::snapshot).flat_map(|it| it.volumes.values());
        let named = BTreeSet::from_iter(named.chain(&usage.named));
        for (entry, files) in versions(entries) {
            if entry.missing_since.is_none() && (named.contains(&files.id) || is_shared(entry)) {
                kept.insert(entry.sequence);
            }
        }

        let sound = || versions(entries).filter(|(entry, _)| is_sound(entry));
        let members = sound().filter(|(entry, _)| kept.contains(&entry.sequence));
        let sets = BTreeSet::from_iter(members.filter_map(|(_, files)| files.set.as_ref()));
        for (entry, files) in sound() {
            if files.set.as_ref().is_some_and(|set| sets.contains(set)) {
                kept.insert(entry.sequence);
            }
        }

        let all = versions(entries).map(|(entry, _)| entry);
        expired.extend(all.filter(|entry| !kept.contains(&entry.sequence)));
        expired
    }

    /// How long a loss stays visible, and a deleted claim can be brought back.
    pub fn grace(&self) -> Duration {
        self.duration.max(GRACE_MIN)
    }

    /// `kept_versions` are sequence numbers.
    fn expired_snapshots<'a>(
        &self,
        entries: &'a [Entry],
        now: &Heartbeat,
        kept_versions: &BTreeSet<u64>,
    ) -> Vec<&'a Entry> {
        let mut own = snapshots(entries);
        own.retain(|(entry, _)| entry.timeline == now.timeline);
        let Some((newest, _)) = own.last() else { return Vec::new() };

        let mut expired = Vec::new();
        for entry in entries.iter().filter(|entry| entry.snapshot().is_some()) {
            let has_expired = if entry.timeline == now.timeline {
                let is_replaced = entry.missing_since.is_some() && entry.sequence < newest.sequence;
                is_replaced && entry.origin != Origin::Snapshot
            } else {
                now.since(now.began_at_age) > self.grace()
            };
            if has_expired {
                expired.push(entry);
            }
        }

        let scheduled = own.iter().map(|(entry, _)| *entry);
        let scheduled = scheduled.filter(|entry| entry.origin == Origin::ScheduledSnapshot);
        let scheduled = Vec::from_iter(scheduled);
        let mut in_period = self.snapshots.thin(&scheduled, now);
        if !self.snapshots.period.is_zero() {
            // A version is of little use without the objects of its time.
            let next = |version: &u64| scheduled.iter().find(|it| it.sequence > *version);
            in_period.extend(kept_versions.iter().filter_map(next).map(|it| it.sequence));
        }

        let mut newer = BTreeMap::<_, Vec<_>>::new();
        for (entry, snapshot) in own.into_iter().rev() {
            let newer: &mut Vec<(u64, &String)> =
                newer.entry((&snapshot.master, entry.origin)).or_default();
            let has_expired = match (entry.origin, newer.last()) {
                (Origin::ScheduledSnapshot, _) => {
                    newer.len() >= self.snapshots.count && !in_period.contains(&entry.sequence)
                }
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

    /// The sequence numbers of the versions that stay although nothing names them.
    fn kept_versions(&self, entries: &[Entry], now: &Heartbeat, usage: &Usage) -> BTreeSet<u64> {
        let is_past_grace = |age: &u64| now.since(*age) > self.grace();
        let mut kept = BTreeSet::new();
        let mut by_volume = BTreeMap::<_, Vec<_>>::new();
        let mut next_images_age = None;
        let mut unseen: BTreeSet<_> = usage.claims.values().collect();
        for (entry, files) in versions(entries).rev() {
            let is_last_of_claim = unseen.remove(&files.volume);
            let stays = if let Some(age) = &entry.missing_since {
                // It takes the place of no sound version. If the volume is lost too, the undamaged
                // files of its last version are the only ones left.
                (is_last_of_claim || !is_past_grace(age)) && !entry.is_being_pruned
            } else if entry.origin == Origin::Other || usage.protected.contains(&files.volume) {
                true
            } else if entry.is_being_pruned {
                false
            } else if files.volume == IMAGES {
                next_images_age.replace(entry.age).is_none_or(|age| now.since(age) <= self.duration)
            } else {
                // A claim keeps its history when it gets another PersistentVolume, as by a rewind.
                let counted_with = if usage.deletions.get(&files.volume).is_some_and(is_past_grace)
                {
                    files.claim.as_ref().and_then(|claim| usage.claims.get(claim))
                } else {
                    Some(&files.volume)
                };
                if let Some(volume) = counted_with {
                    by_volume.entry(volume).or_default().push(entry);
                }
                false
            };
            if stays {
                kept.insert(entry.sequence);
            }
        }

        // A part of a set brings no workload back, so it must not displace a whole one.
        let whole = restorable(versions(entries));
        let whole = BTreeSet::from_iter(whole.iter().map(|(entry, _)| entry.sequence));
        for mut series in by_volume.into_values() {
            series.reverse();
            kept.extend(self.kept_of_volume(&series, now));
            series.retain(|entry| whole.contains(&entry.sequence));
            kept.extend(self.kept_of_volume(&series, now));
        }
        kept
    }

    /// The sequence numbers that stay of one volume's versions, which come oldest first.
    fn kept_of_volume(&self, series: &[&Entry], now: &Heartbeat) -> BTreeSet<u64> {
        let mut kept = self.versions.thin(series, now);
        let mut seen = BTreeMap::new();
        for (of_any_origin, entry) in series.iter().rev().enumerate() {
            let of_its_origin = seen.entry(entry.origin).or_insert(0);

            // Nobody has asked for these, and they are too rare to displace each other.
            let is_leftover = matches!(entry.origin, Origin::Automatic | Origin::Restore)
                && now.since(entry.age) > self.grace();
            let newer = if is_leftover { of_any_origin } else { *of_its_origin };
            let count = match entry.origin {
                Origin::Snapshot | Origin::ScheduledSnapshot => self.snapshots.count,
                _ => self.versions.count,
            };
            if newer < count {
                kept.insert(entry.sequence);
            }
            *of_its_origin += 1;
        }
        kept
    }
}

impl Keep {
    /// The sequence numbers that the period keeps of a `series`, which comes oldest first.
    ///
    /// Days and weeks are counted from the age 0, and their first entries stay. So the choice does
    /// not shift as time passes, and is the same for the volumes of one pod.
    fn thin(&self, series: &[&Entry], now: &Heartbeat) -> BTreeSet<u64> {
        let mut kept = BTreeSet::new();
        for (nth, entry) in series.iter().enumerate().rev() {
            let elapsed = now.since(entry.age);
            let span = THINNING.iter().find(|(from, _)| elapsed >= *from);
            let is_first = match (span, nth.checked_sub(1)) {
                (Some((_, span)), Some(previous)) => {
                    series[previous].age / span.as_secs() != entry.age / span.as_secs()
                }
                _ => true,
            };

            if is_first || kept.is_empty() {
                kept.insert(entry.sequence);
                // This one stands for the beginning of the period.
                if elapsed >= self.period {
                    break;
                }
            }
        }

        let requested = series.iter().filter(|entry| entry.origin == Origin::Request);
        let recent = requested.filter(|entry| now.since(entry.age) < self.period);
        kept.extend(recent.map(|entry| entry.sequence));
        kept
    }
}

fn is_sound(entry: &Entry) -> bool {
    entry.missing_since.is_none() && !entry.is_being_pruned
}

#[cfg(test)]
mod tests {
    use super::super::{Content, Files, Snapshot};
    use super::*;
    use Origin::{Automatic, Keys, Other, Request, Schedule, ScheduledSnapshot};

    const DAY: u64 = 24 * 3600;
    const RETENTION: Retention = Retention {
        snapshots: Keep { count: 1, period: Duration::ZERO },
        versions: Keep { count: 2, period: Duration::ZERO },
        duration: Duration::from_secs(100),
    };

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
    fn the_last_version_of_a_claim_stays_even_if_it_is_damaged() {
        let damaged = Entry { missing_since: Some(0), ..version("v", Schedule) };
        let mut all = vec![damaged.clone(), damaged];
        let usage = Usage { claims: [("shop/db".into(), "v".into())].into(), ..Usage::default() };
        assert_eq!(expired(&all, 9 * DAY, &usage), [0]);
        assert_eq!(expired(&all, 9 * DAY, &Usage::default()), [0, 1]);

        all.push(version("v", Schedule));
        assert_eq!(expired(&all, 9 * DAY, &usage), [0, 1]);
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

    fn in_set(volume: &str, set: u64) -> Entry {
        let mut entry = version(volume, Schedule);
        if let Content::Files(files) = &mut entry.content {
            files.set = Some(set.to_string());
            files.set_size = 2;
        }
        entry
    }

    #[test]
    fn a_set_stays_whole_and_a_part_of_one_displaces_none() {
        let usage = Usage::default();
        let mut all = Vec::from_iter((0..3).flat_map(|set| ["v", "w"].map(|it| in_set(it, set))));
        assert_eq!(expired(&all, 9, &usage), [0, 1]);

        let named = Usage { named: ["0".into()].into(), ..Usage::default() };
        assert!(expired(&all, 9, &named).is_empty());

        all[5].missing_since = Some(9);
        assert!(expired(&all, 9, &usage).is_empty());

        // While `w` fails, the last whole sets stay, and `v` does not pile up.
        all.extend((3..6).map(|set| in_set("v", set)));
        assert_eq!(expired(&all, 9, &usage), [4, 6]);
    }

    #[test]
    fn a_damaged_snapshot_goes_once_it_is_replaced_unless_it_is_a_manual_one() {
        let damaged = |origin| Entry { missing_since: Some(0), ..snapshot("a", origin, "") };
        let mut all = vec![snapshot("a", Keys, ""), damaged(Keys), damaged(Origin::Snapshot)];
        assert!(expired(&all, 9, &Usage::default()).is_empty());
        all.push(snapshot("a", ScheduledSnapshot, ""));
        assert_eq!(expired(&all, 9, &Usage::default()), [1]);
    }

    /// Runs for `hours`, and prunes each hour. A version is saved in each of the first `saving`
    /// hours, and a snapshot in every twelfth. Returns the hours of the versions and snapshots left.
    fn simulate(days: u64, saving: u64, hours: u64) -> [Vec<u64>; 2] {
        let period = Duration::from_secs(days * DAY);
        let keep = Keep { count: 0, period };
        let retention = Retention { snapshots: keep, versions: keep, duration: period };

        let mut entries = Vec::new();
        for hour in 0..=hours {
            let age = hour * 3600;
            if hour <= saving {
                entries.push(Entry { sequence: 2 * hour, age, ..version("v", Schedule) });
            }
            if hour % 12 == 0 {
                let snapshot = snapshot("a", ScheduledSnapshot, "none");
                entries.push(Entry { sequence: 2 * hour + 1, age, ..snapshot });
            }

            let now = Heartbeat { timeline: "own".into(), age, ..Heartbeat::default() };
            let expired = retention.expired(&entries, &now, &Usage::default());
            let expired = BTreeSet::from_iter(expired.iter().map(|entry| entry.sequence));
            entries.retain(|entry| !expired.contains(&entry.sequence));
        }

        let (versions, snapshots) = entries.iter().partition(|entry| entry.files().is_some());
        [versions, snapshots].map(|all: Vec<&Entry>| all.iter().map(|it| it.age / 3600).collect())
    }

    #[test]
    fn a_period_keeps_the_last_day_then_one_a_day_and_then_one_a_week() {
        let end = 100 * 24 + 5;
        let [versions, snapshots] = simulate(60, end, end);
        let weekly = (35..=70).step_by(7).map(|day| day * 24);
        let daily = (71..=99).map(|day| day * 24);
        let older = Vec::from_iter(weekly.chain(daily));
        assert_eq!(versions, [older.clone(), Vec::from_iter(end - 23..=end)].concat());
        assert_eq!(snapshots, [older, vec![end - 17, end - 5]].concat());
    }

    #[test]
    fn the_last_version_of_a_failing_volume_stays_with_the_objects_of_its_time() {
        let [versions, snapshots] = simulate(2, 30, 240);
        assert_eq!(versions, [30]);
        assert_eq!(snapshots, [36, 192, 216, 228, 240]);
    }
}
