//! The mount table of a mount namespace, as `/proc/PID/mountinfo` shows it (see proc(5)).
//!
//! ```text
//! 31 29 8:1 /data /mnt/my\040disk rw shared:2 - ext4 /dev/sda1 rw
//!           root  mount point        tags
//! ```
//!
//! The table is read as bytes, because a path may be in any encoding.

use std::ffi::OsString;
use std::io;
use std::os::unix::ffi::OsStringExt as _;
use std::path::{Path, PathBuf};

/// One line of the table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mount {
    /// The directory of the file system that is mounted: `/`, or the source of a bind mount.
    pub root: PathBuf,
    /// The mount point, without symbolic links.
    pub point: PathBuf,
    pub propagation: PropagationType,
}

/// How mounts and unmounts below a mount spread to its copies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PropagationType {
    /// The mount neither sends nor receives them.
    Private,
    /// The mount only receives them.
    Slave,
    /// The mount sends and receives them.
    Shared,
}

/// Reads the mounts of the calling thread, which may have left the namespace of its process.
pub fn of_thread() -> io::Result<Vec<Mount>> {
    of_process("/proc/thread-self")
}

/// Reads the mounts of the process whose directory is `proc_dir`, such as `/proc/1`.
pub fn of_process(proc_dir: &str) -> io::Result<Vec<Mount>> {
    Ok(parse(&std::fs::read(format!("{proc_dir}/mountinfo"))?))
}

/// Parses a table, and keeps its order.
pub fn parse(table: &[u8]) -> Vec<Mount> {
    table.split(|byte| *byte == b'\n').filter_map(parse_line).collect()
}

/// Finds the mount that holds a canonical path.
pub fn holding<'a>(mounts: &'a [Mount], path: &Path) -> Option<&'a Mount> {
    // Of several mounts on one point this takes the last, which hides the others.
    let above = mounts.iter().filter(|mount| path.starts_with(&mount.point));
    above.max_by_key(|mount| mount.point.as_os_str().len())
}

fn parse_line(line: &[u8]) -> Option<Mount> {
    let mut fields = line.split(|byte| *byte == b' ');
    let root = unescape(fields.nth(3)?);
    let point = unescape(fields.next()?);

    let tags: Vec<&[u8]> = fields.skip(1).take_while(|field| *field != b"-").collect();
    let propagation = if tags.iter().any(|tag| tag.starts_with(b"shared:")) {
        PropagationType::Shared
    } else if tags.iter().any(|tag| tag.starts_with(b"master:")) {
        PropagationType::Slave
    } else {
        PropagationType::Private
    };
    Some(Mount { root, point, propagation })
}

/// Decodes the octal escapes that stand for spaces, tabs, line breaks and backslashes.
fn unescape(mut field: &[u8]) -> PathBuf {
    let mut path = Vec::with_capacity(field.len());
    loop {
        match field {
            [b'\\', high @ b'0'..=b'3', middle @ b'0'..=b'7', low @ b'0'..=b'7', rest @ ..] => {
                path.push((high - b'0') * 64 + (middle - b'0') * 8 + (low - b'0'));
                field = rest;
            }
            [byte, rest @ ..] => {
                path.push(*byte);
                field = rest;
            }
            [] => return OsString::from_vec(path).into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_unescaped_and_need_not_be_utf8() {
        let mounts = parse(b"2 1 8:1 /a\\134040 /M\xfcll\\040b rw - ext4 /dev/sda1 rw\n");
        let expected = Mount {
            root: r"/a\040".into(),
            point: OsString::from_vec(b"/M\xfcll b".to_vec()).into(),
            propagation: PropagationType::Private,
        };
        assert_eq!(mounts, [expected]);
    }

    #[test]
    fn the_mount_of_a_path_is_the_last_and_deepest_above_it() {
        let mounts = parse(
            b"29 1 8:1 / / rw,relatime shared:1 - ext4 /dev/sda1 rw\n\
              30 29 0:5 / /srv rw shared:2 - tmpfs tmpfs rw\n\
              31 29 0:6 / /srv rw - tmpfs shared:x rw\n\
              32 31 0:7 / /srv/slave rw master:1 - tmpfs tmpfs rw\n",
        );
        for (path, point, propagation) in [
            ("/etc", "/", PropagationType::Shared),
            ("/srv/x", "/srv", PropagationType::Private),
            ("/srvx", "/", PropagationType::Shared),
            ("/srv/slave", "/srv/slave", PropagationType::Slave),
        ] {
            let expected = Mount { root: "/".into(), point: point.into(), propagation };
            assert_eq!(holding(&mounts, Path::new(path)), Some(&expected), "{path}");
        }
    }
}
