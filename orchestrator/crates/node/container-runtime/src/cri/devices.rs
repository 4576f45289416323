//! A container's devices, as CRI has them. Pure.
//!
//! A runtime with CDI gets the names. For one without, the kubelet resolves them, and refuses the
//! edits that CRI has no field for.

use super::messages;
use pod_devices::{Edits, Grant};
use pod_spec::env::ConfigError;

/// The mount options that CRI can express.
const MOUNT_OPTIONS: [&str; 6] = ["bind", "rbind", "private", "rprivate", "rw", "ro"];

/// Adds the granted devices to a container. For a runtime without CDI, `resolved` has the edits
/// that the grant's CDI names stand for.
pub(super) fn add(
    config: &mut messages::ContainerConfig,
    grant: &Grant,
    resolved: Option<&Edits>,
) -> Result<(), ConfigError> {
    let mut edits = grant.edits.clone();
    match resolved {
        Some(resolved) => edits.extend(resolved),
        None => config
            .cdi_devices
            .extend(grant.cdi_names.iter().map(|name| messages::Named { name: name.clone() })),
    }
    if let Some(what) = unsupported(&edits) {
        return Err(ConfigError(format!(
            "the CDI devices {} have {what}, for which the runtime needs CDI: use containerd 2, or \
             1.7 with enable_cdi",
            grant.cdi_names.join(", ")
        )));
    }

    for (name, value) in &grant.annotations {
        config.annotations.entry(name.clone()).or_insert_with(|| value.clone());
    }
    for (key, value) in edits.env.iter().filter_map(|line| line.split_once('=')) {
        config.envs.retain(|old| old.key != key);
        config.envs.push(messages::KeyValue { key: key.to_owned(), value: value.into() });
    }
    config.linux.security_context.supplemental_groups.extend(edits.groups().map(i64::from));

    // A device or a mount replaces an earlier one at the same path.
    for node in &edits.device_nodes {
        config.devices.retain(|old| old.container_path != node.path);
        config.devices.push(messages::Device {
            container_path: node.path.clone(),
            host_path: node.on_host().to_owned(),
            permissions: node.access().to_owned(),
        });
    }
    for mount in edits.mounts {
        config.mounts.retain(|old| old.container_path != mount.container_path);
        config.mounts.push(messages::Mount {
            readonly: mount.options.iter().any(|option| option == "ro"),
            container_path: mount.container_path,
            host_path: mount.host_path,
            propagation: messages::PROPAGATION_PRIVATE,
            ..Default::default()
        });
    }
    Ok(())
}

/// Describes the first edit for which CRI has no field.
fn unsupported(edits: &Edits) -> Option<String> {
    if !edits.hooks.is_empty() {
        return Some("hooks".to_owned());
    }
    if edits.device_nodes.iter().any(|node| node.uid.or(node.gid).or(node.file_mode).is_some()) {
        return Some("a device node with uid, gid or fileMode".to_owned());
    }

    let mut words = edits
        .mounts
        .iter()
        .flat_map(|mount| mount.options.iter().map(String::as_str).chain([mount.file_system()]));
    words.find(|word| !MOUNT_OPTIONS.contains(word)).map(|word| format!("a mount with {word:?}"))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn names_are_passed_on_or_resolved_or_refused() {
        let grant = Grant { cdi_names: vec!["a.com/b=0".to_owned()], ..Grant::default() };
        let counts = |edits: Value| {
            let edits: Option<Edits> = serde_json::from_value(edits).expect("edits");
            let mut config = messages::ContainerConfig::default();
            add(&mut config, &grant, edits.as_ref()).ok()?;
            Some((config.cdi_devices.len(), config.devices.len()))
        };
        assert_eq!(counts(Value::Null), Some((1, 0)));
        assert_eq!(counts(json!({"deviceNodes": [{"path": "/dev/b"}]})), Some((0, 1)));
        assert_eq!(counts(json!({"hooks": [{"path": "/hook"}]})), None);
        assert_eq!(counts(json!({"mounts": [{"type": "tmpfs"}]})), None);
    }
}
