//! The manifests folder of `up`.

use std::path::PathBuf;

use super::cluster::Setup;
use super::config::absolute;
use controller_runtime::Context;
use tasks::Tasks;

/// Where the manifests are.
#[derive(Debug, Clone, Default, clap::Args)]
#[non_exhaustive]
pub struct ManifestOptions {
    /// Folder whose YAML, JSON and Jsonnet files are kept applied; removing a file deletes what it
    /// created, except namespaces, claims, volumes and CRDs. Each master has its own [default: DATA_DIR/manifests]
    #[arg(long, value_name = "DIR")]
    pub manifests_dir: Option<PathBuf>,
}

/// Starts applying the folder.
pub(super) fn start(
    setup: &Setup<'_>,
    context: &Context,
    tasks: &Tasks,
    root: &Tasks,
) -> anyhow::Result<()> {
    let folder = setup.options.manifests.manifests_dir.as_deref().map(absolute).transpose()?;
    let mut config = manifests::Config::new(setup.data_dir.to_owned(), folder);
    // The first pod range tells the first master, whatever it is named and however it was restored.
    if setup.membership.pod_cidr != setup.ranges.pods() {
        config = config.of_master(&setup.config.node_name);
    }
    tasks.spawn("manifests", root, manifests::run(context.separate(), config));
    Ok(())
}
