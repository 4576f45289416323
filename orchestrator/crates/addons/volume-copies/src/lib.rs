//! Copies of local volumes. A master drives each copy, and nodes only answer its requests.
//!
//! | module | job |
//! |---|---|
//! | [`backup`] | backs volumes up into repositories, and prunes those |
//! | [`mover`] | moves a volume to another node, or restores it from a backup |
//! | [`snapshots`] | VolumeSnapshots and clones |
//! | [`client`] | reads and writes a volume's files through its node's kubelet |
//! | `restic` | restic's repository format |

pub mod backup;
pub mod mover;
pub mod snapshots;
pub mod client;
mod restic;
