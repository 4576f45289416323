//! Chooses the timeline that a restore reads. It never guesses between two clusters.
//!
//! A cluster has one timeline in the catalog, which names the timelines of its store's changes. A
//! timeline is the newest if every other has stood still since a restore began this one. So a
//! recovered cluster replaces the lost one, while a drill, a clone or an empty cluster beside a live
//! one leaves a choice to the operator. Backups of version 0.2.0 have no catalog.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{anyhow, bail};

use backup_state::catalog::{HEARTBEAT_INTERVAL, Heartbeat, Positions, Snapshot};
use bucket::Listed;
use store::backup::{Timeline, Window};
use volume_copies::backup::Place;

use crate::backup::changes::{self, Target, Wanted};
use crate::backup::source;

/// The name by which an operator chooses the snapshots that no catalog lists.
const UNLISTED: &str = "unlisted";
/// A snapshot may be this much newer than the last heartbeat of the cluster that was about to list it.
const LISTING_DELAY_MAX: Duration = HEARTBEAT_INTERVAL.saturating_add(Duration::from_mins(1));

/// All timelines of a place.
#[derive(Default)]
pub(crate) struct Timelines {
    pub(crate) catalogs: Vec<Heartbeat>,
    /// The catalogs that cannot be read, each with its position and the cause.
    unreadable: Vec<(String, u64, String)>,
    pub(crate) changes: Vec<Timeline>,
    /// The data ids of all that any catalog lists.
    pub(crate) listed: BTreeSet<String>,
    /// The snapshots that no catalog lists, oldest first.
    pub(crate) unlisted: Vec<Listed>,
}

/// What a restore reads.
#[derive(Debug)]
pub(crate) struct Choice<'a> {
    /// The chosen cluster's catalog; `None` for a backup of version 0.2.0.
    pub(crate) catalog: Option<&'a Heartbeat>,
    /// The changes to replay; `None` if there are only snapshots. If they name no timeline, the
    /// store chooses among its own.
    pub(crate) changes: Option<Wanted>,
}

impl Timelines {
    pub(crate) async fn read(place: &Place) -> anyhow::Result<Self> {
        let mirror = place.mirror()?;
        let mut all = Self { changes: changes::timelines(place).await?, ..Self::default() };
        // A first upload that was cut short holds nothing. Damage is for the restore to name.
        all.changes.retain(|it| !it.windows.is_empty() || !it.problems.is_empty());

        for name in mirror.timelines().await? {
            let Some(position) = mirror.position(&name).await? else { continue };
            let has_heartbeats = !mirror.heartbeat_sequences(&name).await?.is_empty();
            let found = match mirror.find_heartbeat(&name).await {
                // It was cut short while it wrote its inherited entries.
                Ok(None) if !has_heartbeats => continue,
                Ok(None) => Err(anyhow!("the heartbeats of {name} in {} are damaged", place.url())),
                Ok(Some(heartbeat)) => Ok(heartbeat),
                Err(error) => Err(error),
            };

            all.listed.extend(mirror.data_ids(&name).await?);
            match found {
                Ok(heartbeat) => all.catalogs.push(heartbeat),
                Err(error) => all.unreadable.push((name, position, format!("{error:#}"))),
            }
        }

        // Without its heartbeats, a timeline of version 0.3.0 does not name its changes.
        if let [only] = &mut all.catalogs[..]
            && only.token.is_empty()
            && all.unreadable.is_empty()
        {
            only.changes = all.changes.iter().map(|changes| changes.name.clone()).collect();
        }

        all.unlisted = source::snapshots(&place.location).await?;
        all.unlisted.retain(|file| !all.listed.contains(&Snapshot::data_id(&file.name)));
        Ok(all)
    }

    /// How far each timeline has got. A restore records this, to tell later which have stood still.
    pub(crate) fn positions(&self) -> Positions {
        let catalogs = self.catalogs.iter().map(|it| (it.timeline.clone(), it.sequence));
        let unreadable =
            self.unreadable.iter().map(|(name, position, _)| (name.clone(), *position));
        let changes = self.changes.iter().map(|it| (it.name.clone(), last_entry(it)));
        let unlisted = self
            .unlisted
            .last()
            .map(|it| (UNLISTED.to_owned(), it.created.as_second().unsigned_abs()));
        catalogs.chain(unreadable).chain(changes).chain(unlisted).collect()
    }

    pub(crate) fn has_catalogs(&self) -> bool {
        !self.catalogs.is_empty() || !self.unreadable.is_empty()
    }

    fn catalog(&self, name: &str) -> Option<&Heartbeat> {
        self.catalogs.iter().find(|catalog| catalog.timeline == name)
    }

    /// The catalog of the cluster that has last written to a timeline of changes.
    pub(crate) fn owner_of(&self, changes: &str) -> Option<&Heartbeat> {
        let owners = self.catalogs.iter().filter(|it| it.changes.iter().any(|own| own == changes));
        owners.max_by_key(|it| (it.changes.last().is_some_and(|last| last == changes), it.sequence))
    }

    /// The catalog that has replaced all others, if there is one.
    pub(crate) fn newest(&self) -> Option<&Heartbeat> {
        let has_objects = |it: &&Heartbeat| self.has_objects(it);
        let mut positions = self.positions();
        positions.retain(|name, _| self.catalog(name).is_none_or(|it| has_objects(&it)));

        self.catalogs.iter().filter(has_objects).find(|candidate| {
            positions.iter().all(|(name, at)| {
                candidate.covers(name, *at)
                    || self.is_unknown_to(candidate, name)
                    || (name == UNLISTED && self.may_have_saved_unlisted(candidate))
            })
        })
    }

    /// Chooses the timeline for the `wanted` moment, and fails if several clusters could be meant.
    pub(crate) fn choose(&self, wanted: &Wanted) -> anyhow::Result<Choice<'_>> {
        let target = wanted.target;
        if let Some(name) = &wanted.timeline {
            return self.named(name, target);
        }

        let by_the_store = if self.changes.is_empty() { None } else { Some(wanted.clone()) };
        if target != Target::Newest && by_the_store.is_some() {
            return match Vec::from_iter(self.changes.iter().filter(|it| holds(it, target)))[..] {
                [only] if self.owner_of(&only.name).is_none_or(|it| !self.has_rival(it)) => {
                    self.named(&only.name, target)
                }
                // The store's refusal names the moments that it has.
                [] => Ok(Choice { catalog: self.newest(), changes: by_the_store }),
                _ => Err(self.ambiguity_error()),
            };
        }

        match (self.newest(), &self.unreadable[..]) {
            (Some(newest), _) => {
                let mut choice = self.named(&newest.timeline, target)?;
                if self.changes.iter().any(|it| self.is_unknown_to(newest, &it.name)) {
                    choice.changes = by_the_store;
                }
                Ok(choice)
            }
            (_, []) if !self.catalogs.iter().any(|it| self.has_objects(it)) => {
                Ok(Choice { catalog: None, changes: by_the_store })
            }
            (_, [(.., cause), ..]) if self.catalogs.is_empty() => bail!("{cause}"),
            _ => Err(self.ambiguity_error()),
        }
    }

    /// A line for each timeline that an operator can choose.
    pub(crate) fn describe(&self) -> String {
        let mut text = String::new();
        for Heartbeat { timeline, time, parent, supersedes, founded, changes, .. } in &self.catalogs
        {
            let origin = match parent {
                None if supersedes.is_empty() => format!("a cluster created at {founded:.0}"),
                None => "restored from an earlier backup".to_owned(),
                Some(parent) if supersedes.is_empty() => format!("a copy of {parent}"),
                Some(parent) => format!("goes on from {parent}"),
            };
            text += &format!("\n  {timeline}: last heartbeat at {time:.0}; {origin}");
            text.extend(changes.iter().map(|name| format!("; changes in store/{name}")));
        }

        for (name, _, cause) in &self.unreadable {
            text += &format!("\n  {name}: cannot be read: {cause}");
        }

        for changes in self.changes.iter().filter(|it| self.owner_of(&it.name).is_none()) {
            let end =
                changes.windows.last().map(|window| format!(" up to {:.0}", window.last.time));
            text += &format!("\n  {}: changes{}", changes.name, end.unwrap_or_default());
        }
        text
    }

    /// Chooses by `name`, which is that of a catalog or of a timeline of changes.
    fn named(&self, name: &str, target: Target) -> anyhow::Result<Choice<'_>> {
        let of = |changes: &Timeline| Wanted { target, timeline: Some(changes.name.clone()) };
        if let Some(catalog) = self.catalog(name) {
            let changes = self.changes_of(catalog).max_by_key(|changes| holds(changes, target));
            Ok(Choice { catalog: Some(catalog), changes: changes.map(of) })
        } else if let Some(changes) = self.changes.iter().find(|changes| changes.name == name) {
            Ok(Choice { catalog: self.owner_of(name), changes: Some(of(changes)) })
        } else if name == UNLISTED {
            Ok(Choice { catalog: None, changes: None })
        } else {
            bail!("there is no timeline {name} that can be restored, only:{}", self.describe())
        }
    }

    /// Whether a cluster has saved any objects. One that was lost before that has replaced nothing.
    fn has_objects(&self, catalog: &Heartbeat) -> bool {
        catalog.has_snapshot || self.changes_of(catalog).next().is_some()
    }

    /// Whether the operator may mean another timeline, even for a moment that only `catalog` holds.
    /// A drill, for example, has the moments after the loss of production.
    fn has_rival(&self, catalog: &Heartbeat) -> bool {
        self.catalogs.iter().filter(|other| self.has_objects(other)).any(|other| {
            let was_restored_later = other.supersedes.contains_key(&catalog.timeline);
            !was_restored_later && !catalog.covers(&other.timeline, other.sequence)
        })
    }

    /// The catalog's timelines of changes that the place has, the present one last.
    fn changes_of<'a>(&'a self, catalog: &'a Heartbeat) -> impl Iterator<Item = &'a Timeline> {
        catalog.changes.iter().filter_map(|name| self.changes.iter().find(|it| it.name == *name))
    }

    /// Whether `name` is a timeline of changes that no catalog has, and that `catalog` has never
    /// seen. Version 0.2.0 has written it, or a cluster that was lost in its first second.
    fn is_unknown_to(&self, catalog: &Heartbeat, name: &str) -> bool {
        self.changes.iter().any(|changes| changes.name == name)
            && self.owner_of(name).is_none()
            && !catalog.supersedes.contains_key(name)
    }

    /// Whether the unlisted snapshots can be the catalog's own, as those from before an upgrade are.
    fn may_have_saved_unlisted(&self, catalog: &Heartbeat) -> bool {
        // A snapshot of keys belongs to a timeline of changes, which is judged by itself.
        let mut others = self.unlisted.iter().filter(|file| !file.name.starts_with("keys-"));
        match catalog.supersedes.get(UNLISTED) {
            Some(then) => others.all(|file| file.created.as_second().unsigned_abs() <= *then),
            None => others.all(|file| {
                file.created >= catalog.founded
                    && !catalog
                        .time
                        .checked_add(LISTING_DELAY_MAX)
                        .is_ok_and(|it| file.created >= it)
            }),
        }
    }

    fn ambiguity_error(&self) -> anyhow::Error {
        let unlisted = self.unlisted.last().map(|last| {
            format!("\n  {UNLISTED}: snapshots without a catalog, up to {:.0}", last.created)
        });
        anyhow!(
            "several clusters have written to this backup; choose a timeline:{}{}\n{}",
            self.describe(),
            unlisted.unwrap_or_default(),
            changes::HOW_TO_CHOOSE
        )
    }
}

fn last_entry(changes: &Timeline) -> u64 {
    changes.windows.last().map_or(0, |window| window.last.entry)
}

/// Whether the changes include this revision or time; false for [`Target::Newest`].
fn holds(changes: &Timeline, target: Target) -> bool {
    // An idle store saves nothing, so its last window goes on.
    if let (Target::Time(time), Some(window), Some(until)) =
        (target, changes.windows.last(), changes.restorable_until)
        && (window.last.time..=until).contains(&time)
    {
        return true;
    }

    changes.windows.iter().any(|Window { first, last }| match target {
        Target::Revision(revision) => (first.revision..=last.revision).contains(&revision),
        Target::Time(time) => (first.time..=last.time).contains(&time),
        _ => false,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn catalog(name: &str, sequence: u64, supersedes: &[(&str, u64)]) -> Heartbeat {
        let supersedes = supersedes.iter().map(|(name, at)| (name.to_string(), *at)).collect();
        Heartbeat {
            timeline: name.into(),
            sequence,
            supersedes,
            has_snapshot: true,
            ..Heartbeat::default()
        }
    }

    fn chosen(catalogs: Vec<Heartbeat>, unlisted: Option<i64>) -> Option<String> {
        let unlisted = Vec::from_iter(unlisted.map(|second| Listed {
            name: "s".into(),
            location: String::new(),
            size: 0,
            created: jiff::Timestamp::from_second(second).unwrap(),
        }));
        let timelines = Timelines { catalogs, unlisted, ..Timelines::default() };
        match timelines.choose(&Wanted::default()) {
            Ok(choice) => Some(choice.catalog.unwrap().timeline.clone()),
            Err(error) => {
                assert!(error.to_string().contains("--restore-timeline"), "{error}");
                None
            }
        }
    }

    #[test]
    fn a_timeline_is_the_newest_only_if_all_others_have_stood_still_since_its_restore() {
        let restored = || catalog("b", 50, &[("a", 7)]);
        let stillborn = Heartbeat { has_snapshot: false, ..restored() };
        for (others, expected, why) in [
            (vec![], Some("a"), "it is alone"),
            (vec![restored()], Some("b"), "a recovery"),
            (vec![catalog("b", 50, &[("a", 6)])], None, "a drill"),
            (vec![catalog("b", 50, &[])], None, "a clone, or another cluster"),
            (
                vec![restored(), catalog("c", 9, &[("a", 7), ("b", 50)])],
                Some("c"),
                "a second recovery",
            ),
            (vec![stillborn], Some("a"), "the recovery has saved nothing"),
        ] {
            let all = [vec![catalog("a", 7, &[])], others].concat();
            assert_eq!(chosen(all, None).as_deref(), expected, "{why}");
        }
    }

    #[test]
    fn a_moment_that_only_a_drill_or_a_clone_holds_does_not_choose_it() {
        for (supersedes, expected, why) in [
            (&[("a", 7)][..], [false, false], "a recovery"),
            (&[("a", 6)], [false, true], "a drill"),
            (&[], [true, true], "a clone, or another cluster"),
        ] {
            let both = [catalog("a", 7, &[]), catalog("b", 50, supersedes)];
            let timelines = Timelines { catalogs: both.to_vec(), ..Timelines::default() };
            assert_eq!(both.map(|it| timelines.has_rival(&it)), expected, "{why}");
        }
    }

    #[test]
    fn a_new_cluster_does_not_hide_the_snapshots_of_an_earlier_release() {
        let drill = [(UNLISTED, 5)];
        for (supersedes, saved_at, is_certain, why) in [
            (&[][..], -1, false, "it is older than the cluster"),
            (&[], 1, true, "the cluster was upgraded"),
            (&[], 400, false, "the cluster was downgraded"),
            (&drill, 5, true, "a recovery"),
            (&drill, 6, false, "a drill"),
        ] {
            assert_eq!(
                chosen(vec![catalog("a", 1, supersedes)], Some(saved_at)).is_some(),
                is_certain,
                "{why}"
            );
        }
    }
}
