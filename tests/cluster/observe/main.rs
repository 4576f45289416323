//! Seeing the cluster: the command line, the dashboard, metrics and logs.

mod apply;
mod dashboard;
mod get;
mod history;
mod logs;
mod prometheus;
mod simulate;
mod sinks;
mod usage;
mod why;
