//! Symbolic links of an image on the way to a mount point or to the working directory.
//!
//! Images have links that lead nowhere yet, such as `/etc/resolv.conf` to a file below `/run`. runc
//! makes what they lead to and libcontainer fails, so it is given the paths behind the links.

use std::io;
use std::path::{Path, PathBuf};

use serde_json::Value;

/// Resolves the destinations of the bind mounts in `spec`, and its working directory. `root` is the
/// image, mounted and not yet in use.
pub(super) fn resolve(root: &Path, spec: &mut Value) -> io::Result<()> {
    let mut mounted = Vec::new();
    for mount in spec["mounts"].as_array_mut().into_iter().flatten() {
        if mount["type"] == "bind" {
            follow(root, &mounted, &mut mount["destination"])?;
        }
        mounted.extend(mount["destination"].as_str().map(PathBuf::from));
    }
    follow(root, &mounted, &mut spec["process"]["cwd"])
}

fn follow(root: &Path, mounted: &[PathBuf], path: &mut Value) -> io::Result<()> {
    let Some(given) = path.as_str() else { return Ok(()) };
    let link = |at: &Path| {
        // A mount hides the image's links, and the links of a volume may change at any time.
        let hidden = mounted.iter().any(|mount| Path::new("/").join(at).starts_with(mount));
        if hidden { None } else { std::fs::read_link(root.join(at)).ok() }
    };
    let found = images::follow_links(Path::new(given), link)
        .map_err(|error| io::Error::other(format!("{given}: {error}")))?;
    if let Some(found) = found.to_str() {
        *path = format!("/{found}").into();
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use serde_json::json;

    use super::*;

    #[test]
    fn links_of_the_image_are_followed_unless_a_mount_hides_them() {
        let root = tempfile::tempdir().expect("a directory for the test");
        for folder in ["etc", "data"] {
            std::fs::create_dir(root.path().join(folder)).expect("is new");
        }
        for (link, target) in
            [("etc/resolv.conf", "../../run/stub"), ("data/in", "/other"), ("app", "/srv/app")]
        {
            symlink(target, root.path().join(link)).expect("is new");
        }
        let spec = |destinations: [&str; 3], cwd: &str| {
            let mounts = destinations.map(|path| json!({"type": "bind", "destination": path}));
            json!({"mounts": mounts, "process": {"cwd": cwd}})
        };
        let mut given = spec(["/data", "/data/in", "/etc/resolv.conf"], "/app/bin");
        resolve(root.path(), &mut given).expect("has no loop");
        assert_eq!(given, spec(["/data", "/data/in", "/run/stub"], "/srv/app/bin"));
    }
}
