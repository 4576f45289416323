//! The runtime spec of a container in a user namespace. Pure.

use k8s_openapi::api::core::v1::PodSpec;
use serde_json::{Value, json};

use pod_spec::env::ConfigError;
use pod_spec::limits::containers;
use pod_spec::user::User;
use shim::user_namespace::{ANNOTATION, ID_COUNT};

const TTY_GROUP: u32 = 5;

/// Names the pod's setting that cannot work in a user namespace, if any: the kernel lets no mount
/// propagate out of one.
pub(super) fn unsupported(spec: &PodSpec) -> Option<String> {
    let mut mounts =
        containers(spec).flat_map(|container| container.volume_mounts.iter().flatten());
    let is_shared = mounts.any(|mount| mount.mount_propagation.as_deref() == Some("Bidirectional"));
    if is_shared && spec.host_users == Some(false) {
        return Some("mountPropagation=\"Bidirectional\" with spec.hostUsers=false".to_owned());
    }
    None
}

/// Replaces the ids in `oci` with the node's, where the pod's root is `root`.
pub(super) fn apply(oci: &mut Value, user: &User, root: u32) -> Result<(), ConfigError> {
    if let Some(id) = user.groups.iter().chain([&user.uid, &user.gid]).find(|id| **id >= ID_COUNT) {
        return Err(ConfigError(format!(
            "with hostUsers: false, users and groups must be below {ID_COUNT}, and {id} is not"
        )));
    }

    let mut groups = Vec::from_iter(user.groups.iter().map(|group| root + group));
    // Given an empty list, libcontainer would leave the process in the shim's groups.
    if groups.is_empty() {
        groups.push(root + user.gid);
    }
    let own = &mut oci["process"]["user"];
    own["uid"] = json!(root + user.uid);
    own["gid"] = json!(root + user.gid);
    own["additionalGids"] = json!(groups);
    oci["annotations"][ANNOTATION] = root.to_string().into();

    // The mount options of `/dev` and `/dev/pts` name their owners by the node's ids too.
    for mount in oci["mounts"].as_array_mut().into_iter().flatten() {
        let (uid, gid) = match mount["type"].as_str() {
            Some("tmpfs") => (Some(0), 0),
            Some("devpts") if user.uid == 0 => (None, TTY_GROUP),
            Some("devpts") => (Some(user.uid), TTY_GROUP),
            _ => continue,
        };
        if let Some(options) = mount["options"].as_array_mut() {
            options.retain(|option| !option.as_str().is_some_and(|text| text.contains("id=")));
            options.extend(uid.map(|uid: u32| Value::from(format!("uid={}", root + uid))));
            options.push(format!("gid={}", root + gid).into());
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_id_lies_outside_the_pods_range() {
        let mut oci = json!({"mounts": [{"type": "devpts", "options": ["nosuid", "gid=5"]}]});
        let user = User { uid: 1, gid: 2, groups: Vec::new() };
        apply(&mut oci, &user, 100).expect("fits");
        assert_eq!(
            oci["process"]["user"],
            json!({"uid": 101, "gid": 102, "additionalGids": [102]})
        );
        assert_eq!(oci["mounts"][0]["options"], json!(["nosuid", "uid=101", "gid=105"]));
        assert!(apply(&mut oci, &User { groups: vec![ID_COUNT], ..user }, 100).is_err());
    }
}
