//! The clusters of `--name`. A name stands for a data directory in one folder, and the path alone
//! tells that a cluster has a name. So `--data-dir` with that path means the same.

use std::path::{Path, PathBuf};

use anyhow::Context as _;

use crate::user;

const FOLDER: &str = "orchestrator-clusters";
/// Marks a cluster of `up --rm`, which keeps this file locked.
pub const TEMPORARY_FILE: &str = "temporary";
/// Holds the flags that the cluster remembers, in the format of the configuration file.
pub const FLAGS_FILE: &str = "flags.yaml";

/// Checks the value of `--name`.
pub fn parse(name: &str) -> Result<String, &'static str> {
    if object_model::validate::names::dns_label(name).is_empty() {
        Ok(name.to_owned())
    } else {
        Err("a name has up to 63 lower-case letters and digits, with hyphens between them")
    }
}

/// The folder with this user's named clusters.
pub fn folder() -> anyhow::Result<PathBuf> {
    // On the node, root of an unprivileged container cannot be told from an ordinary user.
    if let Some(mut entered) = user::entered_cluster().filter(|dir| name_of(dir).is_some()) {
        entered.pop();
        return Ok(entered);
    }
    let parent = if user::is_ordinary() { user::data_home() } else { Some("/var/lib".into()) };
    Ok(parent
        .context("there is no folder for the cluster: set HOME or XDG_DATA_HOME")?
        .join(FOLDER))
}

/// The data directories in [`folder`], sorted.
pub fn all() -> Vec<PathBuf> {
    let entries = folder().ok().and_then(|folder| folder.read_dir().ok());
    let mut all = Vec::from_iter(entries.into_iter().flatten().flatten().map(|entry| entry.path()));
    all.sort();
    all
}

/// The cluster's name, if it has one.
pub fn name_of(data_dir: &Path) -> Option<&str> {
    if data_dir.parent()?.ends_with(FOLDER) { data_dir.file_name()?.to_str() } else { None }
}

/// What to say if the data directory is missing, and `--name` was probably mistyped or forgotten.
pub fn absence(data_dir: &Path) -> Option<String> {
    let is_missing = matches!(data_dir.try_exists(), Ok(false));
    let is_forgotten = || user::own_data_dir().as_deref() == Some(data_dir) && !all().is_empty();
    (is_missing && (name_of(data_dir).is_some() || is_forgotten())).then(|| {
        let list = advice::command!("clusters");
        format!("{} holds no cluster; `{list}` lists the names for --name", data_dir.display())
    })
}

/// Whether the cluster is one of `up --rm`, whose data need not survive a failure.
pub fn is_temporary(data_dir: &Path) -> bool {
    name_of(data_dir).is_some() && data_dir.join(TEMPORARY_FILE).exists()
}
