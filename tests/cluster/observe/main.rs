//! Seeing the cluster: the command line, the dashboard, metrics and logs.

mod apply;
mod dashboard;
mod get;
mod history;
mod logs;
mod operations;
mod other_users;
mod prometheus;
mod rewind;
mod rewind_release;
mod simulate;
mod sinks;
mod tutorial;
mod usage;
mod why;
