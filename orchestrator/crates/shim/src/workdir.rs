//! The directory that a program starts in: made where image and volumes lack it, as runc does.

use std::io;
use std::path::{Component, Path, PathBuf};

use nix::errno::Errno;
use nix::fcntl::{OFlag, OpenHow, ResolveFlag, open, openat2};
use nix::sys::stat::{Mode, mkdirat};
use serde_json::Value;

/// Makes the working directory of `spec` below `root`, or in the volume it lies in.
pub(super) fn make(root: &Path, spec: &Value) -> io::Result<()> {
    let directory = spec.pointer("/process/cwd").and_then(Value::as_str).unwrap_or("/");
    let Some((base, rest)) = locate(root, spec, Path::new(directory)) else { return Ok(()) };
    make_below(&base, &rest)
        .map_err(|error| io::Error::other(format!("working directory {directory}: {error}")))
}

/// The node directory that backs `directory`, and the relative path from there. `None` if it lies
/// in a mount that is read-only or not a bind mount.
fn locate(root: &Path, spec: &Value, directory: &Path) -> Option<(PathBuf, PathBuf)> {
    let mounts = spec["mounts"].as_array().into_iter().flatten().filter_map(|mount| {
        let rest = directory.strip_prefix(mount["destination"].as_str()?).ok()?;
        Some((mount, rest))
    });
    // The innermost mount leaves the shortest path; of equals the last is on top.
    let Some((mount, rest)) = mounts.rev().min_by_key(|(_, rest)| rest.components().count()) else {
        return Some((
            root.to_owned(),
            directory.strip_prefix("/").unwrap_or(directory).to_owned(),
        ));
    };
    if mount["type"] != "bind" || super::mounts::is_read_only(mount) {
        return None;
    }
    Some((PathBuf::from(mount["source"].as_str()?), rest.to_owned()))
}

/// Creates the missing directories of `relative`. Symlinks resolve as in the container, never
/// outside `base`.
pub(super) fn make_below(base: &Path, relative: &Path) -> nix::Result<()> {
    let flags = OFlag::O_PATH | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC;
    let how = OpenHow::new().flags(flags).resolve(ResolveFlag::RESOLVE_IN_ROOT);
    let base = open(base, flags, Mode::empty())?;
    let mut done = PathBuf::from(".");
    for part in relative.components() {
        match part {
            Component::Normal(name) => {
                let next = done.join(name);
                match openat2(&base, &next, how) {
                    Err(Errno::ENOENT) => {
                        let parent = openat2(&base, &done, how)?;
                        mkdirat(parent, name, Mode::from_bits_truncate(0o755))?;
                    }
                    found => drop(found?),
                }
                done = next;
            }
            Component::ParentDir => done.push(".."),
            Component::RootDir | Component::CurDir | Component::Prefix(_) => {}
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use serde_json::json;

    use super::*;

    #[test]
    fn missing_directories_are_made_where_the_container_will_look() {
        let dir = tempfile::tempdir().expect("a directory for the test");
        let (root, volume) = (dir.path().join("root"), dir.path().join("volume"));
        std::fs::create_dir_all(root.join("srv")).expect("makes");
        std::fs::create_dir_all(&volume).expect("makes");
        // In the container this leads to its own /srv.
        symlink("/srv", root.join("link")).expect("links");
        let run = |cwd: &str| {
            let spec = json!({
                "process": {"cwd": cwd},
                "mounts": [
                    {"destination": "/proc", "type": "proc"},
                    {"destination": "/data", "type": "bind", "source": volume, "options": ["rw"]},
                    {"destination": "/data/ro", "type": "bind", "source": root, "options": ["ro"]},
                ],
            });
            make(&root, &spec)
        };
        for cwd in ["/", "/a/b/c", "/srv", "/link/x", "/data/y/z", "/data/ro/no", "/proc/no"] {
            run(cwd).expect("is made, or left alone");
        }
        assert!(root.join("a/b/c").is_dir() && root.join("srv/x").is_dir());
        assert!(volume.join("y/z").is_dir());
        assert!(!root.join("no").exists() && !root.join("data").exists());
        std::fs::write(root.join("file"), "").expect("writes");
        let refused = run("/file/x").expect_err("a file is no directory").to_string();
        assert!(refused.contains("/file/x"), "{refused}");
    }
}
