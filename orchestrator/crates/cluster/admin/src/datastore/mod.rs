//! The store of a cluster, as `up` and the commands of maintenance open it.
//!
//! | module | job |
//! |---|---|
//! | `backend` | starts the embedded store, or connects to one that runs elsewhere |
//! | `maintenance` | the same for a command, whether `up` runs or not |
//! | `continuous` | the embedded store's continuous backup, and the masters' reports on it |
//! | `member_file` | whether this master's store is alone, or one of several |
//! | `peer_probe` | asks the member at a peer port who it is |
//! | `secrets_encrypt`, `shared_keys` | the encryption of Secrets at rest |
//! | `reserve` | room on the disk that is held back for the store |
//! | `defrag` | `orchestrator defrag` |
//! | `etcd` | the store alone, under etcd's name |
//! | `remedies` | the commands that the embedded store names in its messages |

pub mod backend;
pub mod maintenance;
pub(crate) mod continuous;
mod bookkeeping;
pub mod member_file;
pub(crate) mod peer_probe;
pub mod secrets_encrypt;
pub mod shared_keys;
pub mod reserve;
pub mod defrag;
pub mod etcd;
mod remedies;
