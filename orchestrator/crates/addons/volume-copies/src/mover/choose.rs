//! Which version a request means for a claim, and what belongs to it. Pure.

use std::collections::BTreeSet;

use jiff::Timestamp;
use serde_json::Value;

use api::volume_requests::{Action, Request};
use backup_state::catalog::{self, Entry, Files, Version};

/// How much older than the volume's annotation its newest backup may be. Masters with folders of
/// their own take turns, so their backups differ slightly in time.
const SLACK_SECONDS: i64 = 120;
/// The annotations by which the binder, the scheduler and provisioners tie a claim to its volume.
const BINDING_PREFIXES: [&str; 3] =
    ["pv.kubernetes.io/", "volume.kubernetes.io/", "volume.beta.kubernetes.io/"];

/// The claim whose backups are read.
#[derive(Debug, Default)]
pub(super) struct Wanted {
    /// Its present PersistentVolume.
    pub(super) volume: String,
    /// When `volume` was made.
    pub(super) created: Timestamp,
    /// The deleted volume whose files `volume` took from the trash.
    pub(super) former: Option<String>,
    /// Its `NAMESPACE/NAME`, if the versions of its earlier volumes count too.
    pub(super) claim: Option<String>,
    /// The time of the last backup that its volume shows.
    pub(super) shown: Option<Timestamp>,
    /// Whether the version goes into another claim, and so needs no other of its set.
    pub(super) is_copy: bool,
}

impl Wanted {
    pub(super) fn includes(&self, files: &Files) -> bool {
        files.volume == self.volume
            || self.former.as_ref() == Some(&files.volume)
            || (self.claim.is_some() && files.claim == self.claim)
    }

    /// The last of `versions` with the files that the claim had at the request's time.
    fn newest<'a>(&self, versions: &[Version<'a>], request: &Request) -> Option<Version<'a>> {
        let of = |volume: &str| catalog::newest_for(versions, volume, None);
        let of_former = || of(self.former.as_ref()?);
        let of_name = || catalog::newest_for(versions, &self.volume, self.claim.as_deref());
        if request.at.is_some_and(|at| at < self.created) {
            // Before `volume` was made, the claim was whichever had the name.
            of_name().or_else(of_former)
        } else if self.former.is_some() && request.location.is_none() {
            // While the files were in the trash, another claim may have had the name.
            of(&self.volume).or_else(of_former)
        } else {
            // Another cluster's location knows the claim by its name alone.
            of(&self.volume).or_else(of_former).or_else(of_name)
        }
    }
}

/// The version that `request` names, or else the claim's part of the newest whole set in time.
/// `entries` are oldest first. The error completes the words "it finds".
pub(super) fn version<'a>(
    entries: &'a [Entry],
    wanted: &Wanted,
    request: &Request,
) -> Result<Version<'a>, String> {
    if let Some(prefix) = &request.version {
        let needs_set = request.action == Action::Restore && !wanted.is_copy;
        return by_id(entries, wanted, prefix, needs_set);
    }

    let is_in_time = |(entry, _): &Version<'_>| request.at.is_none_or(|at| entry.time <= at);
    let in_time = || catalog::versions(entries).filter(is_in_time);
    let listed = in_time().filter(|(_, files)| wanted.includes(files));
    let latest_time = listed.map(|(entry, _)| entry.time).max();

    let usable = catalog::restorable(in_time());
    let Some(newest) = wanted.newest(&usable, request) else {
        let when = request.at.map(|at| format!(" at or before {at:.0}")).unwrap_or_default();
        let is_damaged = wanted.newest(&in_time().collect::<Vec<_>>(), request).is_some();
        let sound = if is_damaged { " that is whole and undamaged" } else { "" };
        return Err(format!("no backup{when}{sound}"));
    };

    // More would be lost than the user was shown.
    if let (None, Some(latest), Some(shown)) = (request.at, latest_time, wanted.shown)
        && latest.as_second() + SLACK_SECONDS < shown.as_second()
    {
        return Err(format!("a backup of {latest:.0}, but not the last one of {shown:.0}"));
    }
    Ok(newest)
}

/// A named version is tried even if it is marked as damaged, so that the error names the damage.
fn by_id<'a>(
    entries: &'a [Entry],
    wanted: &Wanted,
    prefix: &str,
    needs_set: bool,
) -> Result<Version<'a>, String> {
    let is_meant = |files: &Files| wanted.includes(files) && files.id.starts_with(prefix);
    let matching: Vec<_> = catalog::versions(entries).filter(|(_, it)| is_meant(it)).collect();
    let ids: BTreeSet<_> = matching.iter().map(|(_, files)| &files.id).collect();
    if ids.len() > 1 {
        return Err(format!("{} backups whose ids begin with {prefix}", ids.len()));
    }

    let &(entry, files) = matching.first().ok_or_else(|| format!("no backup {prefix}"))?;
    if needs_set && files.set_size > 1 && set_of(entries, files).is_empty() {
        return Err(format!("backup {prefix}, but not all that was saved with it undamaged,"));
    }
    Ok((entry, files))
}

/// The versions of the set that `files` belongs to; none if it has no set, or that is not whole.
pub(super) fn set_of<'a>(entries: &'a [Entry], files: &Files) -> Vec<Version<'a>> {
    let is_member = |(_, other): &Version<'_>| files.set.is_some() && other.set == files.set;
    catalog::restorable(catalog::versions(entries).filter(is_member))
}

/// The claim of a version as it was. A version that a restore has listed again has none of its own.
pub(super) fn claim_object<'a>(entries: &'a [Entry], files: &'a Files) -> Option<&'a Value> {
    let mut of_claim = catalog::versions(entries).rev().filter(|(_, it)| it.claim == files.claim);
    files.claim_object.as_ref().or_else(|| of_claim.find_map(|(_, it)| it.claim_object.as_ref()))
}

/// Whether an annotation of a claim is about its volume, and so not for a later claim of the name.
pub(super) fn is_of_binding(annotation: &str) -> bool {
    BINDING_PREFIXES.iter().any(|prefix| annotation.starts_with(prefix))
}

#[cfg(test)]
mod tests {
    use backup_state::catalog::{Content, Origin};

    use super::*;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).expect("a time")
    }

    /// Each row is a time, an id, a volume whose first letter is its claim, and a set of two.
    fn catalog(rows: &[(i64, &str, &str, Option<&str>)]) -> Vec<Entry> {
        let entry = |&(second, id, volume, set): &(i64, &str, &str, Option<&str>)| {
            let files = Files {
                id: id.into(),
                volume: volume.into(),
                claim: Some(volume[..1].into()),
                set: set.map(str::to_owned),
                set_size: if set.is_some() { 2 } else { 0 },
                ..Files::default()
            };
            Entry::new("t", Origin::Request, at(second), Content::Files(files))
        };
        rows.iter().map(entry).collect()
    }

    fn wanted(volume: &str) -> Wanted {
        Wanted { volume: volume.into(), claim: Some(volume[..1].into()), ..Wanted::default() }
    }

    fn chosen<'a>(
        entries: &'a [Entry],
        wanted: &Wanted,
        id: Option<&str>,
        before: Option<i64>,
    ) -> Option<&'a str> {
        let request = Request {
            action: Action::Restore,
            version: id.map(str::to_owned),
            at: before.map(at),
            ..Request::default()
        };
        version(entries, wanted, &request).map(|(_, files)| files.id.as_str()).ok()
    }

    #[test]
    fn a_backup_is_chosen_by_id_or_order_and_never_older_than_was_shown() {
        // The clock was ahead for the second, and the last is of a retained volume.
        let entries = catalog(&[
            (10, "ab1", "v", None),
            (40, "x", "v", None),
            (20, "ab2", "v", None),
            (30, "cd", "v", None),
            (35, "y", "v-old", None),
        ]);
        let with = |id, before, shown: Option<i64>| {
            chosen(&entries, &Wanted { shown: shown.map(at), ..wanted("v") }, id, before)
        };
        assert_eq!(with(None, None, Some(30)), Some("cd"));
        assert_eq!(with(None, None, Some(41 + SLACK_SECONDS)), None);
        assert_eq!(with(None, Some(20), Some(999)), Some("ab2"));
        assert_eq!(with(None, Some(9), None), None);
        assert_eq!(with(Some("y"), Some(9), None), Some("y"));
        assert_eq!(with(Some("ab"), None, None), None);
        assert_eq!(with(Some("e"), Some(30), None), None);
    }

    #[test]
    fn both_claims_pass_over_a_damaged_set_and_only_a_copy_takes_a_part_of_it() {
        let mut entries = catalog(&[
            (10, "a1", "a", Some("1")),
            (10, "b1", "b", Some("1")),
            (20, "a2", "a", Some("2")),
            (20, "b2", "b", Some("2")),
        ]);
        let both = |entries: &[Entry], before| {
            ["a", "b"]
                .map(|name| chosen(entries, &wanted(name), None, before).unwrap_or("-"))
                .concat()
        };
        assert_eq!([None, Some(19), Some(9)].map(|it| both(&entries, it)), ["a2b2", "a1b1", "--"]);

        entries[3].missing_since = Some(0);
        assert_eq!(both(&entries, None), "a1b1");
        assert_eq!(chosen(&entries, &wanted("a"), Some("a2"), None), None);
        let copy = Wanted { is_copy: true, ..wanted("a") };
        assert_eq!(chosen(&entries, &copy, Some("a2"), None), Some("a2"));
    }

    #[test]
    fn a_claim_from_the_trash_has_the_backups_of_its_former_volume_until_it_has_one() {
        let entries = catalog(&[
            (10, "former", "a-old", None),
            (20, "namesake", "a-other", None),
            (30, "own", "a-new", None),
        ]);
        let restore = Wanted { former: Some("a-old".into()), created: at(25), ..wanted("a-new") };
        let at_time = |before| chosen(&entries, &restore, None, Some(before)).unwrap();
        assert_eq!([19, 24, 25, 30].map(at_time), ["former", "namesake", "former", "own"]);
        assert_eq!(chosen(&entries[..2], &restore, None, None), Some("former"));

        let own = Request { action: Action::Restore, ..Request::default() };
        let foreign = Request { location: Some("s3://backups/prod".into()), ..own.clone() };
        let namesake = |request| version(&entries[1..2], &restore, request).map(|(_, it)| &*it.id);
        assert_eq!(namesake(&own), Err("no backup".into()));
        assert_eq!(namesake(&foreign), Ok("namesake"));

        let recovery = Wanted { claim: None, ..restore };
        assert_eq!(chosen(&entries, &recovery, None, Some(24)), Some("former"));
    }

    #[test]
    fn a_claim_that_was_made_anew_has_its_earlier_data_at_an_earlier_time() {
        let entries = catalog(&[(10, "data", "a-old", None), (30, "empty", "a-new", None)]);
        let at_time = |before| chosen(&entries, &wanted("a-new"), None, before);
        assert_eq!([Some(29), Some(30)].map(at_time), [Some("data"), Some("empty")]);
        assert_eq!(chosen(&entries[..1], &wanted("a-new"), None, None), Some("data"));
    }
}
