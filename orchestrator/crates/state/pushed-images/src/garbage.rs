//! Decides which records and files are garbage. Pure.
//!
//! Nothing stored has a time. Each master measures by its monotonic clock for how long it has seen
//! something unused, so a wrong clock removes nothing early, and a restart only delays.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::contents::{Contents, Name};
use crate::digest::Digest;

/// How long a record stays that no tag leads to. The parts of a push wait for their tag so.
pub(crate) const RECORD_GRACE: Duration = Duration::from_hours(6);
/// How long a file stays of which this process has seen neither a push nor a record. After a restore of
/// the wrong snapshot, the right one still finds its content.
const FILE_GRACE: Duration = Duration::from_hours(24);

/// What one master has seen.
#[derive(Debug, Default)]
pub(crate) struct Garbage {
    /// The records that no tag leads to, by the prefix of their repository.
    unreachable: BTreeMap<String, BTreeMap<Name, Mark>>,
    /// For the prefix of each deleted namespace, a revision at which it was gone.
    orphaned: BTreeMap<String, i64>,
    /// The files on the disk.
    files: BTreeMap<Digest, File>,
}

#[derive(Debug, Clone, Copy)]
struct Mark {
    /// Of the record. A write of it starts the time anew.
    revision: i64,
    since: Instant,
}

#[derive(Debug, Clone, Copy)]
enum File {
    Known,
    UnknownSince(Instant),
}

impl Garbage {
    /// Notes the unreachable records of a repository, and returns whether any is past its grace.
    pub(crate) fn mark(&mut self, repository: &str, contents: &Contents, now: Instant) -> bool {
        let former = self.unreachable.remove(repository).unwrap_or_default();
        let mark = |name: Name| {
            let revision = contents.revisions[&name];
            let known = former.get(&name).copied().filter(|mark| mark.revision == revision);
            (name, known.unwrap_or(Mark { revision, since: now }))
        };
        let marks = BTreeMap::from_iter(contents.unreachable(Vec::new()).into_iter().map(mark));
        let is_due = marks.values().any(|mark| now >= mark.since + RECORD_GRACE);
        self.unreachable.insert(repository.to_owned(), marks);
        is_due
    }

    /// The records to remove, after [`Self::mark`]. A manifest that `is_used` stays with its parts,
    /// and gets a new grace.
    pub(crate) fn collect(
        &mut self,
        repository: &str,
        contents: &Contents,
        is_used: &dyn Fn(&Digest) -> bool,
        now: Instant,
    ) -> Vec<Name> {
        let Some(marks) = self.unreachable.get_mut(repository) else { return Vec::new() };
        let is_due = |mark: &Mark| now >= mark.since + RECORD_GRACE;
        let kept = marks.iter().filter_map(|(name, mark)| match name {
            Name::Manifest(digest) if !is_due(mark) || is_used(digest) => Some(digest.clone()),
            _ => None,
        });
        let mut names = contents.unreachable(kept.collect());
        names.retain(|name| marks.get(name).is_some_and(is_due));
        for (name, mark) in marks {
            if is_due(mark) && names.binary_search(name).is_err() {
                mark.since = now;
            }
        }
        names
    }

    /// The revision of a record that has used up half of its grace.
    pub(crate) fn ageing(&self, repository: &str, name: &Name, now: Instant) -> Option<i64> {
        let mark = self.unreachable.get(repository)?.get(name)?;
        (now >= mark.since + RECORD_GRACE / 2).then_some(mark.revision)
    }

    /// Notes that a namespace is gone at `revision`. Returns the first revision that was so noted.
    pub(crate) fn mark_orphaned(&mut self, prefix: &str, revision: i64) -> i64 {
        *self.orphaned.entry(prefix.to_owned()).or_insert(revision)
    }

    /// Forgets the repositories and namespaces whose prefixes have no records any more.
    pub(crate) fn retain(&mut self, exists: &dyn Fn(&str) -> bool) {
        self.unreachable.retain(|repository, _| exists(repository));
        self.orphaned.retain(|namespace, _| exists(namespace));
    }

    /// Notes content that a push has brought. It may never get a record, or lose it between two passes.
    pub(crate) fn note_pushed(&mut self, digests: Vec<Digest>) {
        self.files.extend(digests.into_iter().map(|digest| (digest, File::Known)));
    }

    /// The files to remove, of those `on_disk`. `recorded` is the content of all repositories.
    pub(crate) fn unneeded_files(
        &mut self,
        on_disk: &BTreeMap<Digest, u64>,
        recorded: &BTreeMap<Digest, u64>,
        now: Instant,
    ) -> Vec<Digest> {
        self.files.retain(|digest, _| on_disk.contains_key(digest));
        self.files.extend(recorded.keys().map(|digest| (digest.clone(), File::Known)));
        let unrecorded = on_disk.keys().filter(|digest| !recorded.contains_key(digest));
        let is_due = |digest: &&Digest| match self
            .files
            .entry((*digest).clone())
            .or_insert(File::UnknownSince(now))
        {
            File::Known => true,
            File::UnknownSince(since) => now >= *since + FILE_GRACE,
        };
        unrecorded.filter(is_due).cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::contents::tests::{example, words};
    use crate::digest::of;

    /// What a master removes that has marked [`example`], and a grace later finds `later`.
    fn removed(later: &Contents, used: &str) -> String {
        let (mut garbage, start) = (Garbage::default(), Instant::now());
        assert!(!garbage.mark("r", &example(), start));
        assert!(!garbage.mark("r", &example(), start + RECORD_GRACE / 2));
        assert!(garbage.mark("r", later, start + RECORD_GRACE));
        words(garbage.collect("r", later, &|digest| *digest == of(used), start + RECORD_GRACE))
    }

    #[test]
    fn records_go_after_their_grace_unless_a_workload_or_a_push_needs_them() {
        assert_eq!(removed(&example(), ""), "old stray top-0");
        assert_eq!(removed(&example(), "old"), "stray");
        for (written, expected) in [
            (Name::Manifest(of("old")), "stray"),
            (Name::Blob(of("top-0")), "old stray"),
            (Name::Blob(of("stray")), "old top-0"),
        ] {
            let mut later = example();
            later.revisions.insert(written, 2);
            assert_eq!(removed(&later, ""), expected);
        }
        let mut later = example();
        later.tags.remove("v2");
        assert_eq!(removed(&later, ""), "old stray top-0", "the grace begins when the tag goes");
    }

    #[test]
    fn a_file_goes_with_its_last_record_and_an_unknown_one_after_a_day() {
        let sizes = |names: &[&str]| BTreeMap::from_iter(names.iter().map(|name| (of(name), 1)));
        let (mut garbage, start) = (Garbage::default(), Instant::now());
        let on_disk = sizes(&["kept", "removed", "unknown"]);
        assert_eq!(garbage.unneeded_files(&on_disk, &sizes(&["kept", "removed"]), start), []);
        assert_eq!(garbage.unneeded_files(&on_disk, &sizes(&["kept"]), start), [of("removed")]);
        garbage.note_pushed(vec![of("refused")]);
        let on_disk = sizes(&["kept", "refused", "unknown"]);
        assert_eq!(garbage.unneeded_files(&on_disk, &sizes(&["kept"]), start), [of("refused")]);
        let later = start + FILE_GRACE;
        let on_disk = sizes(&["kept", "unknown"]);
        assert_eq!(garbage.unneeded_files(&on_disk, &sizes(&["kept"]), later), [of("unknown")]);
    }
}
