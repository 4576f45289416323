//! `fileKeyRef`: variables from files that earlier containers have written to an `emptyDir`.

use std::fs::File;
use std::io::{self, Read as _};
use std::os::fd::AsRawFd as _;
use std::path::Path;

use k8s_openapi::api::core::v1::{Container, EnvVar, FileKeySelector, PodSpec};
use tasks::run_blocking;

use crate::inside::open_inside;
use crate::{MountNamespace, directory};
use pod_spec::budget::Budget;
use pod_spec::env::{ConfigError, ENVIRONMENT_BYTES_MAX};
use pod_spec::env_file;

const FILE_BYTES_MAX: u64 = 1 << 20;

/// The container with plain values in place of its `fileKeyRef`s.
#[tasks::boxed]
pub async fn resolve(
    spec: &PodSpec,
    mut container: Container,
    pod_dir: &Path,
    namespace: MountNamespace,
) -> Result<Container, ConfigError> {
    let budget = Budget::new("the environment", ENVIRONMENT_BYTES_MAX);
    let mut resolved = Vec::new();
    for variable in container.env.take().unwrap_or_default() {
        let source = variable.value_from.as_ref();
        let Some(wanted) = source.and_then(|source| source.file_key_ref.clone()) else {
            resolved.push(variable);
            continue;
        };
        let name = &wanted.volume_name;
        if !has_empty_dir(spec, name) {
            return Err(ConfigError(format!("fileKeyRef: the pod has no emptyDir {name:?}")));
        }

        let volume = directory(pod_dir, name);
        // Only the pod's mount namespace has a volume in memory.
        let found = run_blocking(move || namespace.run(|| value(&volume, &wanted))).await;
        if let Some(found) = found.map_err(|error| ConfigError(error.to_string()))?? {
            budget.spend(found.len())?;
            // `$(VAR)` is expanded later in plain values, but a file's value must stay as it is.
            let escaped = found.replace('$', "$$");
            resolved.push(EnvVar { name: variable.name, value: Some(escaped), value_from: None });
        }
    }
    container.env = Some(resolved);
    Ok(container)
}

fn has_empty_dir(spec: &PodSpec, name: &str) -> bool {
    spec.volumes.iter().flatten().any(|volume| volume.name == name && volume.empty_dir.is_some())
}

/// The value of the selected key; `None` if an optional file or key is missing.
fn value(volume: &Path, wanted: &FileKeySelector) -> Result<Option<String>, ConfigError> {
    let FileKeySelector { key, path, optional, .. } = wanted;
    let found = read(volume, path)
        .map_err(|error| error.to_string())
        .and_then(|text| env_file::find(&text, key))
        .map_err(|why| ConfigError(format!("couldn't parse env file {path:?}: {why}")))?;
    if found.is_none() && *optional != Some(true) {
        let message = format!("environment variable key {key:?} not found in file {path:?}");
        return Err(ConfigError(message));
    }
    Ok(found)
}

/// Reads a file of the volume. A missing file reads as empty. So does a link out of the volume,
/// since an error would reveal which files the node has.
fn read(volume: &Path, path: &str) -> io::Result<String> {
    let mut text = String::new();
    let Ok(found) = open_inside(volume, Path::new(path.trim_start_matches('/'))) else {
        return Ok(text);
    };

    // Not open for reading yet: a pipe would block, and a device would be the node's.
    let found = File::from(found);
    let metadata = found.metadata()?;
    if !metadata.is_file() || metadata.len() > FILE_BYTES_MAX {
        let kib = FILE_BYTES_MAX >> 10;
        return Err(io::Error::other(format!("it must be a regular file of at most {kib} KiB")));
    }

    let file = File::open(format!("/proc/self/fd/{}", found.as_raw_fd()))?;
    file.take(FILE_BYTES_MAX).read_to_string(&mut text)?;
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_regular_files_of_the_volume_are_read() {
        let dir = tempfile::tempdir().expect("a directory for the test");
        let volume = dir.path().join("volume");
        std::fs::create_dir(&volume).expect("is new");
        for file in [volume.join("file"), dir.path().join("outside")] {
            std::fs::write(file, "A='1'").expect("is written");
        }
        std::os::unix::fs::symlink("../outside", volume.join("link")).expect("is new");
        nix::unistd::mkfifo(&volume.join("pipe"), nix::sys::stat::Mode::S_IRWXU).expect("is new");
        let of = |path: &str, optional| {
            let wanted = FileKeySelector {
                key: "A".into(),
                path: path.into(),
                optional: Some(optional),
                volume_name: "v".into(),
            };
            value(&volume, &wanted)
        };
        assert_eq!(of("file", false), Ok(Some("1".to_owned())));
        assert_eq!([of("none", true), of("link", true)], [Ok(None), Ok(None)]);
        assert!(of("none", false).is_err() && of("pipe", true).is_err());
    }
}
