//! Reading images from files: OCI layouts, OCI archives, and `docker save` archives.
//!
//! An archive is first extracted into a scratch directory and then read like a layout, because its
//! manifests may come after the files that they describe. Links, by which older Dockers say that a
//! layer repeats, are remembered and never made, so no name leads out of the archive.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use serde::Deserialize;

use object_model::image_name::Reference;

use super::content::{hex, read_document};
use super::error::{ImageError, invalid};
use super::limits::NameBudget;
use super::manifest::{
    Descriptor, Document, Manifest, architecture, choose, diff_ids, oci_manifest, rank,
};
use super::store::{ImageStore, Parts};
use super::stream::{decompressed, digest_of};
use super::tar::{Archive, Kind};
use super::unpack::clean;

/// An image found in a file; all its parts are in the store now.
pub(super) struct ArchiveImage {
    pub(super) name: Reference,
    pub(super) parts: Parts,
}

/// Members of an archive beyond this many are refused.
const MEMBERS_MAX: usize = 10_000;
/// Indexes inside indexes deeper than this are refused, and links that follow each other.
pub(super) const DEPTH_MAX: usize = 4;

/// A directory with images in it.
pub(super) struct Files {
    /// The user's name for it, for error messages.
    origin: String,
    directory: PathBuf,
    /// Members that are another name for another one.
    links: BTreeMap<PathBuf, PathBuf>,
}

impl Files {
    /// A layout directory as it is.
    pub(super) fn layout(path: &Path) -> Self {
        let directory = path.to_owned();
        Self { origin: path.display().to_string(), directory, links: BTreeMap::new() }
    }

    /// An archive, compressed or not, extracted into the empty `directory`.
    pub(super) fn archive(origin: &str, archive: impl Read, directory: &Path) -> io::Result<Self> {
        let links = extract(archive, directory)?;
        Ok(Self { origin: origin.to_owned(), directory: directory.to_owned(), links })
    }

    /// Whether it has an OCI layout, rather than only the files of `docker save`. That writes both
    /// forms now, and the OCI one carries the digests.
    pub(super) fn is_layout(&self) -> Result<bool, ImageError> {
        if self.has("index.json") || self.has("manifest.json") {
            return Ok(self.has("index.json"));
        }
        Err(self.invalid_archive("holds neither index.json (OCI) nor manifest.json (docker save)"))
    }

    pub(super) fn invalid_archive(&self, reason: impl Into<String>) -> ImageError {
        invalid(&self.origin, reason)
    }

    fn has(&self, name: &str) -> bool {
        self.directory.join(name).is_file()
    }

    /// Where a file of the archive is, by any of its names.
    pub(super) fn path(&self, name: &Path) -> PathBuf {
        let mut path = clean(name);
        for _ in 0..DEPTH_MAX {
            let Some(target) = self.links.get(&path) else { break };
            path = target.clone();
        }
        self.directory.join(path)
    }

    pub(super) fn open(&self, name: &Path) -> Result<File, ImageError> {
        File::open(self.path(name)).map_err(|error| {
            self.invalid_archive(format!("{} is missing: {error}", name.display()))
        })
    }

    pub(super) fn document(&self, name: &Path) -> Result<Vec<u8>, ImageError> {
        read_document(self.open(name)?, &format!("{}: {}", self.origin, name.display()))
    }

    /// The document with this digest.
    pub(super) fn verified_document(&self, digest: &str) -> Result<Vec<u8>, ImageError> {
        let text = self.document(&blob(digest))?;
        let found = digest_of(&text);
        if found != digest {
            return Err(self.invalid_archive(format!("the content of {digest} has digest {found}")));
        }
        Ok(text)
    }

    pub(super) fn parse(&self, name: &str, text: &[u8]) -> Result<Document, ImageError> {
        Document::parse(text).map_err(|error| self.invalid_archive(format!("{name}: {error}")))
    }

    pub(super) fn docker_entries(&self) -> Result<Vec<DockerEntry>, ImageError> {
        serde_json::from_slice(&self.document(Path::new("manifest.json"))?)
            .map_err(|error| self.invalid_archive(format!("manifest.json: {error}")))
    }
}

/// Files that are imported into a store.
pub(super) struct Source<'a> {
    pub(super) store: &'a ImageStore,
    pub(super) files: Files,
}

impl Source<'_> {
    /// Imports every image into the store. `name` overrides the name, and requires a single image.
    pub(super) fn read(&self, name: Option<&Reference>) -> Result<Vec<ArchiveImage>, ImageError> {
        let found =
            if self.files.is_layout()? { self.read_layout(name)? } else { self.read_docker(name)? };
        if found.is_empty() {
            return Err(self
                .files
                .invalid_archive("holds no image for this machine's architecture"));
        }
        Ok(found)
    }

    /// Verifies and stores the document with this digest.
    fn named_document(&self, digest: &str) -> Result<Vec<u8>, ImageError> {
        let text = self.files.verified_document(digest)?;
        self.store.add_document(&text)?;
        Ok(text)
    }

    fn read_layout(&self, name: Option<&Reference>) -> Result<Vec<ArchiveImage>, ImageError> {
        let index = self.files.document(Path::new("index.json"))?;
        let Document::Index(entries) = self.files.parse("index.json", &index)? else {
            return Err(self.files.invalid_archive("index.json lists no images"));
        };
        let runs = |entry: &Descriptor| {
            entry.platform.as_ref().is_none_or(|platform| rank(platform, architecture()).is_some())
        };
        let entries: Vec<&Descriptor> = entries.iter().filter(|entry| runs(entry)).collect();
        if entries.len() > 1 && name.is_some() {
            return Err(self
                .files
                .invalid_archive("holds several images; one name cannot be given to all"));
        }
        let mut found = Vec::new();
        for entry in entries {
            let name = name.cloned().map_or_else(|| self.annotated_name(entry), Ok)?;
            if let Some((manifest, digest)) = self.resolve(&entry.digest)? {
                found.push(ArchiveImage { name, parts: self.take(&manifest, digest)? });
            }
        }
        Ok(found)
    }

    fn annotated_name(&self, entry: &Descriptor) -> Result<Reference, ImageError> {
        match entry.name() {
            // Many tools write only the tag there ("latest"), which names no image.
            Some(name) if name.contains([':', '/']) => Ok(Reference::parse(name)?),
            _ => Err(self.nameless()),
        }
    }

    fn nameless(&self) -> ImageError {
        self.files.invalid_archive("does not say the image's name; give one with --name NAME:TAG")
    }

    /// Follows indexes down to the manifest for this machine.
    fn resolve(&self, digest: &str) -> Result<Option<(Manifest, String)>, ImageError> {
        let mut digest = digest.to_owned();
        for _ in 0..DEPTH_MAX {
            match self.files.parse(&digest, &self.named_document(&digest)?)? {
                Document::Manifest(manifest) => return Ok(Some((manifest, digest))),
                Document::Index(entries) => match choose(&entries, architecture()) {
                    Some(entry) => digest.clone_from(&entry.digest),
                    None => return Ok(None),
                },
            }
        }
        Err(self.files.invalid_archive("indexes inside indexes go too deep"))
    }

    /// Stores the configuration and the layers of a manifest.
    fn take(&self, manifest: &Manifest, digest: String) -> Result<Parts, ImageError> {
        let config = self.named_document(&manifest.config.digest)?;
        let diff_ids = diff_ids(&config).map_err(|error| self.files.invalid_archive(error))?;
        for (layer, diff_id) in manifest.layers.iter().zip(&diff_ids) {
            if !self.store.has_layer(diff_id) {
                let file = self.files.open(&blob(&layer.digest))?;
                self.store.add_layer(file, Some(&layer.digest), diff_id)?;
            }
        }
        let layers =
            manifest.layers.iter().map(|layer| (layer.digest.clone(), layer.size)).collect();
        let config = manifest.config.digest.clone();
        Ok(Parts { manifest: digest, config, diff_ids, layers, target: None, private: None })
    }

    /// `docker save` names files instead of digests; this writes the manifest such an image never had.
    fn read_docker(&self, name: Option<&Reference>) -> Result<Vec<ArchiveImage>, ImageError> {
        let entries = self.files.docker_entries()?;
        if entries.len() > 1 && name.is_some() {
            return Err(self
                .files
                .invalid_archive("holds several images; one name cannot be given to all"));
        }
        let mut found = Vec::new();
        for entry in entries {
            let tags = entry.repo_tags.clone().unwrap_or_default();
            let names = match name {
                Some(name) => vec![name.clone()],
                None => tags.iter().map(|tag| Reference::parse(tag)).collect::<Result<_, _>>()?,
            };
            if names.is_empty() {
                return Err(self.nameless());
            }
            for name in names {
                found.push(ArchiveImage { name, parts: self.take_docker(&entry)? });
            }
        }
        Ok(found)
    }

    fn take_docker(&self, entry: &DockerEntry) -> Result<Parts, ImageError> {
        let text = self.files.document(&entry.config)?;
        let diff_ids = diff_ids(&text).map_err(|error| self.files.invalid_archive(error))?;
        let mut layers = Vec::new();
        for (path, diff_id) in entry.layers.iter().zip(&diff_ids) {
            let file = self.files.open(path)?;
            let size = file
                .metadata()
                .map_err(|error| self.store.failed(&self.files.origin, error))?
                .len();
            self.store.add_layer(file, None, diff_id)?;
            layers.push((diff_id.clone(), size));
        }
        let config = self.store.add_document(&text)?;
        let manifest = oci_manifest((&config, text.len() as u64), &layers).to_string();
        let manifest = self.store.add_document(manifest.as_bytes())?;
        Ok(Parts { manifest, config, diff_ids, layers, target: None, private: None })
    }
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct DockerEntry {
    pub(super) config: PathBuf,
    #[serde(default)]
    pub(super) repo_tags: Option<Vec<String>>,
    #[serde(default)]
    pub(super) layers: Vec<PathBuf>,
}

pub(super) fn blob(digest: &str) -> PathBuf {
    Path::new("blobs/sha256").join(hex(digest))
}

/// Writes an archive's files into `target`; returns its links.
fn extract(archive: impl Read, target: &Path) -> io::Result<BTreeMap<PathBuf, PathBuf>> {
    let mut archive = Archive::new(decompressed(archive)?);
    let mut links = BTreeMap::new();
    let mut count = 0;
    let mut names = NameBudget::default();
    while let Some(member) = archive.next()? {
        count += 1;
        if count > MEMBERS_MAX {
            return Err(io::Error::other(format!("has more than {MEMBERS_MAX} files")));
        }
        let path = clean(&member.path);
        if let Kind::Link(to) | Kind::Symlink(to) = &member.kind {
            names.spend(&path)?;
            names.spend(to)?;
        }
        match member.kind {
            Kind::File(_) => {
                let file = target.join(&path);
                std::fs::create_dir_all(file.parent().unwrap_or(target))?;
                io::copy(&mut archive, &mut File::create(file)?)?;
            }
            Kind::Link(to) => drop(links.insert(path, clean(&to))),
            Kind::Symlink(to) => {
                let from = path.parent().unwrap_or_else(|| Path::new("")).join(to);
                links.insert(path, clean(&from));
            }
            _ => {}
        }
    }
    Ok(links)
}
