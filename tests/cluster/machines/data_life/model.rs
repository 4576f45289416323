//! What must be restorable. Pure.
//!
//! Each write has a new *stamp*, from which its bytes derive. A cluster also makes versions by itself,
//! at moments that the model does not know. So a version has a set of stamps: those that its claim
//! has held between the version's time and its first listing.
//!
//! ```text
//! claim      ── 1 ──┬── 2 ──┬── 3 ──┬── 4 ──
//! version              time ····· listed        holds 2 or 3
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use jiff::Timestamp;

pub(super) type Stamp = u64;
pub(super) type Stamps = BTreeSet<Stamp>;

/// The stamp of a volume without files.
pub(super) const EMPTY: Stamp = 0;

pub(super) const DATABASE: Claim = Claim { namespace: "shop", name: "db" };
pub(super) const WIKI: Claim = Claim { namespace: "shop", name: "wiki" };
pub(super) const NAMESAKE: Claim = Claim { namespace: "blog", name: "db" };
pub(super) const CLAIMS: [Claim; 3] = [DATABASE, WIKI, NAMESAKE];

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Claim {
    pub(super) namespace: &'static str,
    pub(super) name: &'static str,
}

impl Claim {
    /// The words that name it in a command.
    pub(super) fn args(self) -> String {
        format!("{} -n {}", self.name, self.namespace)
    }
}

impl fmt::Debug for Claim {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}/{}", self.namespace, self.name)
    }
}

/// The stamps that a claim or an object has held, each with the time by which it was written.
#[derive(Default)]
pub(super) struct History(Vec<(Stamp, Timestamp)>);

impl History {
    pub(super) fn push(&mut self, stamp: Stamp, now: Timestamp) {
        self.0.push((stamp, now));
    }

    pub(super) fn current(&self) -> Stamp {
        self.0.last().map_or(EMPTY, |(stamp, _)| *stamp)
    }

    /// The stamps that a copy may hold if it has lost no write before `time`.
    pub(super) fn since(&self, time: Timestamp) -> Stamps {
        let first = self.0.iter().rposition(|(_, written)| *written <= time).unwrap_or(0);
        self.0[first..].iter().map(|(stamp, _)| *stamp).collect()
    }
}

/// The volume that is bound to a claim.
pub(super) struct Volume {
    pub(super) created: Timestamp,
    /// When a command last reported that a backup has its files.
    pub(super) saved: Option<Timestamp>,
}

/// A row of `volume backups`.
#[derive(Debug, Clone)]
pub(super) struct Row {
    pub(super) claim: Claim,
    pub(super) id: String,
    pub(super) time: Timestamp,
    pub(super) origin: String,
    pub(super) volume: String,
}

pub(super) struct Version {
    pub(super) row: Row,
    pub(super) stamps: Stamps,
    /// False once its retention has ended. It may stay longer.
    pub(super) is_retained: bool,
}

/// A time at which the newest version of a claim had its files.
#[derive(Clone)]
pub(super) struct Moment {
    pub(super) claim: Claim,
    pub(super) time: Timestamp,
    pub(super) stamp: Stamp,
    version: String,
}

#[derive(Default)]
pub(super) struct Model {
    /// Includes deleted claims, and earlier claims of the same name.
    pub(super) files: BTreeMap<Claim, History>,
    pub(super) volumes: BTreeMap<Claim, Volume>,
    /// The last volume of each deleted claim.
    trash: BTreeMap<Claim, Volume>,
    /// In the order in which they were first listed.
    pub(super) versions: Vec<Version>,
    /// For each claim, the id of the version that was last made or restored.
    pub(super) newest: BTreeMap<Claim, String>,
    /// The ends of the backups that were asked for, while the objects of those times are known.
    moments: Vec<Moment>,
    /// The ConfigMap that stands for all objects.
    pub(super) marker: History,
    /// The marker's writes that the continuous backup must have, with their revisions.
    pub(super) revisions: Vec<(Stamp, String)>,
    /// The namespace of each pushed image.
    pub(super) images: BTreeMap<Stamp, &'static str>,
}

impl Model {
    /// Records that a claim holds `stamp`. A claim that was absent has a new volume.
    pub(super) fn write(&mut self, claim: Claim, stamp: Stamp, now: Timestamp) {
        self.files.entry(claim).or_default().push(stamp, now);
        self.volumes.entry(claim).or_insert(Volume { created: now, saved: None });
    }

    pub(super) fn delete(&mut self, claim: Claim) {
        self.trash.extend(self.volumes.remove_entry(&claim));
    }

    /// The files of a deleted claim are back. They are unsaved until `status` says otherwise.
    pub(super) fn undelete(&mut self, claim: Claim) {
        self.volumes.insert(claim, Volume { created: self.trash[&claim].created, saved: None });
    }

    /// Records that the version `id` holds the present files of `claim`.
    pub(super) fn saved(&mut self, claim: Claim, id: &str, now: Timestamp) {
        let stamps = Stamps::from([self.files[&claim].current()]);
        if let Some(version) = self.versions.iter_mut().find(|version| version.row.id == id) {
            version.stamps = stamps;
        }
        self.volumes.get_mut(&claim).expect("the claim exists").saved = Some(now);

        // The schedule may have made another version before the command ended.
        let since = self.versions.iter().map(|version| &version.row).skip_while(|row| row.id != id);
        let later = since.filter(|row| row.claim == claim && row.origin == "schedule").last();
        self.newest.insert(claim, later.map_or(id, |row| &row.id).to_owned());
    }

    /// Records that a command has just made the version `id`.
    pub(super) fn backed_up(&mut self, claim: Claim, id: &str, now: Timestamp) {
        self.saved(claim, id, now);
        let stamp = self.files[&claim].current();
        self.moments.push(Moment { claim, time: now, stamp, version: id.to_owned() });
    }

    /// The moments to which the present volume of a claim can go back, oldest first.
    pub(super) fn moments(&self, claim: Claim) -> Vec<Moment> {
        let retained = self.retained(claim);
        let is_kept = |moment: &&Moment| retained.contains(&moment.version);
        self.moments.iter().filter(is_kept).filter(|it| self.has_volume(it)).cloned().collect()
    }

    /// Whether a claim still has the volume that it had at that moment.
    pub(super) fn has_volume(&self, moment: &Moment) -> bool {
        self.volumes.get(&moment.claim).is_some_and(|volume| volume.created <= moment.time)
    }

    /// The objects of earlier times may be lost.
    pub(super) fn forget_moments(&mut self) {
        self.moments.clear();
        self.revisions.clear();
    }

    /// The cluster was restored from a backup that reaches up to `saved`.
    pub(super) fn keep_moments_before(&mut self, saved: Option<Timestamp>) {
        self.moments.retain(|moment| Some(moment.time) < saved);
    }

    /// Any version of a claim may have lost its data, since versions share files.
    pub(super) fn damage(&mut self, claim: Claim) {
        let versions = self.versions.iter_mut().filter(|version| version.row.claim == claim);
        versions.for_each(|version| version.is_retained = false);
        self.volumes.get_mut(&claim).expect("the claim exists").saved = None;
        self.newest.remove(&claim);
    }

    /// Records that the version `id` has given `stamp` to a claim.
    pub(super) fn restored(&mut self, claim: Claim, id: &str, stamp: Stamp, now: Timestamp) {
        let is_new = !self.volumes.contains_key(&claim);
        self.write(claim, stamp, now);
        let is_in_place = self.version(id).is_some_and(|version| version.is_retained);
        if is_new || !is_in_place {
            // A new volume, or one from a former place, is unsaved until `status` says otherwise.
            self.newest.remove(&claim);
        } else {
            self.saved(claim, id, now);
            self.newest.insert(claim, id.to_owned());
        }
    }

    /// Takes in a listing, and returns the retained versions that it lacks.
    pub(super) fn observe(&mut self, rows: &[Row], retention: usize) -> Vec<&Row> {
        let mut has_news = BTreeSet::new();
        for row in rows {
            if self.version(&row.id).is_none() {
                let stamps = self.files.entry(row.claim).or_default().since(row.time);
                self.versions.push(Version { row: row.clone(), stamps, is_retained: true });
                has_news.insert(row.claim);
            }

            // Only the listing tells whether a new version came before or after a restore.
            if has_news.contains(&row.claim) {
                self.newest.insert(row.claim, row.id.clone());
            }
        }

        let mut ranks = BTreeMap::<_, usize>::new();
        for Version { row, is_retained, .. } in self.versions.iter_mut().rev() {
            let rank = ranks.entry((&row.volume, &row.origin)).or_default();
            *rank += 1;
            *is_retained &= match row.origin.as_str() {
                // Nobody deletes a snapshot that was saved by hand.
                "snapshot" => true,
                "request" | "schedule" | "automatic" => retention == 0 || *rank <= retention,
                // The model follows neither scheduled snapshots nor repeated listings of one id.
                _ => false,
            };
        }

        let retained = self.versions.iter().filter(|version| version.is_retained);
        let retained = retained.map(|version| &version.row);
        retained.filter(|kept| rows.iter().all(|row| row.id != kept.id)).collect()
    }

    pub(super) fn version(&self, id: &str) -> Option<&Version> {
        self.versions.iter().find(|version| version.row.id == id)
    }

    /// The ids of a claim's retained versions, oldest first.
    pub(super) fn retained(&self, claim: Claim) -> Vec<String> {
        let versions = self.versions.iter().filter(|it| it.is_retained && it.row.claim == claim);
        versions.map(|version| version.row.id.clone()).collect()
    }

    /// The stamps with which a lost volume must come back; `None` if nobody has called it saved.
    /// `stated` is the time up to which `status` has.
    pub(super) fn promised(&self, claim: Claim, stated: Option<Timestamp>) -> Option<Stamps> {
        let volume = &self.volumes[&claim];
        let saved = volume.saved.max(stated)?;
        Some(self.files[&claim].since(saved.max(volume.created)))
    }

    /// The stamps that a claim's present volume has held.
    pub(super) fn ever_held(&self, claim: Claim) -> Stamps {
        self.files[&claim].since(self.volumes[&claim].created)
    }

    /// Backups go to an empty place from now on.
    pub(super) fn change_place(&mut self) {
        self.versions.iter_mut().for_each(|version| version.is_retained = false);
        self.volumes.values_mut().for_each(|volume| volume.saved = None);
        self.newest.clear();
        self.forget_moments();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).expect("in range")
    }

    fn row((id, origin): (&str, &str)) -> Row {
        Row {
            claim: WIKI,
            id: id.into(),
            time: at(0),
            origin: origin.into(),
            volume: "pvc-1".into(),
        }
    }

    #[test]
    fn only_a_version_that_is_new_can_follow_the_saved_one() {
        let rows = [("a", "snapshot"), ("b", "schedule")].map(row);
        for (known, newest) in [(&rows[..0], "b"), (&rows[1..], "a")] {
            let mut model = Model::default();
            model.write(WIKI, 1, at(0));
            model.observe(known, 0);

            model.observe(&rows, 0);
            model.saved(WIKI, "a", at(1));
            assert_eq!(model.newest[&WIKI], newest);

            model.restored(WIKI, "a", 1, at(2));
            assert_eq!(model.newest[&WIKI], "a");
        }
    }

    #[test]
    fn a_promise_covers_the_writes_before_it_and_no_earlier_claim() {
        let mut model = Model::default();
        model.write(WIKI, 1, at(10));
        model.delete(WIKI);
        model.write(WIKI, 2, at(20));
        model.write(WIKI, 3, at(30));

        assert_eq!(model.promised(WIKI, None), None);
        assert_eq!(model.promised(WIKI, Some(at(15))), Some([2, 3].into()));
        assert_eq!(model.promised(WIKI, Some(at(30))), Some([3].into()));
    }

    #[test]
    fn only_retained_versions_are_missed() {
        let rows = [("a", "snapshot"), ("b", "request"), ("c", "automatic"), ("d", "request")];
        let rows = rows.map(row);
        let mut model = Model::default();
        assert!(model.observe(&rows, 1).is_empty());

        let missed = Vec::from_iter(model.observe(&[], 0).iter().map(|row| row.id.as_str()));
        assert_eq!(missed, ["a", "c", "d"]);
    }
}
