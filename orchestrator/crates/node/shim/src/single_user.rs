//! A container's user on a node that has no id but root's: one without subordinate ids.
//!
//! libcontainer builds the container for root. The executor then enters a nested user namespace, in
//! which that one id bears the numbers of the container's user and group. So the program sees the ids
//! that it asked for, has no capability unless its user is 0, and owns every file of its image.

use std::fs::File;
use std::io;

use nix::sched::{CloneFlags, setns, unshare};
use serde_json::{Value, json};

use linux::user_namespace::MappedIds;

/// The nested user namespace of one container.
pub(super) enum NestedUser {
    /// The first process makes it.
    New { uid: u64, gid: u64 },
    /// An exec joins it.
    Existing(File),
}

impl NestedUser {
    /// The namespace for the `process` of a runtime spec, if it needs one. An exec names the
    /// container's first process as `init`.
    pub(super) fn of(process: &Value, init: Option<i32>) -> io::Result<Option<Self>> {
        let [uid, gid] = ids(process);
        if [uid, gid] == [0, 0] || MappedIds::current() != MappedIds::ROOT_ONLY {
            return Ok(None);
        }
        Ok(Some(match init {
            Some(pid) => Self::Existing(File::open(format!("/proc/{pid}/ns/user"))?),
            None => Self::New { uid, gid },
        }))
    }

    /// Trades the process's capabilities for all in the namespace, which the caller must drop.
    pub(super) fn enter(&self) -> io::Result<()> {
        match self {
            Self::Existing(handle) => Ok(setns(handle, CloneFlags::CLONE_NEWUSER)?),
            Self::New { uid, gid } => {
                unshare(CloneFlags::CLONE_NEWUSER)?;
                std::fs::write("/proc/self/setgroups", "deny")?;
                std::fs::write("/proc/self/uid_map", format!("{uid} 0 1"))?;
                std::fs::write("/proc/self/gid_map", format!("{gid} 0 1"))
            }
        }
    }
}

/// On a node with one id, has libcontainer start a `process` as root, able to enter [`NestedUser`].
pub(super) fn start_as_root(process: &mut Value, mapped: MappedIds) {
    if mapped != MappedIds::ROOT_ONLY {
        return;
    }

    // Mapping the parent namespace's root takes CAP_SETFCAP: see user_namespaces(7).
    if ids(process) != [0, 0] {
        for set in ["effective", "permitted"] {
            if let Some(list) = process["capabilities"][set].as_array_mut() {
                list.push("CAP_SETFCAP".into());
            }
        }
    }

    let user = &mut process["user"];
    user["uid"] = json!(0);
    user["gid"] = json!(0);
    user["additionalGids"] = json!([]);
}

fn ids(process: &Value) -> [u64; 2] {
    ["uid", "gid"].map(|field| process["user"][field].as_u64().unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_process_that_enters_a_nested_namespace_is_lent_a_capability() {
        let started = |uid: u32, mapped: MappedIds| {
            let user = json!({"uid": uid, "gid": 0, "additionalGids": [0, 4]});
            let mut process = json!({"user": user, "capabilities": {"permitted": []}});
            start_as_root(&mut process, mapped);
            json!([process["user"], process["capabilities"]["permitted"]])
        };
        let root = json!({"uid": 0, "gid": 0, "additionalGids": []});
        assert_eq!(started(0, MappedIds::ROOT_ONLY), json!([root, []]));
        assert_eq!(started(7, MappedIds::ROOT_ONLY), json!([root, ["CAP_SETFCAP"]]));
        assert_eq!(started(7, MappedIds { uid_max: 9, gid_max: 9 })[0]["uid"], 7);
    }
}
