//! A container's own `/dev`, which has the node's devices if the container is privileged.

use std::fs::FileType;
use std::io;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::Path;

use nix::sys::stat::{major, minor};
use serde_json::{Value, json};

/// Mounted or made in every container anyway.
const IN_EVERY_CONTAINER: [&str; 12] = [
    "console", "fd", "full", "mqueue", "null", "ptmx", "pts", "random", "shm", "tty", "urandom",
    "zero",
];

/// Removes a link or file that the image at `root` has in place of `/dev`. libcontainer would
/// follow a link out of the root, and make and delete files of the node.
pub(super) fn clear_mount_point(root: &Path) -> io::Result<()> {
    let dev = root.join("dev");
    match dev.symlink_metadata() {
        Ok(found) if !found.is_dir() => std::fs::remove_file(dev),
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Adds the node's devices to `spec`. A device that it has at the same path stays.
pub(super) fn add_of_node(spec: &mut Value) {
    let listed = &mut spec["linux"]["devices"];
    let own = listed.as_array_mut().map(std::mem::take).unwrap_or_default();
    let mut all = of(Path::new("/dev"));
    all.retain(|device| own.iter().all(|known| known["path"] != device["path"]));
    all.extend(own);
    *listed = all.into();
}

/// Every device below `directory`, in the format of the OCI runtime spec.
fn of(directory: &Path) -> Vec<Value> {
    let mut found = Vec::new();
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    for entry in entries.filter(|entry| !excluded(&entry.file_name().to_string_lossy())) {
        // Skip entries that vanished meanwhile.
        let (Ok(kind), Ok(metadata)) = (entry.file_type(), entry.metadata()) else { continue };
        if kind.is_dir() {
            found.extend(of(&entry.path()));
        } else if let Some(letter) = letter(kind) {
            found.push(json!({
                "path": entry.path(), "type": letter,
                "major": major(metadata.rdev()), "minor": minor(metadata.rdev()),
                "fileMode": metadata.mode() & 0o777, "uid": metadata.uid(), "gid": metadata.gid(),
            }));
        }
    }
    found
}

fn excluded(name: &str) -> bool {
    IN_EVERY_CONTAINER.contains(&name) || name.starts_with(".lx") || name == ".udev"
}

fn letter(kind: FileType) -> Option<&'static str> {
    match (kind.is_char_device(), kind.is_block_device()) {
        (true, _) => Some("c"),
        (_, true) => Some("b"),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn devices_are_listed_and_those_of_every_container_left_out() {
        let found = of(Path::new("/dev"));
        let names: Vec<&str> = found.iter().filter_map(|device| device["path"].as_str()).collect();
        assert!(!names.iter().any(|name| name.starts_with("/dev/pts") || *name == "/dev/null"));
        assert!(found.iter().all(|device| device["type"] == "c" || device["type"] == "b"));
    }
}
