//! The user namespace of this process, and the users and groups that exist in it.
//!
//! Nothing is cached here, because a process may enter a namespace after it has asked.

/// Whether this process is in another user namespace than the machine's first. Its root then has
/// no right over the machine, only over the namespaces that it has made.
pub fn is_unprivileged() -> bool {
    // libcontainer decides by the same file. A kernel without user namespaces lacks it.
    std::fs::read_to_string("/proc/self/uid_map").is_ok_and(|map| highest_id(&map) < ID_MAX)
}

/// The highest id of the kernel: `u32::MAX` stands for no id.
const ID_MAX: u32 = u32::MAX - 1;

/// The users and groups that processes and files can have: all from 0 up to these.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MappedIds {
    pub uid_max: u32,
    pub gid_max: u32,
}

impl MappedIds {
    /// Without subordinate ids there is only root, who is the namespace's maker on the machine.
    pub const ROOT_ONLY: Self = Self { uid_max: 0, gid_max: 0 };

    /// The ids of this process's namespace.
    pub fn current() -> Self {
        if !is_unprivileged() {
            return Self { uid_max: u32::MAX, gid_max: u32::MAX };
        }
        let [uid_map, gid_map, setgroups] = ["uid_map", "gid_map", "setgroups"]
            .map(|name| std::fs::read_to_string(format!("/proc/self/{name}")).unwrap_or_default());
        Self::parse(&uid_map, &gid_map, &setgroups)
    }

    fn parse(uid_map: &str, gid_map: &str, setgroups: &str) -> Self {
        let ids = Self { uid_max: highest_id(uid_map), gid_max: highest_id(gid_map) };
        let can_switch_user = ids.uid_max > 0 && ids.gid_max > 0 && setgroups.trim() == "allow";
        if can_switch_user { ids } else { Self::ROOT_ONLY }
    }

    /// The owner for a file that should belong to `uid`. The highest user stands in for one that
    /// does not exist: with root in that place, a setuid program would gain rights.
    pub fn file_owner(self, uid: u32) -> u32 {
        uid.min(self.uid_max)
    }

    /// As [`Self::file_owner`], for a group.
    pub fn file_group(self, gid: u32) -> u32 {
        gid.min(self.gid_max)
    }
}

/// The last id before the first gap in a `uid_map` or `gid_map`: see user_namespaces(7).
fn highest_id(map: &str) -> u32 {
    let parse = |line: &str| -> Option<(u32, u32)> {
        let mut fields = line.split_whitespace();
        Some((fields.next()?.parse().ok()?, fields.nth(1)?.parse().ok()?))
    };
    let mut ranges = Vec::from_iter(map.lines().filter_map(parse));
    ranges.sort_unstable();

    let mut end = 0_u32;
    for (first, count) in ranges {
        if first == end {
            end = first.saturating_add(count);
        }
    }
    end.saturating_sub(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mapped_ids_end_at_the_first_gap() {
        assert_eq!(highest_id("   0    0 4294967295\n"), ID_MAX);

        let many = "1 100000 65536\n0 1000 1\n70000 300000 5\n";
        let ids = MappedIds::parse(many, many, "allow\n");
        assert_eq!([0, 101, 70_000].map(|uid| ids.file_owner(uid)), [0, 101, 65_536]);
        assert_eq!(MappedIds::parse(many, many, "deny\n"), MappedIds::ROOT_ONLY);
        assert_eq!(MappedIds::parse(many, "0 1000 1\n", "allow\n"), MappedIds::ROOT_ONLY);
    }
}
