//! A program written against a release of this library still compiles.
//!
//! `names.txt` uses every released public path: the fields, variants and traits of each type, and the
//! signature of each function. A line there is never changed: the module `released` keeps it compiling.

#![allow(deprecated, unused, unused_qualifications, reason = "the names are only mentioned")]
#![allow(
    elided_lifetimes_in_paths,
    clippy::all,
    reason = "generated from rustdoc's JSON of the releases"
)]

mod validate;
mod views;

/// The compiler makes this check.
fn mentions_every_released_name() {
    include!("names.txt")
}

/// These hold a lock, and were released with one of `std`, which lets them pass `catch_unwind`.
fn types_with_locks_are_unwind_safe() {
    use orchestrator::{api, apiserver, client, cloud, etcd, kubelet, registry, scheduler, tasks};
    fn is<T: std::panic::UnwindSafe + std::panic::RefUnwindSafe>() {}
    is::<api::admission::Input<'_>>();
    is::<api::cel::Authorizer>();
    is::<apiserver::Audit>();
    is::<client::Cache<client::view::Pod>>();
    is::<client::WorkQueue<String>>();
    is::<client::election::Term>();
    is::<client::key_index::KeyIndex<String>>();
    is::<client::node_lease::NodeLease>();
    is::<client::rbac::Rbac>();
    is::<client::selectors::Selecting>();
    is::<cloud::Local>();
    is::<etcd::Fence>();
    is::<etcd::Lease>();
    is::<kubelet::images::Progress>();
    is::<kubelet::images::Puller>();
    is::<kubelet::network::Network>();
    is::<kubelet::network::Peers>();
    is::<kubelet::network::Pool>();
    is::<kubelet::network::Prober>();
    is::<registry::DeleteOptions>();
    is::<registry::Warnings>();
    is::<registry::WriteOptions>();
    is::<registry::annotations::Annotations>();
    is::<registry::dial::Dialer>();
    is::<scheduler::snapshot::Snapshot>();
    is::<tasks::Tasks>();
}
