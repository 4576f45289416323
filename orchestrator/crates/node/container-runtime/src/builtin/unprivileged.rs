//! The runtime spec of a container on a node without root. Pure.
//!
//! libcontainer is given no limits there, and the kubelet writes those that it has controllers for.
//! With any limit, libcontainer would also write the device rules of cgroup v1, which only root may.
//! No such rules are needed, since nobody can make a device node in a user namespace.

use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use linux::user_namespace::MappedIds;
use pod_spec::env::ConfigError;

const CGROUP_MOUNT: &str = "/sys/fs/cgroup";

/// The cgroups that a container gets.
pub(super) enum Cgroups {
    Emulated,
    /// The name of each controller that the container is shown, with the container's directory.
    V1(Vec<(&'static str, PathBuf)>),
    V2,
}

/// Removes from `oci` what the kernel refuses in a user namespace.
pub(super) fn adapt(
    oci: &mut Value,
    mapped: MappedIds,
    cgroups: &Cgroups,
    host_ipc: bool,
) -> Result<(), ConfigError> {
    // With one id, the shim maps any user onto it.
    if mapped != MappedIds::ROOT_ONLY {
        check_user(&oci["process"]["user"], mapped)?;
    }

    if let Some(section) = oci["linux"].as_object_mut() {
        section.remove("resources");
        if matches!(cgroups, Cgroups::Emulated) {
            section.remove("cgroupsPath");
        }
    }

    let Some(mounts) = oci["mounts"].as_array_mut() else { return Ok(()) };
    if mapped == MappedIds::ROOT_ONLY {
        let terminals = mounts.iter_mut().filter(|mount| mount["type"] == "devpts");
        for options in terminals.filter_map(|mount| mount["options"].as_array_mut()) {
            options.retain(|option| !option.as_str().is_some_and(|text| text.contains("id=")));
        }
    }
    // Only the owner of an ipc namespace may mount its queues. They work without the mount.
    if host_ipc {
        mounts.retain(|mount| mount["type"] != "mqueue");
    }
    if !matches!(cgroups, Cgroups::V2) {
        mounts.retain(|mount| mount["type"] != "cgroup");
    }
    if let Cgroups::V1(directories) = cgroups {
        bind_hierarchies(mounts, directories);
    }
    Ok(())
}

fn check_user(user: &Value, mapped: MappedIds) -> Result<(), ConfigError> {
    let groups = user["additionalGids"].as_array().into_iter().flatten().chain([&user["gid"]]);
    let groups = groups.map(|gid| ("gid", gid, mapped.gid_max));
    for (kind, id, highest) in [("uid", &user["uid"], mapped.uid_max)].into_iter().chain(groups) {
        if id.as_u64().is_some_and(|id| id > u64::from(highest)) {
            return Err(ConfigError(format!(
                "this node runs without root and has no {kind} {id}: use one up to {highest}, or \
                 get a larger range in /etc/sub{kind}"
            )));
        }
    }
    Ok(())
}

/// Shows the container its own v1 cgroups, unless a volume is in their place. libcontainer would
/// mount each hierarchy twice, because the host's hidden mounts are still in the mount table.
fn bind_hierarchies(mounts: &mut Vec<Value>, directories: &[(&str, PathBuf)]) {
    let covers = |at: &str| Path::new(CGROUP_MOUNT).starts_with(at);
    let is_in_the_way = |mount: &Value| {
        mount["type"] == "bind" && mount["destination"].as_str().is_some_and(covers)
    };
    if mounts.iter().any(is_in_the_way) {
        return;
    }

    mounts.push(json!({
        "destination": CGROUP_MOUNT, "type": "tmpfs", "source": "tmpfs",
        "options": ["nosuid", "noexec", "nodev", "mode=755", "size=4k"],
    }));
    for (controller, directory) in directories {
        mounts.push(json!({
            "destination": format!("{CGROUP_MOUNT}/{controller}"), "type": "bind",
            "source": directory, "options": ["rbind", "ro"],
        }));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SUBORDINATE: MappedIds = MappedIds { uid_max: 65_536, gid_max: 65_536 };

    fn adapted(group: u32, mapped: MappedIds, cgroups: &Cgroups) -> Result<Value, ConfigError> {
        let mut oci = json!({
            "process": {"user": {"uid": 1, "gid": 1, "additionalGids": [1, group]}},
            "mounts": [{"type": "devpts", "options": ["nosuid", "gid=5"]}, {"type": "cgroup"}],
            "linux": {"cgroupsPath": "/pod/c", "resources": {}},
        });
        adapt(&mut oci, mapped, cgroups, false)?;
        Ok(oci)
    }

    #[test]
    fn libcontainer_is_told_only_of_cgroups_that_it_may_join() {
        let none = adapted(2, MappedIds::ROOT_ONLY, &Cgroups::Emulated).expect("fits");
        assert_eq!(none["linux"], json!({}));
        assert_eq!(none["mounts"], json!([{"type": "devpts", "options": ["nosuid"]}]));

        let v1 = Cgroups::V1(vec![("cpu", PathBuf::from("/own"))]);
        let v1 = adapted(2, SUBORDINATE, &v1).expect("fits");
        assert_eq!(v1["linux"], json!({"cgroupsPath": "/pod/c"}));
        assert_eq!(v1["mounts"][2]["destination"], "/sys/fs/cgroup/cpu");
    }

    #[test]
    fn an_id_beyond_the_subordinate_ones_is_named() {
        let ConfigError(message) = adapted(70_000, SUBORDINATE, &Cgroups::V2).expect_err("is high");
        assert!(message.contains("no gid 70000") && message.contains("/etc/subgid"), "{message}");
    }
}
