//! Stands in for NVIDIA's runtime, by turning `NVIDIA_VISIBLE_DEVICES` into CDI names. Pure.
//!
//! That runtime obeys the variable whoever has set it, and every CUDA image sets it to `all`. Here
//! it counts only from a device plugin, or in a container that is trusted with the node anyway.

use crate::edits::Grant;

/// The handler of the RuntimeClass `nvidia`.
pub const HANDLER: &str = "nvidia";
pub const VARIABLE: &str = "NVIDIA_VISIBLE_DEVICES";
pub const VENDOR: &str = "nvidia.com/";
const KIND: &str = "nvidia.com/gpu";
/// With the plugin's strategy `volume-mounts`, the mounts in this folder name the devices.
const LIST_FOLDER: &str = "/var/run/nvidia-container-devices";

/// Whether a plugin's resource, such as `nvidia.com/gpu.shared`, has the devices of a CDI kind.
pub(crate) fn covers(resource: &str, kind: &str) -> bool {
    kind == KIND && resource.starts_with(VENDOR)
}

/// Whether two ids are one device, or a GPU and a time slice of it, such as `GPU-a::1`.
pub(crate) fn overlap(one: &str, other: &str) -> bool {
    let rest = one.strip_prefix(other).or_else(|| other.strip_prefix(one));
    rest.is_some_and(|rest| rest.is_empty() || rest.starts_with("::"))
}

/// The CDI names for a value of the variable.
pub fn cdi_names(value: &str) -> Vec<String> {
    let ids = value.split(',').map(str::trim).filter(|id| !matches!(*id, "" | "void" | "none"));
    ids.map(|id| if id.contains('=') { id.to_owned() } else { format!("{KIND}={id}") }).collect()
}

/// The CDI names of the GPUs that a plugin has put in [`VARIABLE`]; none if it gives CDI names too.
pub fn of_plugin(grant: &Grant) -> Vec<String> {
    let has_names = grant.cdi_names.iter().any(|name| name.contains(KIND));
    if has_names {
        return Vec::new();
    }

    match grant.variables.get(VARIABLE).map(String::as_str) {
        None => Vec::new(),
        Some(LIST_FOLDER) => {
            let paths = grant.edits.mounts.iter().map(|mount| &mount.container_path);
            let ids = paths.filter_map(|path| path.strip_prefix(LIST_FOLDER)?.strip_prefix('/'));
            ids.flat_map(cdi_names).collect()
        }
        Some(value) => cdi_names(value),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn each_strategy_of_the_plugin_names_its_gpus_once() {
        let names = |value: &str, given: &[&str]| {
            let mounts = json!([{"containerPath": format!("{LIST_FOLDER}/GPU-b")}]);
            let grant = json!({
                "variables": {VARIABLE: value}, "cdiNames": given, "edits": {"mounts": mounts},
            });
            of_plugin(&serde_json::from_value(grant).expect("a grant")).join(" ")
        };
        assert_eq!(names("GPU-a,1", &[]), "nvidia.com/gpu=GPU-a nvidia.com/gpu=1");
        assert_eq!(names(LIST_FOLDER, &[]), "nvidia.com/gpu=GPU-b");
        assert_eq!(names("void", &[]), "");
        assert_eq!(names("GPU-a", &["k8s.device-plugin.nvidia.com/gpu=GPU-a"]), "");
    }
}
