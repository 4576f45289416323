//! The `store` binary, driven by `etcdctl`, `curl` and client libraries, and compared with etcd.

mod backup;
mod bad_input;
mod client_certificates;
mod clients;
mod crash;
mod deadlines;
mod differential;
mod edges;
mod etcdctl;
mod flags;
mod full_disk;
mod gateway;
mod hostile_clients;
mod jepsen;
mod load;
mod members;
mod metrics;
mod moving;
mod offline;
mod operations;
mod pings;
mod replicas;
mod security;
mod slow_readers;
mod snapshot;
mod watchers;
