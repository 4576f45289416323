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

/// The tool whose output our commands must match. The newest takes minutes to build, so `tests/run`
/// names an older one unless it is given `--all`.
fn reference_kubectl() -> String {
    std::env::var("TESTS_KUBECTL").unwrap_or_else(|_| "kubectl-1.37".to_owned())
}
