//! The node's folders of CDI files, which are read again when a file changes.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use crate::cdi::Catalog;
use crate::edits::Edits;
use crate::inventory::{Device, DeviceList};
use crate::nodes::locate;
use node_host::listing::{self, Listing};

const USUAL_FOLDERS: [&str; 2] = ["/etc/cdi", "/var/run/cdi"];
/// The most bytes of all CDI files together.
const BYTES_MAX: usize = 32 << 20;

#[derive(Default)]
pub(crate) struct CdiFiles {
    /// The folders to read. A later folder overrides the devices of an earlier one.
    folders: Vec<PathBuf>,
    /// The files of each folder when `catalog` was built.
    listings: Vec<Result<Listing, String>>,
    catalog: Catalog,
    /// Why files are left out.
    pub(crate) problems: BTreeSet<String>,
}

impl CdiFiles {
    /// An empty catalog for `folders`, or for the usual folders if none is given.
    pub(crate) fn new(folders: &[PathBuf]) -> Self {
        let usual = USUAL_FOLDERS.map(PathBuf::from);
        let folders = if folders.is_empty() { usual.to_vec() } else { folders.to_vec() };
        Self { folders, ..Self::default() }
    }

    /// Reads all files again if any has changed.
    pub(crate) fn refresh(&mut self) {
        let listings = Vec::from_iter(self.folders.iter().map(PathBuf::as_path).map(list));
        if listings == self.listings {
            return;
        }

        self.catalog = Catalog::default();
        self.problems.clear();
        let mut room = BYTES_MAX;
        for (priority, listing) in listings.iter().enumerate() {
            self.problems.extend(listing.as_ref().err().cloned());
            for (path, _) in listing.iter().flat_map(BTreeMap::values) {
                if let Err(why) = self.add(path, priority, &mut room) {
                    self.problems.insert(format!("{}: {why}", path.display()));
                }
            }
        }
        self.listings = listings;
    }

    fn add(&mut self, path: &Path, priority: usize, room: &mut usize) -> Result<(), String> {
        let text = listing::read(path).map_err(|error| error.to_string())?;
        *room = room.checked_sub(text.len()).ok_or("the CDI files together exceed 32 MiB")?;
        self.catalog.add(&text, priority)
    }

    /// The edits for these CDI names. Refreshes first: a plugin may write its file while it
    /// allocates.
    pub(crate) fn resolve(&mut self, names: &[String]) -> Result<Edits, String> {
        self.refresh();
        self.catalog.resolve(names).map_err(|why| {
            let problem = self.problems.first().map(|problem| format!("; {problem}"));
            format!(
                "{why}: no valid file in {:?} has them{}",
                self.folders,
                problem.unwrap_or_default()
            )
        })
    }

    /// The devices to offer, by kind. A device is healthy while its device nodes can be made.
    pub(crate) fn offers(&self) -> BTreeMap<String, DeviceList> {
        let mut offers = BTreeMap::<String, DeviceList>::new();
        for kind in self.catalog.public_kinds() {
            for (name, edits) in self.catalog.distinct(kind) {
                let device = Device {
                    is_healthy: locate(&edits.device_nodes).is_ok(),
                    numa_nodes: Vec::new(),
                };
                offers.entry(kind.clone()).or_default().insert(name.clone(), device);
            }
        }
        offers
    }
}

fn list(path: &Path) -> Result<Listing, String> {
    let mut files = listing::list(path).map_err(|error| format!("{}: {error}", path.display()))?;
    files.retain(|name, _| name.ends_with(".json") || name.ends_with(".yaml"));
    Ok(files)
}
