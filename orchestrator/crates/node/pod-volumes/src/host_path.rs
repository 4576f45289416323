//! `hostPath` volumes: a path of the node, checked against the volume's `type`.

use std::fs::File;
use std::io;
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::path::{Component, Path};

use k8s_openapi::api::core::v1::HostPathVolumeSource;

/// Checks the path, and creates it for the `…OrCreate` types.
pub(crate) fn check(source: &HostPathVolumeSource) -> Result<(), String> {
    let path = Path::new(&source.path);
    if path.components().any(|part| part == Component::ParentDir) {
        return Err(format!("invalid HostPath `{}`: must not contain '..'", source.path));
    }

    let wanted = source.type_.as_deref().unwrap_or("");
    match wanted {
        "DirectoryOrCreate" if !path.exists() => {
            return std::fs::create_dir_all(path)
                .map_err(|error| format!("mkdir {}: {error}", source.path));
        }
        "FileOrCreate" if !path.exists() => {
            return make_file(path).map_err(|error| format!("open {}: {error}", source.path));
        }
        _ => {}
    }

    let (expected, name) = match wanted {
        "" => return Ok(()),
        "Directory" | "DirectoryOrCreate" => ("Directory", "directory"),
        "File" | "FileOrCreate" => ("File", "file"),
        "Socket" => ("Socket", "socket file"),
        "CharDevice" => ("CharDevice", "character device"),
        "BlockDevice" => ("BlockDevice", "block device"),
        other => return Err(format!("{other} is an invalid volume type")),
    };
    match kind(path) {
        Ok(found) if found == expected => Ok(()),
        Ok(found) => Err(format!(
            "hostPath type check failed: {} is not a {name}, it's a {found}",
            source.path
        )),
        Err(why) => Err(format!(
            "hostPath type check failed, {} is not a {name}, unable to determine its type: {why}",
            source.path
        )),
    }
}

fn make_file(path: &Path) -> io::Result<()> {
    let file = File::options().create(true).append(true).open(path)?;
    file.set_permissions(std::fs::Permissions::from_mode(0o644))
}

/// The `hostPath` type of the file at `path`.
fn kind(path: &Path) -> Result<&'static str, String> {
    let found = match path.metadata() {
        Ok(metadata) => metadata.file_type(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            return Err(format!("path \"{}\" does not exist", path.display()));
        }
        Err(error) => return Err(error.to_string()),
    };

    let kinds = [
        (found.is_dir(), "Directory"),
        (found.is_file(), "File"),
        (found.is_socket(), "Socket"),
        (found.is_char_device(), "CharDevice"),
        (found.is_block_device(), "BlockDevice"),
    ];
    let kind = kinds.into_iter().find(|(is, _)| *is).map(|(_, name)| name);
    let known = "only recognise file, directory, socket, block device and character device";
    kind.ok_or_else(|| known.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_is_what_its_author_expects_or_an_error_says_what() {
        let dir = tempfile::tempdir().expect("a directory for the test");
        std::fs::create_dir(dir.path().join("dir")).expect("is new");
        std::fs::write(dir.path().join("file"), "").expect("writes");
        let _socket = std::os::unix::net::UnixListener::bind(dir.path().join("socket"));
        let here = dir.path().display().to_string();
        let run = |path: &str, kind: &str| {
            let path = if path.starts_with('/') { path.into() } else { format!("{here}/{path}") };
            check(&HostPathVolumeSource { path, type_: Some(kind.into()) })
                .map_err(|error| error.replace(&here, "HERE"))
        };
        for (path, kind) in [
            ("no", ""),
            ("dir", "Directory"),
            ("new/deep", "DirectoryOrCreate"),
            ("new/deep", "DirectoryOrCreate"),
            ("new-file", "FileOrCreate"),
            ("new-file", "File"),
            ("socket", "Socket"),
            ("/dev/null", "CharDevice"),
        ] {
            assert_eq!(run(path, kind), Ok(()), "{path} {kind}");
        }
        assert!(!dir.path().join("no").exists());
        for (path, kind, error) in [
            (
                "file",
                "Directory",
                "hostPath type check failed: HERE/file is not a directory, it's a File",
            ),
            (
                "dir",
                "FileOrCreate",
                "hostPath type check failed: HERE/dir is not a file, it's a Directory",
            ),
            (
                "no",
                "Socket",
                "hostPath type check failed, HERE/no is not a socket file, unable to determine its \
                 type: path \"HERE/no\" does not exist",
            ),
            (
                "/dev/null",
                "BlockDevice",
                "hostPath type check failed: /dev/null is not a block device, it's a CharDevice",
            ),
            ("dir/../file", "", "invalid HostPath `HERE/dir/../file`: must not contain '..'"),
            ("dir", "Other", "Other is an invalid volume type"),
        ] {
            assert_eq!(run(path, kind), Err(error.to_owned()), "{path} {kind}");
        }
    }
}
