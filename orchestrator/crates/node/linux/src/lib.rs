//! Interfaces of the Linux kernel that several parts of a node use: the cgroup file system, a
//! container's root file system, the mount table, sysctls and nf_tables.

pub mod cgroupfs;
pub mod mountinfo;
pub mod rootfs;
pub mod sysctl;
pub mod nftables;
