//! Seeing the cluster: the command line, the dashboard, metrics and logs.

mod apply;
mod dashboard;
mod get;
mod history;
mod logs;
mod other_users;
mod prometheus;
mod simulate;
mod sinks;
mod usage;
mod why;
