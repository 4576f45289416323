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
        Ok(text) if text.ends_with('\n') => Some(text.trim().to_owned()),
        // It was cut short, or written by hand.
        Ok(text) => {
            let whole = certified(data_dir).filter(|name| name.starts_with(&text));
            whole.or_else(|| Some(text.trim().to_owned())).filter(|name| !name.is_empty())
        }
        Err(_) => data_dir.join("pods").exists().then(|| certified(data_dir))?,
    }
}

/// The name in the certificate of a master's node, or of a joined one.
fn certified(data_dir: &Path) -> Option<String> {
    let joined = || join::Credentials::read(data_dir).ok()?.node_name();
    pki::node_name(&data_dir.join("pki")).or_else(joined)
}

/// Records the name. Returns a warning if the node had another.
pub(super) fn record(data_dir: &Path, name: &str) -> io::Result<Option<String>> {
    let before = recorded(data_dir);
    let path = data_dir.join(FILE);
    let line = format!("{name}\n");
    if !std::fs::read_to_string(&path).is_ok_and(|text| text == line) {
        pki::write_atomic(&path, line.as_bytes(), 0o600)?;
    }
    Ok(before.filter(|before| before != name).map(|before| {
        format!(
            "the node was named {before}, and its persistent volumes stay bound to that name: go \
             back with --node-name {before}, or run kubectl delete node {before}"
        )
    }))
}
