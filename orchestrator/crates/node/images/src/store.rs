//! The image store: the index of names, image configurations, and the locks of images in use.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use nix::fcntl::{Flock, FlockArg};
use serde::{Deserialize, Serialize};

use linux::rootfs::follow_links;
use object_model::image_name::Reference;

use super::archive::{Files, Source};
use super::builtin;
use super::content::{FOLDERS, LAYERS, USE, hex, layer_name, read_document};
use super::error::{ImageError, at, invalid};
use super::limits::NameBudget;
use super::parents::{self, Layer};
use super::stream::digest_of;

/// Overlayfs stacks 500 directories; one may be that of `parents`, and one an empty one.
const LAYERS_MAX: usize = 498;
/// Shorter beginnings of an id name nothing.
const ID_DIGITS_MIN: usize = 3;

/// One named image, as the index records it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Image {
    /// Digest of the manifest.
    pub manifest: String,
    /// Digest of the configuration: the image's id for `crictl` and `docker`.
    pub config: String,
    /// Diff ids, lowest layer first.
    pub layers: Vec<String>,
    /// Digests of the layers as they came, in the same order.
    pub blobs: Vec<String>,
    /// Bytes of all layers as they came, and of the configuration.
    pub size: u64,
    /// Digest that the name had when it was pulled: of the manifest, or of the index that led to it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub target: Option<String>,
    /// One more layer, on top of all: see `parents`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parents: Option<String>,
    /// Fingerprints of the credentials that it was pulled with, if it takes some; without any, every
    /// pod of the node may use it.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub private: BTreeSet<String>,
    /// The disk may not have all of it yet: see `settle`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub unsettled: bool,
}

impl Image {
    /// The digest by which others get the same image from the registry.
    pub fn digest(&self) -> &str {
        self.target.as_ref().unwrap_or(&self.manifest)
    }

    /// Whether the image came from a registry, which may have a newer one, or out of a file.
    pub fn is_pulled(&self) -> bool {
        self.target.is_some()
    }

    /// Names of its layers' directories, each once and uppermost first, as overlayfs takes them.
    pub(super) fn directories(&self) -> impl Iterator<Item = String> {
        self.parents.iter().chain(distinct_layers(&self.layers)).map(|diff_id| layer_name(diff_id))
    }
}

/// The uppermost occurrence of each layer, uppermost first; `diff_ids` come lowest first.
///
/// Overlayfs refuses a directory that is named twice, and a lower occurrence changes nothing: the
/// upper one covers each of its files, and hides all that its whiteouts and opaque directories hide.
fn distinct_layers(diff_ids: &[String]) -> impl Iterator<Item = &String> {
    let mut seen = BTreeSet::new();
    diff_ids.iter().rev().filter(move |diff_id| seen.insert(*diff_id))
}

/// The image's defaults for its containers: the `config` object of the OCI image configuration.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ImageConfig {
    /// Environment, `NAME=value` each.
    pub env: Vec<String>,
    /// The program and its first arguments.
    pub entrypoint: Vec<String>,
    /// Default arguments.
    pub cmd: Vec<String>,
    /// Where it starts.
    pub working_dir: String,
    /// `user`, `uid`, `user:group` or `uid:gid`.
    pub user: String,
    /// The signal that asks it to stop: a name such as `SIGQUIT`, or a number.
    pub stop_signal: String,
    /// Paths that are volumes unless the pod mounts something there.
    pub volumes: BTreeMap<String, serde_json::Value>,
}

/// The stored parts of an image, before it gets a name.
#[derive(Debug)]
pub(super) struct Parts {
    pub(super) manifest: String,
    pub(super) config: String,
    pub(super) diff_ids: Vec<String>,
    /// Digest and size of each layer as it came.
    pub(super) layers: Vec<(String, u64)>,
    pub(super) target: Option<String>,
    /// The credential that the image was pulled with, if it is one pod's own.
    pub(super) private: Option<String>,
}

/// One imported image.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Imported {
    /// The name it can be run by.
    pub name: String,
    /// Digest of the manifest.
    pub digest: String,
    /// Number of layers.
    pub layers: usize,
}

/// All names.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Index {
    pub(super) images: BTreeMap<String, Image>,
}

/// The store in one directory. Cheap to clone; every method works beside other processes.
#[derive(Debug, Clone)]
pub struct ImageStore {
    root: PathBuf,
}

impl ImageStore {
    /// Opens the store in `root`, making its directories, and brings in the built-in images.
    pub fn open(root: impl Into<PathBuf>) -> Result<Self, ImageError> {
        let store = Self { root: root.into() };
        for folder in FOLDERS {
            let path = store.root.join(folder);
            base::file::create_dir_synced(&path, 0o777).map_err(at(&path))?;
        }
        store.recover()?;
        store.clear_staging()?;
        builtin::ensure(&store)?;
        Ok(store)
    }

    /// The store in `root` for reading alone: nothing is made, and what is not there is empty.
    pub fn existing(root: impl Into<PathBuf>) -> Self {
        Self { root: root.into() }
    }

    /// Imports an OCI layout directory, or an OCI or `docker save` archive, compressed or not.
    /// `name` overrides the name inside and is needed where the archive has none.
    pub fn import(&self, path: &Path, name: Option<&str>) -> Result<Vec<Imported>, ImageError> {
        if path.is_dir() {
            return self.import_from(name, |_| Ok(Files::layout(path)));
        }
        let origin = path.display().to_string();
        let file = File::open(path).map_err(|error| invalid(&origin, error.to_string()))?;
        self.import_stream(file, &origin, name)
    }

    /// Imports an archive as it comes; `origin` is what errors call it.
    pub fn import_stream(
        &self,
        archive: impl Read,
        origin: &str,
        name: Option<&str>,
    ) -> Result<Vec<Imported>, ImageError> {
        self.import_from(name, |scratch| {
            Files::archive(origin, archive, scratch).map_err(|error| self.failed(origin, error))
        })
    }

    fn import_from(
        &self,
        name: Option<&str>,
        files: impl FnOnce(&Path) -> Result<Files, ImageError>,
    ) -> Result<Vec<Imported>, ImageError> {
        let name = name.map(Reference::parse).transpose()?;
        let _ingest = self.ingest()?;
        let scratch = self.scratch()?;
        let mut imported = Vec::new();
        let source = Source { store: self, files: files(&scratch.0)? };
        for found in source.read(name.as_ref())? {
            let image = self.name_image(&found.name, found.parts)?;
            imported.push(Imported {
                name: found.name.to_string(),
                digest: image.manifest,
                layers: image.layers.len(),
            });
        }
        Ok(imported)
    }

    /// Every named image, by name.
    pub fn list(&self) -> Result<BTreeMap<String, Image>, ImageError> {
        Ok(self.index()?.images)
    }

    /// Forgets a name, and removes what no other name needs. Refused while a container runs it.
    pub fn remove(&self, name: &str) -> Result<(), ImageError> {
        let reference = Reference::parse(name)?;
        if builtin::holds(&reference) {
            return Err(ImageError::BuiltIn(reference.to_string()));
        }
        // Where there is no store, there is nothing to lock either.
        self.find(&reference)?.ok_or_else(|| ImageError::NotFound(reference.to_string()))?;
        let _lock = self.flock("lock", FlockArg::LockExclusive)?;
        let mut index = self.index()?;
        let (key, image) = lookup(&index, &reference)
            .map(|(key, image)| (key.clone(), image.clone()))
            .ok_or_else(|| ImageError::NotFound(reference.to_string()))?;
        let shared = index.images.iter().any(|(n, i)| *n != key && i.config == image.config);
        // Held until the layers are gone: no container may start on half of them.
        let reserved = if shared { None } else { self.reserve(&image)? };
        if !shared && reserved.is_none() {
            return Err(ImageError::InUse(reference.to_string()));
        }
        index.images.remove(&key);
        self.save(&index)?;
        self.sweep()
    }

    /// The same by the beginning of an id, as `image ls` shows it: every name of the image goes.
    pub fn remove_by_id(&self, id: &str) -> Result<(), ImageError> {
        let digits = id.trim_start_matches("sha256:");
        let missing = || ImageError::NotFound(id.to_owned());
        if digits.len() < ID_DIGITS_MIN {
            return Err(missing());
        }
        let mut images = self.list()?;
        images.retain(|_, image| hex(&image.config).starts_with(digits));
        let ids: BTreeSet<&String> = images.values().map(|image| &image.config).collect();
        match ids.len() {
            0 => Err(missing()),
            1 => images.keys().try_for_each(|name| self.remove(name)),
            _ => Err(invalid(id, "is the beginning of several images' ids")),
        }
    }

    /// The image of that name, if it is here.
    pub fn find(&self, reference: &Reference) -> Result<Option<Image>, ImageError> {
        Ok(lookup(&self.index()?, reference).map(|(_, image)| image.clone()))
    }

    /// The image's defaults for its containers.
    pub fn config(&self, image: &Image) -> Result<ImageConfig, ImageError> {
        #[derive(Deserialize)]
        struct Document {
            #[serde(default)]
            config: Option<ImageConfig>,
        }
        let wrong = |error: serde_json::Error| invalid(&image.config, error.to_string());
        // Docker writes null for empty lists; a container treats both the same.
        let mut value: serde_json::Value =
            serde_json::from_slice(&self.document(&image.config)?).map_err(wrong)?;
        if let Some(config) = value.get_mut("config").and_then(|config| config.as_object_mut()) {
            config.retain(|_, field| !field.is_null());
        }
        let document: Document = serde_json::from_value(value).map_err(wrong)?;
        Ok(document.config.unwrap_or_default())
    }

    /// The directory that holds every layer directory; layer names are relative to it.
    pub fn layers_dir(&self) -> PathBuf {
        self.root.join(LAYERS)
    }

    /// Names of the image's layer directories, each once and uppermost first, as overlayfs takes them.
    pub fn layer_names(&self, image: &Image) -> Vec<String> {
        image.directories().collect()
    }

    /// The file whose shared lock keeps the image from being removed.
    pub fn use_file(&self, image: &Image) -> PathBuf {
        self.root.join(USE).join(hex(&image.config))
    }

    /// A small file of the image, such as `etc/passwd`, as its containers see it.
    pub fn read_file(&self, image: &Image, path: &str) -> Option<String> {
        let layers = image.directories().map(|layer| self.layers_dir().join(layer));
        let layers: Vec<PathBuf> = layers.collect();
        let link = |at: &Path| std::fs::read_link(parents::uppermost(&layers, at)?).ok();
        let found = parents::uppermost(&layers, &follow_links(Path::new(path), link).ok()?)?;
        if !std::fs::symlink_metadata(&found).is_ok_and(|metadata| metadata.is_file()) {
            return None;
        }
        let text = read_document(File::open(&found).ok()?, path).ok()?;
        Some(String::from_utf8_lossy(&text).into_owned())
    }

    pub(super) fn root(&self) -> &Path {
        &self.root
    }

    /// The path of a marker file.
    pub(super) fn mark(&self, name: &str) -> PathBuf {
        self.root.join(name)
    }

    /// Points `reference` at an image whose parts are all stored. The caller holds an
    /// `IngestGuard`.
    pub(super) fn name_image(
        &self,
        reference: &Reference,
        parts: Parts,
    ) -> Result<Image, ImageError> {
        check_layers(reference, parts.layers.len(), &parts.diff_ids)?;
        let config = self.blob(&parts.config);
        let config_size = std::fs::metadata(&config).map_err(at(&config))?.len();
        let image = Image {
            parents: self.add_parents(&parts.diff_ids)?,
            size: parts.layers.iter().map(|(_, size)| size).sum::<u64>() + config_size,
            manifest: parts.manifest,
            config: parts.config,
            layers: parts.diff_ids,
            blobs: parts.layers.into_iter().map(|(digest, _)| digest).collect(),
            target: parts.target,
            private: parts.private.into_iter().collect(),
            unsettled: true,
        };
        let use_file = self.use_file(&image);
        File::create(&use_file).map_err(at(&use_file))?;
        let _lock = self.flock("lock", FlockArg::LockExclusive)?;
        let mut index = self.index()?;
        let before = index.images.insert(reference.to_string(), image.clone());
        if let Some(before) = before {
            self.retire(&mut index, reference, before)?;
        }
        self.save(&index)?;
        Ok(image)
    }

    /// Handles the image that a name pointed at before: it is swept after this pull or import.
    /// While a container uses it, it stays under its digest: the container's files are in its
    /// layers.
    fn retire(
        &self,
        index: &mut Index,
        reference: &Reference,
        image: Image,
    ) -> Result<(), ImageError> {
        if index.images.values().any(|other| other.config == image.config) {
            return Ok(());
        }
        if self.is_unused(&image)? {
            return self.sweep_later();
        }
        let name = format!("{}@{}", reference.name(), image.digest());
        index.images.insert(name, image);
        Ok(())
    }

    /// Grants use of an image after a successful check at the registry: to the pods with the
    /// credential of that fingerprint, or to all.
    pub(super) fn admit(
        &self,
        reference: &Reference,
        private: Option<String>,
    ) -> Result<(), ImageError> {
        let admitted = |image: &Image| match &private {
            Some(fingerprint) => image.private.is_empty() || image.private.contains(fingerprint),
            None => image.private.is_empty(),
        };
        if self.find(reference)?.is_none_or(|image| admitted(&image)) {
            return Ok(());
        }
        let _lock = self.flock("lock", FlockArg::LockExclusive)?;
        let mut index = self.index()?;
        let key = lookup(&index, reference).map(|(key, _)| key.clone());
        if let Some(image) = key.and_then(|key| index.images.get_mut(&key)) {
            match private {
                Some(fingerprint) => drop(image.private.insert(fingerprint)),
                None => image.private.clear(),
            }
        }
        self.save(&index)
    }

    /// Makes the layer of directories that the image's own layers do not describe, if one is needed.
    fn add_parents(&self, diff_ids: &[String]) -> Result<Option<String>, ImageError> {
        let failed = |error| self.failed("image", error);
        let mut names = NameBudget::default();
        let mut layers = Vec::new();
        for id in distinct_layers(diff_ids) {
            let implied = self.implied(id)?;
            implied.iter().try_for_each(|name| names.spend(name)).map_err(failed)?;
            layers.push(Layer { root: self.layer(id), implied });
        }
        let missing = parents::missing(&layers, &mut names).map_err(failed)?;
        if missing.is_empty() {
            return Ok(None);
        }
        let id = parents_id(diff_ids);
        self.place_layer(&id, |root| parents::make(root, &missing))?;
        Ok(Some(id))
    }

    /// Takes one of the store's locks; `None` if it is held and `how` is non-blocking.
    pub(super) fn flock(
        &self,
        name: &str,
        how: FlockArg,
    ) -> Result<Option<Flock<File>>, ImageError> {
        let path = self.root.join(name);
        let file = File::create(&path).map_err(at(&path))?;
        match Flock::lock(file, how) {
            Ok(lock) => Ok(Some(lock)),
            Err((_, nix::Error::EWOULDBLOCK)) => Ok(None),
            Err((_, errno)) => Err(at(&path)(errno.into())),
        }
    }

    /// Marks the image as recently used, for garbage collection.
    pub fn touch(&self, image: &Image) {
        let file = File::options().write(true).open(self.use_file(image));
        // It only decides what goes first when the disk is full.
        let _ = file.and_then(|file| file.set_modified(std::time::SystemTime::now()));
    }

    /// Whether no container runs it.
    pub(super) fn is_unused(&self, image: &Image) -> Result<bool, ImageError> {
        Ok(self.reserve(image)?.is_some())
    }

    /// Keeps containers from starting with the image; `None` if one runs it.
    fn reserve(&self, image: &Image) -> Result<Option<Flock<File>>, ImageError> {
        let path = self.use_file(image);
        let file = File::options().create(true).append(true).open(&path).map_err(at(&path))?;
        match Flock::lock(file, FlockArg::LockExclusiveNonblock) {
            Ok(lock) => Ok(Some(lock)),
            Err((_, nix::Error::EWOULDBLOCK)) => Ok(None),
            Err((_, errno)) => Err(at(&path)(errno.into())),
        }
    }

    pub(super) fn index(&self) -> Result<Index, ImageError> {
        let path = self.root.join("index.json");
        match std::fs::read(&path) {
            Ok(text) => serde_json::from_slice(&text).map_err(|error| {
                let remedy = "remove it, and import again the images that cannot be pulled";
                invalid(path.display(), format!("is damaged ({error}); {remedy}"))
            }),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Index::default()),
            Err(error) => Err(at(&path)(error)),
        }
    }

    pub(super) fn save(&self, index: &Index) -> Result<(), ImageError> {
        let path = self.root.join("index.json");
        let text = serde_json::to_vec_pretty(index).expect("strings and numbers serialise");
        base::file::write_atomic(&path, &text, 0o644)
            .map_err(|error| self.failed(&path.display().to_string(), error))
    }
}

/// Names the layer of directories that the layers `diff_ids` need on top.
pub(super) fn parents_id(diff_ids: &[String]) -> String {
    digest_of(diff_ids.join(" ").as_bytes())
}

/// Refuses an image that no container could mount; `layers` is their number in the manifest.
pub(super) fn check_layers(
    reference: &Reference,
    layers: usize,
    diff_ids: &[String],
) -> Result<(), ImageError> {
    if layers != diff_ids.len() {
        return Err(invalid(reference, format!("{layers} layers and {} diff ids", diff_ids.len())));
    }
    let distinct = distinct_layers(diff_ids).count();
    if distinct > LAYERS_MAX {
        let reason =
            format!("{distinct} different layers, and at most {LAYERS_MAX} can be mounted");
        return Err(invalid(reference, reason));
    }
    Ok(())
}

/// A name with a digest means that very content, whatever tag it came by.
fn lookup<'index>(
    index: &'index Index,
    wanted: &Reference,
) -> Option<(&'index String, &'index Image)> {
    let named = index.images.get_key_value(&wanted.to_string());
    let (None, Some(digest)) = (named, wanted.digest()) else { return named };
    index.images.iter().find(|(name, image)| {
        (image.manifest == digest || image.digest() == digest)
            && Reference::parse(name).is_ok_and(|known| known.name() == wanted.name())
    })
}

#[cfg(test)]
mod tests;
