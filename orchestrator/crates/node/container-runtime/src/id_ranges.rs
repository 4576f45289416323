//! The node's ids for pods with `hostUsers: false`. A range is recorded in its pod's directory, and
//! is free again when the pod has ended.

use std::collections::BTreeSet;
use std::io;
use std::ops::Range;
use std::path::Path;

use parking_lot::Mutex;

use crate::PodConfig;
use shim::user_namespace::{ID_COUNT, RECORD_FILE, recorded_root};
use tasks::run_blocking;

/// The ids for pods unless `/etc/subuid` names others, in units of [`ID_COUNT`]. They lie above the
/// subordinate ids that `useradd` gives to users.
const DEFAULT_POOL: Range<u32> = 0x4000..0x6000;

/// The id of the pod's root on the node, if it has a user namespace. The first call allocates it.
pub(crate) async fn root_of(pod: &PodConfig<'_>) -> Result<Option<u32>, String> {
    if pod.spec.host_users != Some(false) {
        return Ok(None);
    }

    let dir = pod.dir.to_owned();
    let work = move || -> io::Result<u32> {
        if let Some(root) = recorded_root(&dir)? {
            return Ok(root);
        }
        let users = read_pool("/etc/subuid".as_ref())?;
        let groups = read_pool("/etc/subgid".as_ref())?;
        match users {
            Some(pool) if groups.as_ref() == Some(&pool) => allocate(&dir, pool),
            _ => Err(io::Error::other(
                "the user kubelet needs one range, the same in /etc/subuid and /etc/subgid, whose \
                 start and length are positive multiples of 65536",
            )),
        }
    };
    run_blocking(work).await.map(Some).map_err(|error| format!("user namespace: {error}"))
}

/// The [`pool`] of a file. One that cannot be read may have given the default pool to others.
fn read_pool(file: &Path) -> io::Result<Option<Range<u32>>> {
    match std::fs::read(file) {
        Ok(text) => Ok(pool(&String::from_utf8_lossy(&text))),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Some(DEFAULT_POOL)),
        Err(error) => Err(io::Error::other(format!("cannot read {}: {error}", file.display()))),
    }
}

/// The range of the user `kubelet` in the text of `/etc/subuid`, or else the default pool. `None`
/// if the user has an invalid range, or several.
fn pool(text: &str) -> Option<Range<u32>> {
    let mut lines = text.lines().filter_map(|line| line.trim().strip_prefix("kubelet:"));
    let Some(line) = lines.next() else { return Some(DEFAULT_POOL) };
    if lines.next().is_some() {
        return None;
    }

    let units = |text: &str| {
        let ids: u32 = text.parse().ok()?;
        (ids > 0 && ids.is_multiple_of(ID_COUNT)).then_some(ids / ID_COUNT)
    };
    let (start, length) = line.split_once(':')?;
    let start = units(start)?;
    let length = units(length)?;
    // The highest id is not valid.
    Some(start..(start + length).min(u32::MAX / ID_COUNT))
}

/// Picks a range that no other pod has, records it in `pod_dir`, and returns its first id.
fn allocate(pod_dir: &Path, pool: Range<u32>) -> io::Result<u32> {
    static TURN: Mutex<()> = Mutex::new(());
    let _turn = TURN.lock();

    let mut used = BTreeSet::new();
    for other in std::fs::read_dir(pod_dir.join(".."))? {
        let other = other?.path();
        if other.is_dir() {
            used.extend(recorded_root(&other)?);
        }
    }

    let free = pool.map(|unit| unit * ID_COUNT).filter(|root| !used.contains(root));
    // At random, because the nodes of one machine do not know each other's pods.
    let root = free.min_by_key(|_| rand::random::<u32>()).ok_or_else(|| {
        io::Error::other(
            "all ids are in use; give the user kubelet more in /etc/subuid and /etc/subgid",
        )
    })?;

    base::file::write_atomic(&pod_dir.join(RECORD_FILE), root.to_string().as_bytes(), 0o600)?;
    Ok(root)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pool_never_holds_the_nodes_own_users() {
        assert_eq!(pool("me:100000:65536"), Some(DEFAULT_POOL));
        assert_eq!(pool("kubelet:65536:131072"), Some(1..3));
        assert_eq!(["kubelet:0:65536", "kubelet:100000:65536"].map(pool), [None, None]);
    }

    #[test]
    fn a_range_has_one_pod_at_a_time() {
        let pods = tempfile::tempdir().expect("a directory");
        let take = |name: &str| {
            std::fs::create_dir(pods.path().join(name)).expect("is made");
            allocate(&pods.path().join(name), 1..2).ok()
        };
        assert_eq!([take("a"), take("b")], [Some(ID_COUNT), None]);
        std::fs::remove_dir_all(pods.path().join("a")).expect("is removed");
        assert_eq!(take("c"), Some(ID_COUNT));
    }

    #[test]
    fn only_a_missing_file_gives_the_default_pool() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join("subuid");
        assert_eq!(read_pool(&file).expect("is missing"), Some(DEFAULT_POOL));
        std::fs::write(&file, b"ren\xe9:100000:65536\nkubelet:65536:131072").expect("is written");
        assert_eq!(read_pool(&file).expect("is read"), Some(1..3));
        assert!(read_pool(dir.path()).is_err());
    }

    #[test]
    fn a_damaged_record_is_named() {
        let pod = tempfile::tempdir().expect("a directory");
        std::fs::write(pod.path().join(RECORD_FILE), "").expect("is written");
        let error = recorded_root(pod.path()).expect_err("it is damaged");
        assert!(error.to_string().contains(RECORD_FILE), "{error}");
    }
}
