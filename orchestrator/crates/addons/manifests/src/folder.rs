//! Lists and reads the files of the folder.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::parse::{self, Document};
use object_files::{is_jsonnet, is_manifest};

/// As in k3s, `app.yaml.skip` has `app.yaml` ignored.
const SKIP_SUFFIX: &str = ".skip";
/// Of files and folders together. Also ends a loop of symbolic links.
const ENTRIES_MAX: usize = 10_000;
pub(crate) const FILE_BYTES_MAX: u64 = 32 << 20;

/// What the folder holds, by paths relative to it. Equal listings mean equal contents.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Listing {
    pub(crate) exists: bool,
    files: BTreeMap<String, Stamp>,
    folders: Inodes,
    skipped: Vec<String>,
    errors: Vec<String>,
}

/// The inode of each folder, by the prefix of its files: `""`, `"apps/"`.
pub(crate) type Inodes = BTreeMap<String, u64>;

impl Listing {
    /// The folders that had manifests under another inode, and have none now. Such a folder was not
    /// emptied: it is most likely the mount point of a disk that is missing.
    pub(crate) fn unmounted<'a>(&'a self, known: &'a Inodes) -> impl Iterator<Item = &'a str> {
        let replaced = self.folders.iter().filter(|(prefix, inode)| {
            known.get(*prefix).is_some_and(|known| known != *inode) && !self.has_files_in(prefix)
        });
        replaced.map(|(prefix, _)| prefix.as_str())
    }

    /// Notes the inodes of the folders that have manifests.
    pub(crate) fn note_inodes(&self, known: &mut Inodes) {
        let filled = self.folders.iter().filter(|(prefix, _)| self.has_files_in(prefix));
        known.extend(filled.map(|(prefix, inode)| (prefix.clone(), *inode)));
    }

    /// The Jsonnet files that are not empty.
    pub(crate) fn programs(&self) -> impl Iterator<Item = &String> {
        let programs =
            self.files.iter().filter(|(file, stamp)| is_jsonnet(file) && stamp.bytes > 0);
        programs.map(|(file, _)| file)
    }

    fn has_files_in(&self, prefix: &str) -> bool {
        let next = self.files.range(prefix.to_owned()..).next();
        next.is_some_and(|(file, _)| file.starts_with(prefix))
    }
}

/// Changes when a file is written or replaced. No program can set the time of the last change back.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Stamp {
    inode: u64,
    bytes: u64,
    changed: (i64, i64),
}

impl Stamp {
    pub(crate) fn of(file: &fs::Metadata) -> Self {
        Self { inode: file.ino(), bytes: file.len(), changed: (file.ctime(), file.ctime_nsec()) }
    }
}

/// What the files of a [`Listing`] declare.
#[derive(Debug, Default)]
pub(crate) struct Contents {
    pub(crate) documents: Vec<Document>,
    /// Files that are skipped or empty. `helm template > app.yaml` leaves one when it fails.
    pub(crate) suspended: Vec<String>,
    /// Files and folders that cannot be read or parsed.
    pub(crate) errors: Vec<String>,
}

/// Lists the folder and its subfolders, without opening a file.
pub(crate) fn list(folder: &Path) -> Listing {
    let mut listing = Listing { exists: true, ..Listing::default() };
    let mut pending = vec![String::new()];
    let mut entries = 0;
    while let Some(prefix) = pending.pop() {
        let path = folder.join(&prefix);
        let (inode, names) =
            match fs::metadata(&path).and_then(|folder| Ok((folder.ino(), names_in(&path)?))) {
                Ok(found) => found,
                Err(error) if prefix.is_empty() && error.kind() == ErrorKind::NotFound => {
                    return Listing::default();
                }
                Err(error) => {
                    listing.errors.push(format!("{}: {error}", path.display()));
                    continue;
                }
            };
        entries += names.len();
        if entries > ENTRIES_MAX {
            let error = format!("{}: more than {ENTRIES_MAX} files", folder.display());
            return Listing { exists: true, errors: vec![error], ..Listing::default() };
        }
        listing.folders.insert(prefix.clone(), inode);
        for name in &names {
            let file = format!("{prefix}{name}");
            match fs::metadata(folder.join(&file)) {
                Ok(found) if found.is_dir() => pending.push(file + "/"),
                _ if names.binary_search(&format!("{name}{SKIP_SUFFIX}")).is_ok() => {
                    listing.skipped.push(file);
                }
                Ok(found) if found.is_file() && is_manifest(name) => {
                    listing.files.insert(file, Stamp::of(&found));
                }
                Ok(_) => {}
                // A dangling link may stand for a folder on a disk that is not mounted.
                Err(error) => listing.errors.push(format!("{file}: {error}")),
            }
        }
    }
    listing
}

/// Sorted, and without hidden names: `.git`, the lock files of editors.
fn names_in(folder: &Path) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in fs::read_dir(folder)?.take(ENTRIES_MAX + 1) {
        names.push(entry?.file_name().to_string_lossy().into_owned());
    }
    names.retain(|name| !name.starts_with('.'));
    names.sort();
    Ok(names)
}

/// Reads and parses the listed files, except the [`Listing::programs`]. Blocks.
pub(crate) fn read(folder: &Path, listing: &Listing) -> io::Result<Contents> {
    object_files::on_a_large_stack(|| {
        let suspended = listing.skipped.clone();
        let errors = listing.errors.clone();
        let mut contents = Contents { documents: Vec::new(), suspended, errors };
        let files = listing.files.iter();
        for (file, stamp) in files.filter(|(file, stamp)| !is_jsonnet(file) || stamp.bytes == 0) {
            match read_file(folder, file, *stamp) {
                Ok(None) => contents.suspended.push(file.clone()),
                Ok(Some(documents)) => contents.documents.extend(documents),
                Err(error) => contents.errors.push(error),
            }
        }
        contents
    })
}

/// `None` for an empty file.
fn read_file(folder: &Path, file: &str, stamp: Stamp) -> Result<Option<Vec<Document>>, String> {
    if stamp.bytes > FILE_BYTES_MAX {
        return Err(format!("{file}: larger than {} MiB; split it", FILE_BYTES_MAX >> 20));
    }
    let bytes = fs::read(folder.join(file)).map_err(|error| format!("{file}: {error}"))?;
    let text = object_files::text::decode(&bytes).map_err(|error| error.in_file(file))?;
    if text.trim().is_empty() {
        return Ok(None);
    }
    let declared =
        object_files::parse::objects(file, &text).map_err(|error| error.in_file(file))?;
    parse::documents(file, declared).map(Some)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn only_manifests_are_read() {
        let dir = tempfile::tempdir().expect("a directory");
        let object = r#"{"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "a"}}"#;
        let files = "a.yaml,B.YML,my apps/c.json,.git/d.yaml,a.yaml~,README.md,e.yaml,e.yaml.skip";
        for file in files.split(',').map(|file| dir.path().join(file)) {
            fs::create_dir_all(file.parent().expect("a folder")).expect("made");
            fs::write(file, object).expect("written");
        }
        fs::write(dir.path().join("empty.yaml"), "").expect("written");
        let listing = list(dir.path());
        let contents = read(dir.path(), &listing).expect("read");
        let files =
            Vec::from_iter(contents.documents.iter().map(|document| document.file.as_str()));
        assert_eq!(files, ["B.YML", "a.yaml", "my apps/c.json"]);
        assert_eq!(contents.suspended, ["e.yaml", "empty.yaml"]);
        assert_eq!(contents.errors, [""; 0]);
        assert_eq!(list(dir.path()), listing);
        assert!(!list(&dir.path().join("absent")).exists);
    }

    #[test]
    fn an_emptied_folder_is_told_from_an_empty_one_in_its_place() {
        let dir = tempfile::tempdir().expect("a directory");
        let folder = dir.path().join("manifests");
        for name in ["emptied", "mounted"] {
            fs::create_dir_all(folder.join(name)).expect("made");
            fs::write(folder.join(name).join("a.yaml"), "").expect("written");
        }
        let mut known = Inodes::new();
        list(&folder).note_inodes(&mut known);
        let unmounted = || Vec::from_iter(list(&folder).unmounted(&known).map(str::to_owned));

        fs::remove_file(folder.join("emptied/a.yaml")).expect("removed");
        fs::rename(folder.join("mounted"), dir.path().join("disk")).expect("moved");
        fs::create_dir(folder.join("mounted")).expect("made");
        fs::write(folder.join("mounted/NOT-MOUNTED"), "").expect("written");
        assert_eq!(unmounted(), ["mounted/"]);
        fs::write(folder.join("mounted/empty.yaml"), "").expect("written");
        assert_eq!(unmounted(), [""; 0]);
    }

    #[test]
    fn dangling_links_and_loops_are_errors() {
        let dir = tempfile::tempdir().expect("a directory");
        symlink("absent", dir.path().join("apps")).expect("linked");
        assert!(list(dir.path()).errors[0].starts_with("apps: No such file"));
        for name in ["a", "b"] {
            symlink(".", dir.path().join(name)).expect("linked");
        }
        assert!(list(dir.path()).errors[0].ends_with("more than 10000 files"));
    }
}
