//! The store's tools, which no request waits for: the continuous [`backup`], and the commands that
//! work [`offline`], on the data of a stopped member or of etcd.

pub mod backup;
pub mod offline;

mod alarms;

/// What stands for this crate's name in the targets of its log lines.
const LOG_TARGET: &str = "store";
