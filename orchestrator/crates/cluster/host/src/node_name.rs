//! The node's name, kept in the data directory: pods and volumes are bound to it, and DHCP may
//! change the host name.

use std::io;
use std::path::Path;

use anyhow::ensure;

/// Longest name of a node, as for every object.
const NODE_NAME_MAX: usize = 253;
const FILE: &str = "node-name";

/// The flag's name; else that of the last start; else the host's.
pub fn resolve(flag: Option<&str>, data_dir: &Path, host: &str) -> anyhow::Result<String> {
    let name = flag.map(str::to_owned).or_else(|| recorded(data_dir));
    choose(name.as_deref(), host)
}

/// The name at the last start. Earlier releases wrote it only into the node's certificate.
pub fn recorded(data_dir: &Path) -> Option<String> {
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
pub fn record(data_dir: &Path, name: &str) -> io::Result<Option<String>> {
    let before = recorded(data_dir);
    let path = data_dir.join(FILE);
    let line = format!("{name}\n");
    if !std::fs::read_to_string(&path).is_ok_and(|text| text == line) {
        base::file::write_atomic(&path, line.as_bytes(), 0o600)?;
    }
    Ok(before.filter(|before| before != name).map(|before| {
        format!(
            "the node was named {before}, and its persistent volumes stay bound to that name: go \
             back with --node-name {before} if you need them"
        )
    }))
}

/// The flag as it is, or the host's name made into a node name.
pub fn choose(flag: Option<&str>, host_name: &str) -> anyhow::Result<String> {
    let Some(name) = flag else {
        let made = host_name.to_ascii_lowercase().replace('_', "-");
        ensure!(
            is_valid(&made),
            "the host name {host_name:?} cannot name a node; give one with --node-name"
        );
        return Ok(made);
    };
    ensure!(
        is_valid(name),
        "--node-name {name:?}: lower-case letters, digits, '-' and '.' only, with a letter or digit at both ends"
    );
    Ok(name.to_owned())
}

/// Whether a node can have this name.
pub fn is_valid(name: &str) -> bool {
    let inner =
        |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"-".contains(&byte);
    let edge = |byte: &u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
    name.len() <= NODE_NAME_MAX
        && name.split('.').all(|label| {
            let bytes = label.as_bytes();
            bytes.first().is_some_and(edge)
                && bytes.last().is_some_and(edge)
                && bytes.iter().all(|byte| inner(*byte))
        })
}
