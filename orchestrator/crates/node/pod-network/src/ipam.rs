//! IP address management: a small pool of pod addresses, synced to disk at each change.
//!
//! The node's range gives all but its first address (the network), its second (the bridge) and its
//! last (broadcast). A freed address is used again as late as possible, because peers may still be
//! sending to its previous pod.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use object_model::Cidr;

/// The contents of the pool's file.
#[derive(Debug, Default, Clone, PartialEq, Serialize, Deserialize)]
struct Record {
    /// Pod uid → address.
    held: BTreeMap<String, Ipv4Addr>,
    /// The position in the range of the address that was assigned last.
    last: u64,
}

/// The addresses of one node.
#[derive(Debug)]
pub struct Pool {
    range: Cidr,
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
    pub fn open(range: Cidr, path: &Path) -> io::Result<Self> {
        let mut record: Record = match std::fs::read(path) {
            Ok(text) => serde_json::from_slice(&text)?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => Record::default(),
            Err(error) => return Err(error),
        };
        record.held.retain(|_, address| range.contains(*address));
        Ok(Self { record: Mutex::new(record), ..Self::empty(range, path) })
    }

    /// A pool in which nobody holds an address, whatever is at `path`.
    pub(crate) fn empty(range: Cidr, path: &Path) -> Self {
        Self { range, path: path.to_owned(), record: Mutex::default(), writer: Mutex::default() }
    }

    /// Gives running pods the addresses that they have, and takes those from any other holder. That
    /// holds even if the file cannot be written. `is_lost` writes it also without a change.
    pub(crate) fn adopt(&self, running: Vec<(String, Ipv4Addr)>, is_lost: bool) -> io::Result<()> {
        let mut record = self.record.lock();
        let before = record.clone();
        for (uid, address) in running.into_iter().filter(|(_, ip)| self.range.contains(*ip)) {
            record.held.retain(|_, held| *held != address);
            record.held.insert(uid, address);
        }

        if is_lost || *record != before { self.save(&record) } else { Ok(()) }
    }

    /// The bridge's own address.
    pub fn gateway(&self) -> Ipv4Addr {
        self.range.nth(1).unwrap_or_else(|| self.range.network())
    }

    /// The address of `uid`: the one it holds, else the next free one; `None` if none is left.
    pub fn assign(&self, uid: &str) -> io::Result<Option<Ipv4Addr>> {
        if let Some(address) = self.address_of(uid) {
            return Ok(Some(address));
        }

        self.change(|record| {
            if !record.held.contains_key(uid)
                && let Some((position, address)) = next_free(self.range, record)
            {
                record.held.insert(uid.to_owned(), address);
                record.last = position;
            }
        })?;
        Ok(self.address_of(uid))
    }

    pub(crate) fn address_of(&self, uid: &str) -> Option<Ipv4Addr> {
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

/// The first free address after the last one given out, going round once.
fn next_free(range: Cidr, record: &Record) -> Option<(u64, Ipv4Addr)> {
    const FIRST: u64 = 2;
    let usable = range.size().checked_sub(FIRST + 1).filter(|count| *count > 0)?;
    let held: BTreeSet<Ipv4Addr> = record.held.values().copied().collect();

    // The position after `last`, counted from `FIRST`.
    let start = record.last.max(FIRST - 1) + 1 - FIRST;
    (0..usable)
        .map(|step| FIRST + (start + step) % usable)
        .filter_map(|position| range.nth(position).map(|address| (position, address)))
        .find(|(_, address)| !held.contains(address))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pool(dir: &tempfile::TempDir, range: &str) -> Pool {
        let range = range.parse().expect("a range");
        Pool::open(range, &dir.path().join("addresses.json")).expect("opens")
    }

    #[test]
    fn a_pod_keeps_its_address_over_restarts() {
        let dir = tempfile::tempdir().expect("a directory for the test");
        let first = pool(&dir, "10.9.0.0/24").assign("a").expect("writes").expect("is free");
        assert_eq!(first, Ipv4Addr::new(10, 9, 0, 2));
        let again = pool(&dir, "10.9.0.0/24");
        assert_eq!(again.assign("a").expect("writes"), Some(first));
        assert_eq!(again.gateway(), Ipv4Addr::new(10, 9, 0, 1));
    }

    #[test]
    fn freed_addresses_come_back_last_and_no_other_is_given() {
        let dir = tempfile::tempdir().expect("a directory for the test");
        let pool = pool(&dir, "10.9.0.0/29");
        let address = |uid: &str| pool.assign(uid).expect("writes").map(|ip| ip.octets()[3]);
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
}
