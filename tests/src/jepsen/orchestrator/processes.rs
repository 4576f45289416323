//! Observes the containers that really run, in `/proc`, whatever the API says of them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use super::history::{Process, Record, Recorder};

/// A pod runs for a second or more after it is told to stop.
pub(super) const INTERVAL: Duration = Duration::from_millis(100);

/// A container's process at one moment.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Container {
    pub(super) pid: i32,
    pub(super) pod: String,
    pub(super) uid: String,
    machine: String,
    pub(super) address: Ipv4Addr,
}

/// Records the lives of the run's containers until `stop` is set.
///
/// A scan takes time, so a life is recorded from the end of the first scan that has found it to the
/// start of the last. Lives that overlap in the history have then overlapped in fact.
pub(super) fn observe(marker: &str, stop: &AtomicBool, log: &Recorder) {
    let mut lives = BTreeMap::new();
    loop {
        let (before, is_last) = (log.now(), stop.load(Ordering::Relaxed));
        let found = if is_last { BTreeSet::new() } else { scan(marker) };
        let after = log.now();
        for (container, (from, to)) in lives.extract_if(.., |seen, _| !found.contains(seen)) {
            let Container { pod, uid, machine, address, .. } = container;
            log.write(&Record::Process(Process { pod, uid, machine, address, from, to }));
        }
        for container in found {
            lives.entry(container).or_insert((after, before)).1 = before;
        }
        if is_last {
            return;
        }
        std::thread::sleep(INTERVAL);
    }
}

/// The run's containers, once for each address that they have.
pub(super) fn scan(marker: &str) -> BTreeSet<Container> {
    let all = std::fs::read_dir("/proc").expect("/proc is readable").flatten();
    let pids = all.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    pids.filter_map(|pid| inspect(pid, marker)).flatten().collect()
}

fn inspect(pid: i32, marker: &str) -> Option<Vec<Container>> {
    let read = |file: &str| std::fs::read_to_string(format!("/proc/{pid}/{file}")).ok();
    read("comm").filter(|name| name == "testbox\n")?;
    let (groups, routes, environment) = (read("cgroup")?, read("net/fib_trie")?, read("environ")?);
    let variable = |name: &str| environment.split('\0').find_map(|pair| pair.strip_prefix(name));
    variable("JEPSEN_RUN=").filter(|run| *run == marker)?;
    let (pod, uid) = (variable("JEPSEN_POD=")?, variable("JEPSEN_UID=")?);
    let machine = groups.lines().find(|line| line.contains(uid))?.split('/').nth(1)?;
    let container = |address| Container {
        pid,
        pod: pod.to_owned(),
        uid: uid.to_owned(),
        machine: machine.to_owned(),
        address,
    };
    Some(local_addresses(&routes).map(container).collect())
}

/// The kernel prints an address as `|-- 10.244.0.2`, and `/32 host LOCAL` on the line below.
fn local_addresses(fib_trie: &str) -> impl Iterator<Item = Ipv4Addr> {
    let pairs = fib_trie.lines().zip(fib_trie.lines().skip(1));
    let local = pairs.filter(|(_, kind)| kind.trim() == "/32 host LOCAL");
    let addresses = local.filter_map(|(leaf, _)| leaf.split(' ').next_back()?.parse().ok());
    addresses.filter(|address: &Ipv4Addr| !address.is_loopback())
}
