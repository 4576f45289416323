//! The checks for root and for its capabilities, whose errors say what to run instead.

use std::ffi::OsString;

pub use advice::quote;

/// The variables that select a cluster. `sudo` drops them, unless its command line sets them.
const VARIABLES: [&str; 3] = ["ORCHESTRATOR_DATA_DIR", "ORCHESTRATOR_CONFIG", "KUBECONFIG"];

/// The capabilities for mounts and for networks. Docker drops both by default.
const NODE_CAPABILITIES: [&str; 2] = ["CAP_SYS_ADMIN", "CAP_NET_ADMIN"];

/// Refuses to go on without root. `why` completes "… needs root".
pub fn require(why: &str) -> anyhow::Result<()> {
    if nix::unistd::geteuid().is_root() {
        return Ok(());
    }
    let program = std::env::current_exe().map_or_else(|_| "orchestrator".into(), OsString::from);
    let words = std::iter::once(program).chain(std::env::args_os().skip(1));
    let words = words.map(|word| quote(&word.to_string_lossy()));
    let assignment = |name: &str| Some(format!("{name}={}", quote(&std::env::var(name).ok()?)));
    let command = Vec::from_iter(VARIABLES.into_iter().filter_map(assignment).chain(words));
    anyhow::bail!("{why} needs root; run: sudo {}", command.join(" "))
}

/// Refuses a root that cannot run a node, such as that of an ordinary container.
pub fn require_node_capabilities() -> anyhow::Result<()> {
    check_node_capabilities().map_err(|cause| {
        anyhow::anyhow!(
            "{cause}; if it runs in a container, start that with --privileged, or else run only \
             the API with --no-node"
        )
    })
}

/// [`require_node_capabilities`] without the remedy.
pub fn check_node_capabilities() -> anyhow::Result<()> {
    let Ok(status) = std::fs::read_to_string("/proc/self/status") else { return Ok(()) };
    let held = node_host::machine::capabilities(&status);
    let missing =
        Vec::from_iter(NODE_CAPABILITIES.into_iter().filter(|name| !held.contains(*name)));
    anyhow::ensure!(
        missing.is_empty(),
        "a node needs {}, which this process lacks",
        missing.join(" and ")
    );
    Ok(())
}
