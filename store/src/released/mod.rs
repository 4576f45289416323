//! What the library exports, item by item. What a crate of the store makes `pub` is not exported
//! until it stands here.
//!
//! A released name that has been renamed stays as an alias. Enums are re-exported instead of
//! aliased, so that their variants can be imported.

#[doc(hidden)]
pub mod bugs;
pub(crate) mod of_config;
pub(crate) mod of_engine;
pub(crate) mod of_etcd_files;
pub(crate) mod of_raft;
pub(crate) mod of_server;
pub(crate) mod of_tools;
