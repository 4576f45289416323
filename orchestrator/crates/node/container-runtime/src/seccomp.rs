//! Seccomp profiles that are files of the node (`seccompProfile.type: Localhost`).

use std::path::{Path, PathBuf};

use serde_json::Value;

/// The directory in which Kubernetes' kubelet looks for profiles.
const ROOT: &str = "/var/lib/kubelet/seccomp";
/// Where a pod's `hostPath` to [`ROOT`] leads, below the data directory. Its profiles come first.
const ROOT_OF_PODS: &str = "csi/seccomp";

/// The file of the profile at a relative path.
pub(crate) fn path(data_dir: &Path, name: &str) -> PathBuf {
    let installed = data_dir.join(ROOT_OF_PODS).join(name);
    if installed.exists() { installed } else { Path::new(ROOT).join(name) }
}

/// Reads the profile at a relative path. The shim judges its content.
pub(crate) fn read(data_dir: &Path, name: &str) -> Result<Value, String> {
    let path = path(data_dir, name);
    let text = std::fs::read(&path)
        .map_err(|error| format!("cannot load seccomp profile {path:?}: {error}"))?;
    decode(&text).map_err(|error| format!("decoding seccomp profile failed {path:?}: {error}"))
}

/// Parses a profile, and fills in the numbers that a condition omits. Go reads them as 0, so the
/// Security Profiles Operator leaves zeros out, but libcontainer requires them.
fn decode(text: &[u8]) -> serde_json::Result<Value> {
    fn items<'a>(object: &'a mut Value, field: &str) -> impl Iterator<Item = &'a mut Value> {
        object.get_mut(field).and_then(Value::as_array_mut).into_iter().flatten()
    }

    let text = text.strip_prefix("\u{feff}".as_bytes()).unwrap_or(text);
    let mut profile = serde_json::from_slice(text)?;

    let conditions = items(&mut profile, "syscalls").flat_map(|entry| items(entry, "args"));
    for condition in conditions.filter_map(Value::as_object_mut) {
        for field in ["index", "value"] {
            condition.entry(field).or_insert_with(|| 0.into());
        }
    }
    Ok(profile)
}
