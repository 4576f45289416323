//! The ids of the user namespace: the user is root there, and their subordinate ids, if they have
//! any, are the ids from 1 on. See subuid(5) and user_namespaces(7).

use std::fs;
use std::io::Write as _;
use std::process::Command;

use anyhow::Context as _;
use nix::unistd::{User, getegid, geteuid};

/// The first id and the number of ids.
type IdRange = (u32, u32);

/// Writes the maps of a process that has just made a user namespace.
pub(crate) fn write(pid: u32) -> anyhow::Result<()> {
    let uid = geteuid().as_raw();
    let gid = getegid().as_raw();
    let name = User::from_uid(geteuid()).ok().flatten().map(|user| user.name);
    let ranges = ["/etc/subuid", "/etc/subgid"].map(|file| {
        largest_range(&fs::read_to_string(file).unwrap_or_default(), name.as_deref(), uid)
    });

    if let [Some(users), Some(groups)] = ranges {
        let Err(error) = map_with("newuidmap", pid, uid, users) else {
            return map_with("newgidmap", pid, gid, groups);
        };
        let _ = writeln!(std::io::stderr(), "warning: your subordinate ids are unused: {error:#}");
    }

    fs::write(format!("/proc/{pid}/uid_map"), format!("0 {uid} 1"))?;
    fs::write(format!("/proc/{pid}/setgroups"), "deny")?;
    Ok(fs::write(format!("/proc/{pid}/gid_map"), format!("0 {gid} 1"))?)
}

fn map_with(program: &str, pid: u32, own: u32, (first, count): IdRange) -> anyhow::Result<()> {
    let numbers = [pid, 0, own, 1, 1, first, count].map(|number| number.to_string());
    let output = Command::new(program).args(numbers).output();
    let output = output.with_context(|| format!("cannot run {program} (package uidmap)"))?;
    anyhow::ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(())
}

/// Both files list a user by name or by uid.
fn largest_range(text: &str, name: Option<&str>, uid: u32) -> Option<IdRange> {
    let own_range = |line: &str| -> Option<IdRange> {
        let (owner, range) = line.trim().split_once(':')?;
        let (first, count) = range.split_once(':')?;
        let range: IdRange = (first.parse().ok()?, count.parse().ok()?);
        let is_own = Some(owner) == name || owner.parse::<u32>() == Ok(uid);
        (is_own && range.1 > 0).then_some(range)
    };
    // Of equal ranges the first counts, so that adding one does not change the owners of files.
    text.lines().rev().filter_map(own_range).max_by_key(|(_, count)| *count)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_is_found_by_name_or_number() {
        let text = "bob:1:99\nann:100:10\n7:200:50\nann:300:50\nann:x:70\n8:400:0\n";
        assert_eq!(largest_range(text, Some("ann"), 7), Some((200, 50)));
        assert_eq!(largest_range(text, Some("ann"), 9), Some((300, 50)));
        assert_eq!(largest_range(text, None, 8), None);
    }
}
