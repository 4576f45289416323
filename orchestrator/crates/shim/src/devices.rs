//! The node's devices, for privileged containers.

use std::fs::FileType;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::Path;

use nix::sys::stat::{major, minor};
use serde_json::{Value, json};

/// Mounted or made in every container anyway.
const IN_EVERY_CONTAINER: [&str; 12] = [
    "console", "fd", "full", "mqueue", "null", "ptmx", "pts", "random", "shm", "tty", "urandom",
    "zero",
];

/// Every device below `directory`, in the format of the OCI runtime spec.
pub(super) fn of(directory: &Path) -> Vec<Value> {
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
