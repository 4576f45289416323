//! The folder of static pod manifests, and the last valid pod of each file.
//!
//! A change of a file, or its removal, counts once two scans in a row have seen it. So neither a
//! half-written file nor an editor that saves by renaming restarts a pod.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;

use api::{Key, Object};
use node_host::listing::{Listing, list};

/// The state of the folder, or of the single file that stands in its place.
#[derive(Default)]
pub(super) struct Folder {
    path: PathBuf,
    /// The last scan; none before the first.
    seen: Option<Listing>,
    /// The files as they were last read.
    read: Listing,
    /// The last valid pod of each file.
    pods: BTreeMap<String, Arc<Object>>,
    /// Why the folder could not be listed, once that has been reported.
    failure: Option<String>,
}

/// The outcome of a scan.
#[derive(Default)]
pub(super) struct Scan {
    /// New and changed files, by name; each is to be passed to [`Folder::accept`] if it is valid.
    pub(super) changed: Vec<(String, PathBuf)>,
    /// The file of some pod has gone.
    pub(super) removed: bool,
    /// A change has been seen only once so far.
    pub(super) unsettled: bool,
}

impl Folder {
    /// A folder that is not scanned yet. `running` are the static pods of an earlier kubelet, by
    /// file: each stays while its file is there but broken.
    pub(super) fn new(path: PathBuf, running: BTreeMap<String, Arc<Object>>) -> Self {
        Self { path, pods: running, ..Self::default() }
    }

    /// Compares the folder with the last scan. A folder that cannot be listed changes nothing, and
    /// each such failure is returned once.
    pub(super) fn scan(&mut self) -> Result<Scan, String> {
        let listing = match list(&self.path) {
            Ok(listing) => listing,
            Err(error) => {
                let failure = format!("cannot read {}: {error}", self.path.display());
                let known = self.failure.replace(failure.clone()).as_ref() == Some(&failure);
                return if known { Ok(Scan::default()) } else { Err(failure) };
            }
        };
        self.failure = None;

        // The first scan needs no second one to confirm it.
        let before = self.seen.replace(listing.clone()).unwrap_or_else(|| listing.clone());
        let is_there = |name: &String| listing.contains_key(name) || before.contains_key(name);
        let count = self.pods.len();
        self.pods.retain(|name, _| is_there(name));
        self.read.retain(|name, _| is_there(name));
        let removed = self.pods.len() < count;

        let unsettled = listing != before;
        let mut changed = Vec::new();
        for (name, file) in listing {
            if before.get(&name) == Some(&file) && self.read.get(&name) != Some(&file) {
                changed.push((name.clone(), file.0.clone()));
                self.read.insert(name, file);
            }
        }
        Ok(Scan { changed, removed, unsettled })
    }

    /// Takes the pod of a file. Returns the name of another file with a pod of the same name.
    pub(super) fn accept(&mut self, file: &str, pod: Object) -> Option<&str> {
        let key = pod.key();
        // The same pod keeps the time at which it was first seen.
        if self.pods.get(file).is_none_or(|known| known.uid() != pod.uid()) {
            self.pods.insert(file.to_owned(), Arc::new(pod));
        }
        let mut others = self.pods.iter().filter(|(other, _)| *other != file);
        others.find(|(_, pod)| pod.key() == key).map(|(other, _)| other.as_str())
    }

    /// The pods to run. Of several with one name, that of the first file by name counts.
    pub(super) fn pods(&self) -> Vec<Arc<Object>> {
        let mut keys = BTreeSet::<Key>::new();
        self.pods.values().filter(|pod| keys.insert(pod.key())).cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use api::kinds::POD;

    #[test]
    fn a_change_counts_when_it_has_been_seen_twice() {
        let dir = tempfile::tempdir().expect("a directory");
        let write =
            |name: &str, text: &str| std::fs::write(dir.path().join(name), text).expect("ours");
        let scan = |folder: &mut Folder| {
            let changed = folder.scan().expect("is readable").changed;
            changed.into_iter().map(|(name, _)| name).collect::<Vec<_>>().join(",")
        };
        let pod = || Object::new(&POD, &Key::namespaced("default", "web"));
        ["a web", "copy", ".a.swp", "a~"].into_iter().for_each(|name| write(name, "1"));
        std::fs::create_dir(dir.path().join("folder")).expect("is made");
        let mut folder = Folder::new(dir.path().to_owned(), BTreeMap::new());
        assert_eq!(scan(&mut folder), "a web,copy", "the first scan does not wait");
        assert_eq!(folder.accept("a web", pod()), None);
        assert_eq!(folder.accept("copy", pod()), Some("a web"));
        assert_eq!(folder.pods().len(), 1);

        write("a web", "22");
        assert_eq!([(); 3].map(|()| scan(&mut folder)), ["", "a web", ""]);
        assert_eq!(scan(&mut Folder::new(dir.path().join("copy"), BTreeMap::new())), "copy");
        std::fs::remove_dir_all(dir.path()).expect("is removed");
        let left = [(); 2].map(|()| (scan(&mut folder), folder.pods().len()).1);
        assert_eq!(left, [1, 0]);
    }
}
