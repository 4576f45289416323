//! Finds the types, numbers and owners of device nodes on the machine.

use std::fs::Metadata;
use std::io;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};

use nix::libc::{major, minor};

use crate::edits::{DeviceNode, Located};
use pod_spec::devices::{DeviceRule, DeviceType, Permissions};

/// The most device nodes of one container. Each takes six instructions of its device filter.
const NODES_MAX: usize = 1024;
/// The kernel's highest device numbers. Cgroup v1 would take a larger number for a wildcard.
const MAJOR_MAX: u32 = (1 << 12) - 1;
const MINOR_MAX: u32 = (1 << 20) - 1;

/// Looks device nodes up on the host. A folder stands for all devices below it, as under
/// containerd.
pub fn locate(nodes: &[DeviceNode]) -> Result<Vec<Located>, String> {
    let mut found = Vec::new();
    for node in nodes {
        add(node, &mut found).map_err(|error| format!("device {}: {error}", node.on_host()))?;
    }
    Ok(found)
}

fn add(node: &DeviceNode, found: &mut Vec<Located>) -> io::Result<()> {
    let file = match std::fs::metadata(node.on_host()) {
        Ok(file) if file.is_dir() => return add_folder(node, found),
        // A device with its type and number given needs no file on the host.
        Err(_) if !node.kind.is_empty() && node.major != 0 => None,
        file => Some(file?),
    };

    if found.len() == NODES_MAX {
        return Err(io::Error::other(format!("a container may have {NODES_MAX} device nodes")));
    }
    found.push(complete(node, file.as_ref()).map_err(io::Error::other)?);
    Ok(())
}

fn add_folder(folder: &DeviceNode, found: &mut Vec<Located>) -> io::Result<()> {
    for entry in std::fs::read_dir(folder.on_host())? {
        let entry = entry?;
        let kind = entry.file_type()?;
        let name = entry.file_name();
        if kind.is_dir() || kind.is_char_device() || kind.is_block_device() {
            let [path, host_path] = [folder.path.as_str(), folder.on_host()]
                .map(|above| format!("{}/{}", above.trim_end_matches('/'), name.display()));
            add(&DeviceNode { path, host_path, ..folder.clone() }, found)?;
        }
    }
    Ok(())
}

/// Fills in the unset fields of `node` from the host's `file`, and checks the others.
fn complete(node: &DeviceNode, file: Option<&Metadata>) -> Result<Located, String> {
    let kind = match (node.kind.as_str(), file.map(Metadata::file_type)) {
        ("b", None) => DeviceType::Block,
        ("c" | "u", None) => DeviceType::Char,
        ("" | "b", Some(found)) if found.is_block_device() => DeviceType::Block,
        ("" | "c" | "u", Some(found)) if found.is_char_device() => DeviceType::Char,
        ("", _) => return Err("not a device node".to_owned()),
        (kind, _) => return Err(format!("not a block or character device of the type {kind:?}")),
    };

    let (major, minor) = match file {
        Some(file) if node.major == 0 => (major(file.rdev()), minor(file.rdev())),
        _ => (node.major, node.minor),
    };
    if major > MAJOR_MAX || minor > MINOR_MAX {
        return Err(format!("no device has the number {major}:{minor}"));
    }

    let permissions = Permissions::parse(node.access())
        .ok_or_else(|| format!("invalid permissions {:?}", node.permissions))?;
    let (mode, uid, gid) = file.map_or((0o666, 0, 0), |file| (file.mode(), file.uid(), file.gid()));
    Ok(Located {
        path: node.path.clone(),
        rule: DeviceRule { kind, major: Some(major), minor: Some(minor), permissions },
        mode: node.file_mode.unwrap_or(mode) & 0o777,
        uid: node.uid.unwrap_or(uid),
        gid: node.gid.unwrap_or(gid),
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use pod_spec::devices::oci_rule;

    #[test]
    fn a_rule_is_for_one_device() {
        let rule = |node: Value| {
            let node = serde_json::from_value(node).expect("a node");
            locate(&[node]).map(|found| oci_rule(&found[0].rule))
        };
        assert_eq!(
            rule(json!({"path": "/x", "hostPath": "/dev/zero", "permissions": "r"})),
            Ok(json!({"allow": true, "type": "c", "major": 1, "minor": 5, "access": "r"}))
        );
        assert_eq!(
            rule(json!({"path": "/absent", "type": "b", "major": 7})),
            Ok(json!({"allow": true, "type": "b", "major": 7, "minor": 0, "access": "rwm"}))
        );
        for wrong in [
            json!({"path": "/absent"}),
            json!({"path": "/absent", "type": "b", "major": u32::MAX}),
            json!({"path": "/proc/version"}),
            json!({"path": "/dev/zero", "type": "b"}),
            json!({"path": "/dev/zero", "permissions": "x"}),
        ] {
            assert!(rule(wrong.clone()).is_err(), "{wrong}");
        }
    }
}
