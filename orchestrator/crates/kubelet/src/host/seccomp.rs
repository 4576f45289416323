//! Seccomp profiles that are files of the node (`seccompProfile.type: Localhost`).

use std::path::Path;

use serde_json::Value;

/// Where the kubelet of Kubernetes looks for them.
const ROOT: &str = "/var/lib/kubelet/seccomp";
/// Where that directory is below the data directory, for pods that install profiles in it.
const ROOT_OF_PODS: &str = "csi/seccomp";

/// Reads the profile at a relative path. The shim judges its content.
pub(crate) fn read(data_dir: &Path, name: &str) -> Result<Value, String> {
    let installed = data_dir.join(ROOT_OF_PODS).join(name);
    let path = if installed.exists() { installed } else { Path::new(ROOT).join(name) };
    let text = std::fs::read(&path)
        .map_err(|error| format!("cannot load seccomp profile {path:?}: {error}"))?;
    serde_json::from_slice(text.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&text))
        .map_err(|error| format!("decoding seccomp profile failed {path:?}: {error}"))
}
