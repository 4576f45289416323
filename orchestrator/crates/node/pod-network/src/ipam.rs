//! IP address management: a small pool of pod addresses, synced to disk at each change.
//!
//! The node's range gives all but its first address (the network), its second (the bridge) and its
//! last (broadcast). A freed address is used again as late as possible, because peers may still be
//! sending to its previous pod.
//!
//! With dual stack, a pod has the same position in both ranges: `10.244.0.7` and `fd00:244::7`.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::Families;
use object_model::{HasFamily, IpRange, IpRanges, Ips};

/// The position in a range of the first address for pods.
const FIRST: u64 = 2;
/// How much of an IPv6 range is used. A pod's MAC address has room for 16 bits of its position.
const POSITIONS_MAX: u64 = 1 << 16;

/// The contents of the pool's file.
#[derive(Debug, Default, Clone, PartialEq, Serialize, Deserialize)]
struct Record {
    /// Pod uid → addresses.
    held: BTreeMap<String, Ips>,
    /// The position in the range of the address that was assigned last.
    last: u64,
}

/// The addresses of one node.
#[derive(Debug)]
pub struct Pool {
    range: IpRanges,
    path: PathBuf,
    record: Mutex<Record>,
    /// Held during a change, so that readers of `record` do not wait for the disk.
    writer: Mutex<()>,
}

// As released. The locks of `parking_lot` lack this.
impl std::panic::RefUnwindSafe for Pool {}

impl Pool {
    /// Opens the pool recorded at `path`, or starts an empty one. Addresses outside `range`, from
    /// before it was changed, are forgotten.
    pub fn open(range: IpRanges, path: &Path) -> io::Result<Self> {
        let mut record: Record = match std::fs::read(path) {
            Ok(text) => serde_json::from_slice(&text)?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => Record::default(),
            Err(error) => return Err(error),
        };
        record.held = within(range, record.held).collect();
        Ok(Self { record: Mutex::new(record), ..Self::empty(range, path) })
    }

    /// A pool in which nobody holds an address, whatever is at `path`.
    pub(crate) fn empty(range: IpRanges, path: &Path) -> Self {
        Self { range, path: path.to_owned(), record: Mutex::default(), writer: Mutex::default() }
    }

    /// Gives running pods the addresses that they have, and takes those from any other holder. That
    /// holds even if the file cannot be written. `is_lost` writes it also without a change.
    pub(crate) fn adopt(&self, running: Vec<(String, Ips)>, is_lost: bool) -> io::Result<()> {
        let mut record = self.record.lock();
        let before = record.clone();
        for (uid, address) in within(self.range, running) {
            record.held.retain(|_, held| held.primary() != address.primary());
            record.held.insert(uid, address);
        }

        if is_lost || *record != before { self.save(&record) } else { Ok(()) }
    }

    /// The bridge's own addresses.
    pub fn gateway(&self) -> Ips {
        self.range.map(gateway)
    }

    /// The addresses of `uid`: those it holds, else the next free ones; `None` if none are left.
    /// A pod from before dual stack was turned on gets its second address.
    pub fn assign(&self, uid: &str) -> io::Result<Option<Ips>> {
        let complete =
            || self.address_of(uid).filter(|held| held.families() == self.range.families());
        if let Some(addresses) = complete() {
            return Ok(Some(addresses));
        }

        self.change(|record| {
            let held = record.held.get(uid).map(|held| held.primary());
            let position = held.and_then(|held| self.range.primary().index_of(held.into()));
            if let Some(addresses) = position.and_then(|position| at(self.range, position)) {
                record.held.insert(uid.to_owned(), addresses);
            } else if let Some((position, addresses)) = next_free(self.range, record) {
                record.held.insert(uid.to_owned(), addresses);
                record.last = position;
            }
        })?;
        Ok(complete())
    }

    pub(crate) fn address_of(&self, uid: &str) -> Option<Ips> {
        self.record.lock().held.get(uid).copied()
    }

    /// The uids of the pods that hold an address.
    pub(crate) fn holders(&self) -> Vec<String> {
        self.record.lock().held.keys().cloned().collect()
    }

    /// Frees the address of `uid`, if it holds one.
    pub fn release(&self, uid: &str) -> io::Result<()> {
        self.change(|record| _ = record.held.remove(uid))
    }

    /// Applies a change once it is on disk.
    fn change(&self, edit: impl FnOnce(&mut Record)) -> io::Result<()> {
        let _writer = self.writer.lock();
        let mut changed = self.record.lock().clone();
        edit(&mut changed);

        if changed != *self.record.lock() {
            self.save(&changed)?;
            *self.record.lock() = changed;
        }
        Ok(())
    }

    fn save(&self, record: &Record) -> io::Result<()> {
        base::file::write_atomic(&self.path, &serde_json::to_vec(record)?, 0o644)
    }
}

/// The node's own address in its pod range.
pub(crate) fn gateway(range: IpRange) -> IpAddr {
    range.nth(1).unwrap_or_else(|| range.network())
}

/// The first address of each of the `families`, in their order. `None` without the primary one.
pub(crate) fn pick(families: Families, addresses: &[IpAddr]) -> Option<Ips> {
    let first = |family| addresses.iter().copied().find(|address| address.family() == family);
    Ips::first_of_each(families.iter().map_while(first))
}

/// Drops the addresses outside the ranges, and the pods that are left without a primary address.
fn within(
    ranges: IpRanges,
    pods: impl IntoIterator<Item = (String, Ips)>,
) -> impl Iterator<Item = (String, Ips)> {
    pods.into_iter().filter_map(move |(uid, held)| {
        let inside = Vec::from_iter(held.iter().filter(|address| ranges.contains(*address)));
        Some((uid, pick(ranges.families(), &inside)?))
    })
}

/// The position after the last one that all ranges have for pods.
fn end(ranges: IpRanges) -> u64 {
    ranges.iter().map(IpRange::size).fold(POSITIONS_MAX, u64::min) - 1
}

/// The addresses at a position, if all ranges have it.
fn at(ranges: IpRanges, position: u64) -> Option<Ips> {
    if position >= end(ranges) {
        return None;
    }
    Ips::first_of_each(ranges.iter().filter_map(|range| range.nth(position)))
}

/// The first free position after the last one given out, going round once.
fn next_free(ranges: IpRanges, record: &Record) -> Option<(u64, Ips)> {
    let usable = end(ranges).checked_sub(FIRST)?;
    let held: BTreeSet<IpAddr> = record.held.values().map(|held| held.primary()).collect();

    // The position after `last`, counted from `FIRST`.
    let start = record.last.max(FIRST - 1) + 1 - FIRST;
    (0..usable)
        .map(|step| FIRST + (start + step) % usable)
        .filter_map(|position| Some((position, at(ranges, position)?)))
        .find(|(_, addresses)| !held.contains(&addresses.primary()))
}

#[cfg(test)]
mod tests {
    use object_model::ip::octets;

    use super::*;

    fn pool(dir: &tempfile::TempDir, range: &str) -> Pool {
        let range = range.parse().expect("a range");
        Pool::open(range, &dir.path().join("addresses.json")).expect("opens")
    }

    #[test]
    fn a_pod_keeps_its_address_over_restarts() {
        let dir = tempfile::tempdir().expect("a directory for the test");
        let first = pool(&dir, "10.9.0.0/24").assign("a").expect("writes").expect("is free");
        assert_eq!(first.to_string(), "10.9.0.2");
        let again = pool(&dir, "10.9.0.0/24");
        assert_eq!(again.assign("a").expect("writes"), Some(first));
        assert_eq!(again.gateway().to_string(), "10.9.0.1");
    }

    #[test]
    fn freed_addresses_come_back_last_and_no_other_is_given() {
        let dir = tempfile::tempdir().expect("a directory for the test");
        let pool = pool(&dir, "10.9.0.0/29");
        let address =
            |uid: &str| pool.assign(uid).expect("writes").map(|ip| octets(ip.primary())[3]);
        assert_eq!([address("a"), address("b")], [Some(2), Some(3)]);
        pool.release("a").expect("writes");
        let rest: Vec<_> = ["c", "d", "e", "f"].into_iter().map(address).collect();
        assert_eq!(rest, [Some(4), Some(5), Some(6), Some(2)]);
        assert_eq!(address("g"), None, "network, bridge and broadcast are not for pods");
    }

    #[test]
    fn a_running_pod_wins_over_an_outdated_file() {
        let dir = tempfile::tempdir().expect("a directory for the test");
        let open = || pool(&dir, "10.9.0.0/24");
        let address = open().assign("former").expect("writes").expect("is free");
        open().adopt(vec![("running".to_owned(), address)], false).expect("writes");
        assert_eq!(open().address_of("running"), Some(address));
        assert_ne!(open().assign("former").expect("writes"), Some(address));
    }

    fn assigned(pool: &Pool, uid: &str) -> String {
        pool.assign(uid).expect("writes").expect("is free").to_string()
    }

    #[test]
    fn a_pod_from_before_dual_stack_keeps_one_address_until_its_next_sandbox() {
        let dir = tempfile::tempdir().expect("a directory for the test");
        let file = r#"{"held":{"old":"10.9.0.7"},"last":9}"#;
        std::fs::write(dir.path().join("addresses.json"), file).expect("writes");

        let pool = pool(&dir, "10.9.0.0/24,fd00::/64");
        assert_eq!(assigned(&pool, "new"), "10.9.0.10,fd00::a");
        assert_eq!(pool.address_of("old"), "10.9.0.7".parse().ok());
        assert_eq!(assigned(&pool, "old"), "10.9.0.7,fd00::7");
    }

    #[test]
    fn a_pod_moves_if_the_added_range_lacks_its_position() {
        let dir = tempfile::tempdir().expect("a directory for the test");
        let file = r#"{"held":{},"last":254}"#;
        std::fs::write(dir.path().join("addresses.json"), file).expect("writes");

        assert_eq!(assigned(&pool(&dir, "fd00::/64"), "a"), "fd00::ff");
        assert_eq!(assigned(&pool(&dir, "fd00::/64,10.9.0.0/24"), "a"), "fd00::3,10.9.0.3");
    }
}
