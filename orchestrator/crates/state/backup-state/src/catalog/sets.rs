//! Which versions can be restored, and which of them a claim gets. Pure.
//!
//! The claims of a pod are saved in one pause. Their versions are a *set*, and only together a state
//! that the application has had. A set's entries are listed one after the other, and count from the
//! last one on. A version without a set, as release 0.3.0 has made them, stands alone.

use std::collections::{BTreeMap, BTreeSet};

use super::{Entry, Files};

/// An entry of the catalog with its files.
pub type Version<'a> = (&'a Entry, &'a Files);

/// Those of `versions` that are undamaged, and whose whole set is among them and undamaged too.
pub fn restorable<'a>(versions: impl Iterator<Item = Version<'a>>) -> Vec<Version<'a>> {
    let is_sound =
        |(entry, _): &Version<'_>| entry.missing_since.is_none() && !entry.is_being_pruned;
    let mut sound: Vec<_> = versions.filter(is_sound).collect();

    let mut members = BTreeMap::<&String, BTreeSet<&String>>::new();
    for &(_, files) in &sound {
        if let Some(set) = &files.set {
            members.entry(set).or_default().insert(&files.volume);
        }
    }

    sound.retain(|(_, files)| {
        files.set.as_ref().is_none_or(|set| members[set].len() >= files.set_size as usize)
    });
    sound
}

/// The last of `versions` that is of the PersistentVolume `volume`. Without one, the last of an
/// earlier volume of `claim`, which is `NAMESPACE/NAME`: a rewind gives a claim a new volume.
///
/// The present volume comes first, because a retained volume of an earlier claim goes on being saved.
pub fn newest_for<'a>(
    versions: &[Version<'a>],
    volume: &str,
    claim: Option<&str>,
) -> Option<Version<'a>> {
    let own = versions.iter().rfind(|(_, files)| files.volume == volume);
    let of_claim = || {
        let claim = claim?;
        versions.iter().rfind(|(_, files)| files.claim.as_deref() == Some(claim))
    };
    own.or_else(of_claim).copied()
}

#[cfg(test)]
mod tests {
    use super::super::{Content, Origin, versions};
    use super::*;

    /// Each word is `VOLUME:SET` for a member of a set of two, or `VOLUME:`. `!` marks damage. The id
    /// is the word's position, and the claim the volume's first letter.
    fn catalog(words: &str) -> Vec<Entry> {
        let entry = |(position, word): (usize, &str)| {
            let (volume, set) = word.trim_end_matches('!').split_once(':').expect("a colon");
            let files = Files {
                id: position.to_string(),
                volume: volume.to_owned(),
                claim: Some(volume[..1].to_owned()),
                set: (!set.is_empty()).then(|| set.to_owned()),
                set_size: 2,
                ..Files::default()
            };
            let entry = Entry::new("t", Origin::Request, Default::default(), Content::Files(files));
            Entry { missing_since: word.ends_with('!').then_some(0), ..entry }
        };
        words.split(' ').enumerate().map(entry).collect()
    }

    #[test]
    fn two_claims_get_the_newest_set_that_is_whole() {
        for (words, expected) in [
            ("a:1 b:1 a:2 b:2", "2 3"),
            // The master has died between two entries.
            ("a:1 b:1 a:2", "0 1"),
            ("a:1 b:1 a:2 a:2", "0 1"),
            ("a:1 b:1 a:2 b:2!", "0 1"),
            ("a:1 b:1!", "- -"),
            ("a: b: a: b:!", "2 1"),
            // The claims had other volumes, and one of those is retained.
            ("a:1 b0:1 a0:2 b0:2!", "0 1"),
            ("a0:1 b0:1", "0 1"),
            ("a:1 b:1 a0:", "0 1"),
        ] {
            let entries = catalog(words);
            let usable = restorable(versions(&entries));
            let id = |name| newest_for(&usable, name, Some(name)).map_or("-", |(_, it)| &it.id);
            assert_eq!(format!("{} {}", id("a"), id("b")), expected, "{words}");
        }
    }
}
