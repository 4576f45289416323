//! The machine below a node, as the kubelet and its libraries need it.
//!
//! | subject | modules |
//! |---|---|
//! | what the machine has, and what is left | [`machine`], [`available`] |
//! | the cgroups of pods and of their shims | [`cgroup`], [`shims`] |
//! | what is in use | [`counters`], [`disk_usage`] |
//! | what a node without root lacks | [`unenforced`] |
//! | folders | [`paths`], [`kubelet_dir`], [`listing`] |
//! | the sockets of runtimes, drivers and device plugins | [`grpc`] |

pub mod available;
pub mod cgroup;
pub mod counters;
pub mod disk_usage;
pub mod grpc;
pub mod kubelet_dir;
pub mod listing;
pub mod machine;
mod owner;
pub mod paths;
pub mod shims;
pub mod unenforced;
