//! The list of jobs that `load all` runs, in this order: first what reads the fresh key space, then
//! what adds to it, then what kills, then the leases, last what makes the store several times as
//! large.

use super::contest::Route;
use super::disturb::Disturbance;
use super::job::{Job, Kind, Outage};
use super::work::KvRequest;

/// The jobs for one member.
pub fn all() -> Vec<Job> {
    let mut jobs = vec![fill()];
    jobs.extend(reads());
    jobs.extend(watches());
    jobs.extend(writes());
    jobs.extend(pauses());
    jobs.push(job("boot, idle before", Kind::Outage(Outage::Boot { loaded: false }), 1, 1));
    jobs.push(job("boot, full load before", Kind::Outage(Outage::Boot { loaded: true }), 64, 8));
    // Last: the leases stay, and a boot would have to read them.
    jobs.push(job("lease grant, 64 clients", Kind::Grant, 64, 8));
    jobs.push(job("lease keepalive, 64 clients", Kind::KeepAlive, 64, 8));
    jobs.push(job("sustained load, 100 puts each, 64 clients", Kind::Sustained, 64, 8));
    jobs
}

/// The jobs for several members.
pub fn replicated() -> Vec<Job> {
    let get = |serializable| KvRequest::Get { serializable };
    let mut loads = vec![
        keys("get, linearizable, 64 clients", get(false), 64, 9),
        keys("get, serializable, 64 clients", get(true), 64, 9),
        keys("put, 1 client", KvRequest::Put, 1, 1),
    ];
    for (clients, connections) in [(64, 9), (512, 33), (1_000, 33)] {
        loads.push(keys(&format!("put, {clients} clients"), KvRequest::Put, clients, connections));
    }
    loads.push(keys("mixed, 4 gets to 1 put, 64 clients", KvRequest::Mixed, 64, 9));
    let mut jobs = vec![fill()];
    for load in loads {
        jobs.push(Job { name: format!("{}, leader", load.name), ..load.clone() });
        if load.connections > 1 {
            jobs.push(Job { name: format!("{}, all", load.name), route: Route::All, ..load });
        }
    }
    jobs.push(job("put, 64 clients, a follower", Kind::Outage(Outage::Follower), 64, 9));
    jobs
}

/// What comes before every job that reads.
pub fn fill() -> Job {
    job("fill", Kind::Fill, 8, 4)
}

fn job(name: &str, kind: Kind, clients: usize, connections: usize) -> Job {
    Job { name: name.to_owned(), kind, clients, connections, rate: None, route: Route::Leader }
}

fn keys(name: &str, ask: KvRequest, clients: usize, connections: usize) -> Job {
    job(name, Kind::Keys(ask), clients, connections)
}

fn reads() -> Vec<Job> {
    let get = |serializable| KvRequest::Get { serializable };
    let mut jobs = vec![
        keys("get, linearizable, 1 client", get(false), 1, 1),
        keys("get, linearizable, 64 clients", get(false), 64, 8),
        keys("get, serializable, 64 clients", get(true), 64, 8),
    ];
    for rows in [1, 100, 1_000, 10_000] {
        for (hot, name) in [(true, "hot"), (false, "whole key space")] {
            let name = format!("range of {rows}, {name}, rows");
            jobs.push(keys(&name, KvRequest::Range { rows, hot }, 8, 8));
        }
    }
    jobs.push(keys("page of 500, rows", KvRequest::Page { rows: 500 }, 8, 8));
    jobs.push(keys("range stream of 10000, rows", KvRequest::RangeStream { rows: 10_000 }, 8, 8));
    jobs
}

/// Different keys of a fan-out on many.
const FAN_KEYS: u64 = 1_000;

fn watches() -> Vec<Job> {
    let mut jobs = Vec::new();
    for (watchers, puts) in [(100, 10_000), (1_000, 1_000)] {
        for (keys, name) in [(1, "one key"), (FAN_KEYS, "many keys")] {
            let name = format!("watch, {watchers} × {puts}, {name}, events");
            jobs.push(job(&name, Kind::Fan { watchers, puts, keys }, 32, 8));
        }
    }
    jobs.push(job("watch, put to event", Kind::WatchLatency, 1, 1));
    jobs
}

fn writes() -> Vec<Job> {
    let mut jobs: Vec<Job> = [(1, 1), (64, 8), (512, 32), (1_000, 32)]
        .map(|(clients, connections)| {
            let name = format!("put, {clients} client{}", if clients == 1 { "" } else { "s" });
            keys(&name, KvRequest::Put, clients, connections)
        })
        .into();
    let open = keys("put, open loop at 5000/s", KvRequest::Put, 1_000, 8);
    jobs.push(Job { rate: Some(5_000), ..open });
    jobs.push(keys("txn, 64 clients", KvRequest::Txn, 64, 8));
    jobs.push(keys("mixed, 4 gets to 1 put, 64 clients", KvRequest::Mixed, 64, 8));
    jobs.push(keys("delete, 64 clients", KvRequest::Delete, 64, 8));
    jobs.push(job("kubernetes:", Kind::Kubernetes, 32, 4));
    jobs
}

fn pauses() -> Vec<Job> {
    let kinds = [
        Disturbance::None,
        Disturbance::Snapshot,
        Disturbance::Compaction,
        Disturbance::Defragment,
    ];
    let name = |kind: Disturbance| format!("puts, 8 clients, during: {}", kind.name());
    kinds.map(|kind| job(&name(kind), Kind::Disturb(kind), 8, 8)).into()
}

#[cfg(test)]
mod tests {
    //! Names are what `--only` finds jobs by.

    #[test]
    fn names_differ() {
        let jobs = super::all();
        let names: std::collections::BTreeSet<_> = jobs.iter().map(|job| &job.name).collect();
        assert_eq!(names.len(), jobs.len());
    }
}
