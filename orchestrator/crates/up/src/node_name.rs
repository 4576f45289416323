//! The node's name, kept in the data directory: pods and volumes are bound to it, and DHCP may
//! change the host name.

use std::io;
use std::path::Path;

use super::{args, config};

const FILE: &str = "node-name";

/// The flag's name; else that of the last start; else the host's.
pub(super) fn resolve(flag: Option<&str>, data_dir: &Path, host: &str) -> anyhow::Result<String> {
    let name = flag.map(str::to_owned).or_else(|| recorded(data_dir));
    config::node_name(name.as_deref(), host)
}

/// The flags, with the name of the last start for a default.
pub(super) fn with_recorded(mut args: args::Up) -> args::Up {
    args.node_name = args.node_name.or_else(|| recorded(&args.data.data_dir));
    args
}

/// The name at the last start. Earlier releases wrote it only into the node's certificate.
fn recorded(data_dir: &Path) -> Option<String> {
    match std::fs::read_to_string(data_dir.join(FILE)) {
        Ok(text) => Some(text.trim().to_owned()),
        Err(_) => data_dir.join("pods").exists().then(|| pki::node_name(&data_dir.join("pki")))?,
    }
}

/// Records the name. Returns a warning if the node had another.
pub(super) fn record(data_dir: &Path, name: &str) -> io::Result<Option<String>> {
    let before = recorded(data_dir);
    let path = data_dir.join(FILE);
    if before.as_deref() != Some(name) || !path.exists() {
        pki::write_atomic(&path, format!("{name}\n").as_bytes(), 0o600)?;
    }
    Ok(before.filter(|before| before != name).map(|before| {
        format!(
            "the node was named {before}, and its persistent volumes stay bound to that name: go \
             back with --node-name {before}, or run kubectl delete node {before}"
        )
    }))
}
