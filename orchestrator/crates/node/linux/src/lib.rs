//! Interfaces of the Linux kernel that several parts of a node use: the cgroup file system, a
//! container's root file system, and nf_tables.

pub mod cgroupfs;
pub mod rootfs;
pub mod nftables;
