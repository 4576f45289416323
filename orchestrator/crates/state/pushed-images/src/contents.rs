//! What the records of a repository say, and what each of them keeps alive. Pure.
//!
//! ```text
//!  tag ─▶ index ─▶ manifest ─▶ configuration, layers
//!                     └──────▶ its referrers, such as signatures
//! ```

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::digest::{Blob, Digest};
use crate::route::Version;
use registry::key::{IMAGE_BLOBS, IMAGE_MANIFESTS, IMAGE_TAGS};

/// Names a record within its repository. Records are removed in this order.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Name {
    /// Its value is the digest of a manifest.
    Tag(String),
    /// Its value is a [`ManifestRecord`] in JSON.
    Manifest(Digest),
    /// Its value is the size, in decimal digits.
    Blob(Digest),
}

impl Name {
    /// The table, and the name within it.
    pub(crate) fn parts(&self) -> (&'static str, &str) {
        match self {
            Self::Tag(tag) => (IMAGE_TAGS, tag),
            Self::Manifest(digest) => (IMAGE_MANIFESTS, digest.as_str()),
            Self::Blob(digest) => (IMAGE_BLOBS, digest.as_str()),
        }
    }
}

/// What the store keeps of a manifest or an index. Its text is on the disk, as a blob is.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ManifestRecord {
    pub(crate) media_type: String,
    pub(crate) size: u64,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) blobs: Vec<Digest>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) manifests: Vec<Digest>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) subject: Option<Digest>,
    /// A chart, a signature or the like. Admission reads this and `manifests`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_artifact: bool,
}

/// The records of one repository.
#[derive(Debug, Default)]
pub(crate) struct Contents {
    pub(crate) tags: BTreeMap<String, Digest>,
    pub(crate) manifests: BTreeMap<Digest, ManifestRecord>,
    pub(crate) blobs: BTreeMap<Digest, u64>,
    /// When each record was last written.
    pub(crate) revisions: BTreeMap<Name, i64>,
    /// By subject.
    referrers: BTreeMap<Digest, Vec<Digest>>,
}

impl Contents {
    /// Takes a stored record; `None` if it cannot be read. A later release may add tables.
    pub(crate) fn add(
        &mut self,
        table: &str,
        name: &str,
        value: &str,
        revision: i64,
    ) -> Option<()> {
        let name = match table {
            IMAGE_TAGS => {
                self.tags.insert(name.to_owned(), Digest::parse(value).ok()?);
                Name::Tag(name.to_owned())
            }
            IMAGE_MANIFESTS => {
                let digest = Digest::parse(name).ok()?;
                let record: ManifestRecord = serde_json::from_str(value).ok()?;
                if let Some(subject) = &record.subject {
                    self.referrers.entry(subject.clone()).or_default().push(digest.clone());
                }
                self.manifests.insert(digest.clone(), record);
                Name::Manifest(digest)
            }
            IMAGE_BLOBS => {
                let digest = Digest::parse(name).ok()?;
                self.blobs.insert(digest.clone(), value.parse().ok()?);
                Name::Blob(digest)
            }
            _ => return Some(()),
        };
        self.revisions.insert(name, revision);
        Some(())
    }

    /// The content that a record names.
    pub(crate) fn blob(&self, name: &Name) -> Option<Blob> {
        let (digest, size) = match name {
            Name::Tag(_) => return None,
            Name::Manifest(digest) => (digest, self.manifests.get(digest)?.size),
            Name::Blob(digest) => (digest, *self.blobs.get(digest)?),
        };
        Some(Blob { digest: digest.clone(), size })
    }

    /// All that the masters must have for this repository.
    pub(crate) fn content(&self) -> impl Iterator<Item = Blob> {
        self.revisions.keys().filter_map(|name| self.blob(name))
    }

    pub(crate) fn referrers(&self, subject: &Digest) -> &[Digest] {
        self.referrers.get(subject).map_or(&[], Vec::as_slice)
    }

    /// These manifests, and all that they keep alive.
    pub(crate) fn reachable(&self, mut manifests: Vec<Digest>) -> BTreeSet<Name> {
        let mut found = BTreeSet::new();
        while let Some(digest) = manifests.pop() {
            let Some(record) = self.manifests.get(&digest) else { continue };
            if found.insert(Name::Manifest(digest.clone())) {
                found.extend(record.blobs.iter().cloned().map(Name::Blob));
                manifests.extend(record.manifests.iter().chain(self.referrers(&digest)).cloned());
            }
        }
        found
    }

    /// The manifests and blobs that neither a tag nor one of the manifests `kept` keeps alive.
    pub(crate) fn unreachable(&self, mut kept: Vec<Digest>) -> Vec<Name> {
        kept.extend(self.tags.values().cloned());
        let alive = self.reachable(kept);
        let is_dead = |name: &&Name| !matches!(name, Name::Tag(_)) && !alive.contains(name);
        self.revisions.keys().filter(is_dead).cloned().collect()
    }

    /// The records that go with a tag or a manifest; `None` if there is no such one. With `cascade`
    /// that is also all that nothing else needs.
    pub(crate) fn removal(&self, version: &Version, cascade: bool) -> Option<BTreeSet<Name>> {
        let (digest, mut names) = match version {
            Version::Tag(tag) => (self.tags.get(tag)?, BTreeSet::from([Name::Tag(tag.clone())])),
            Version::Digest(digest) => {
                self.manifests.get(digest)?;
                let tags = self.tags.iter().filter(|(_, target)| *target == digest);
                let tags = tags.map(|(tag, _)| Name::Tag(tag.clone()));
                (digest, tags.chain([Name::Manifest(digest.clone())]).collect())
            }
        };
        if cascade {
            let own = self.reachable(vec![digest.clone()]);
            let stays = |name| !names.contains(&name) && !own.contains(&name);
            let tagged = self.tags.iter().filter(|(tag, _)| stays(Name::Tag((*tag).clone())));
            let others =
                self.manifests.keys().filter(|other| stays(Name::Manifest((*other).clone())));
            let needed = tagged.map(|(_, target)| target).chain(others).cloned().collect();
            names.extend(own.difference(&self.reachable(needed)).cloned());
        }
        Some(names)
    }

    /// What a user calls an image: each tag, and each manifest that is part of nothing else.
    pub(crate) fn images(&self) -> impl Iterator<Item = (Option<&str>, &Digest)> {
        let children = self.manifests.values().flat_map(|record| &record.manifests);
        let parts = BTreeSet::from_iter(self.tags.values().chain(children));
        let untagged = self
            .manifests
            .iter()
            .filter(move |(digest, record)| !parts.contains(digest) && record.subject.is_none());
        let tagged = self.tags.iter().map(|(tag, digest)| (Some(tag.as_str()), digest));
        tagged.chain(untagged.map(|(digest, _)| (None, digest)))
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::digest::of;

    /// `v1` and `stable` are the image `one`, which has a signature. `v2` is an index of `two`, and
    /// `old` has no tag. All images have the layer `base`.
    pub(crate) fn example() -> Contents {
        let mut contents = Contents::default();
        let digests = |names: &str| names.split_whitespace().map(of).collect();
        for (name, blobs, manifests, subject) in [
            ("one", "base top-1", "", None),
            ("signature", "signed", "", Some(of("one"))),
            ("index", "", "two", None),
            ("two", "base top-2", "", None),
            ("old", "base top-0", "", None),
        ] {
            let blobs = digests(blobs);
            let manifests = digests(manifests);
            let record = ManifestRecord { blobs, manifests, subject, ..ManifestRecord::default() };
            let record = serde_json::to_string(&record).unwrap();
            contents.add(IMAGE_MANIFESTS, of(name).as_str(), &record, 1).unwrap();
        }
        for blob in ["base", "top-0", "top-1", "top-2", "signed", "stray"] {
            contents.add(IMAGE_BLOBS, of(blob).as_str(), "1", 1).unwrap();
        }
        for (tag, target) in [("v1", "one"), ("stable", "one"), ("v2", "index")] {
            contents.add(IMAGE_TAGS, tag, of(target).as_str(), 1).unwrap();
        }
        contents
    }

    /// The names of [`example`] for these records, in alphabetical order.
    pub(crate) fn words(names: impl IntoIterator<Item = Name>) -> String {
        let all = "one signature index two old base top-0 top-1 top-2 signed stray";
        let word = |name: Name| {
            let text = name.parts().1;
            all.split(' ').find(|word| of(word).as_str() == text).unwrap_or(text).to_owned()
        };
        Vec::from_iter(BTreeSet::from_iter(names.into_iter().map(word))).join(" ")
    }

    #[test]
    fn tags_keep_children_layers_and_referrers() {
        assert_eq!(words(example().unreachable(Vec::new())), "old stray top-0");
        assert_eq!(words(example().unreachable(vec![of("old")])), "stray");
        let contents = example();
        let untagged = contents.images().filter(|(tag, _)| tag.is_none());
        assert_eq!(Vec::from_iter(untagged), [(None, &of("old"))]);
    }

    #[test]
    fn a_removal_spares_what_other_images_need() {
        let tag = |tag: &str| Version::Tag(tag.into());
        let digest = |name| Version::Digest(of(name));
        for (version, cascade, expected) in [
            (tag("v2"), false, "v2"),
            (tag("v2"), true, "index top-2 two v2"),
            (tag("v1"), true, "v1"),
            (digest("one"), false, "one stable v1"),
            (digest("one"), true, "one signature signed stable top-1 v1"),
        ] {
            assert_eq!(words(example().removal(&version, cascade).unwrap()), expected);
        }
        assert_eq!(example().removal(&tag("v3"), true), None);
    }
}
