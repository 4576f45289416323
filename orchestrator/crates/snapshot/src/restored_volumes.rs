//! What becomes of the PersistentVolumes of a restored cluster.

use std::path::Path;

use api::kinds::PERSISTENT_VOLUME;
use store_client::{Range, Store};

/// Says what becomes of the PersistentVolumes.
pub(crate) async fn notes(store: &Store, dir: &Path) -> anyhow::Result<Vec<String>> {
    let all = store.range(&Range::prefix(registry::key::prefix(&PERSISTENT_VOLUME, None))).await?;
    let missing = all.entries.iter().filter_map(|entry| {
        let volume = registry::codec::decode(entry).ok()?;
        let recorded = Path::new(volume.get("/spec/local/path")?.as_str()?);
        let moved = kubelet::locate_volume(dir, &volume.key().name, recorded);
        let path = moved.as_deref().unwrap_or(recorded);
        (!path.exists()).then(|| format!("  {}", path.display()))
    });
    let missing: Vec<String> = missing.collect();
    let mut notes = vec!["Volumes are not included in a snapshot, nor are images.".to_owned()];
    if all.count > 0 {
        notes.push(format!(
            "Its PersistentVolumes ({}) keep their claims, and show whatever their disks hold now.",
            all.count
        ));
    }
    if !missing.is_empty() {
        notes.push(format!(
            "Directories of volumes are missing ({}). Before you start the cluster, copy each back \
             with `cp -a`, or make it empty with `mkdir -p -m 777`. A pod waits, with the event \
             FailedMount, only until its directory exists, not until the copy is whole:",
            missing.len()
        ));
        notes.extend(missing);
    }
    Ok(notes)
}
