//! Interfaces of the Linux kernel that several parts of a node use. Nothing here watches the API.
//!
//! | module | job |
//! |---|---|
//! | [`cgroupfs`] | limits, lists, freezes and kills the processes of a cgroup, on v1 and v2 |
//! | [`rootfs`] | mounts a container's layers; has the program of the built-in image |
//! | [`mountinfo`] | reads the mount table |
//! | [`sysctl`] | finds the file of a sysctl |
//! | [`user_namespace`] | tells whether this process is without root, and which ids it has |
//! | [`nftables`] | writes, reads and watches the packet filter |
//! | [`sock_diag`] | lists the listening sockets of a network namespace |
//! | [`tcp`] | listens on one IP family or on both |
//! | [`generic_netlink`] | sends requests to a family of generic netlink, such as WireGuard |

pub mod cgroupfs;
pub mod rootfs;
pub mod mountinfo;
pub mod sysctl;
pub mod user_namespace;
pub mod nftables;
pub mod sock_diag;
pub mod tcp;
pub mod generic_netlink;
