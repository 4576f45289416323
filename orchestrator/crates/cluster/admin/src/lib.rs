//! Administration of a cluster. Each module has commands for the operator, and the part of `up` that
//! serves them. This is the only crate that links the store itself.
//!
//! | module | job |
//! |---|---|
//! | [`datastore`] | starts the embedded store, or connects to a remote one |
//! | [`members`] | masters that join and leave; `node`, `token` and `certificate` |
//! | [`backup`] | saves, verifies and restores the cluster; `snapshot` and `cluster-reset` |
//! | [`status`] | `status` and `check` |

pub mod datastore;
pub mod members;
pub mod backup;
pub mod status;
