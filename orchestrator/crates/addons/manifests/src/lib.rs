//! Applies a folder of manifests to the cluster, and keeps it applied.
//!
//! ```text
//! folder ─ list ─▶ changed? ─▶ read, or evaluate Jsonnet ─▶ plan ─▶ write: server-side apply, prune
//! ```
//!
//! An idle round reads no file and asks no store: it compares the metadata of the files, and of
//! what they import, with the last listing, and the cached revision of each object with that of its
//! last apply.
//!
//! Pruning errs on the side of keeping. It deletes only objects that the folder created, and never
//! a namespace, claim, volume or custom resource definition. It pauses while the folder is missing
//! or a file cannot be parsed, and spares the objects of a file that is empty, skipped or failing,
//! or that lay on a disk which is no longer mounted.
//!
//! Each master applies its own folder, as a field manager of its own. An object that several
//! folders declare is deleted when the last one drops it. Where they differ, the folder that was
//! edited or started last wins, and the others report the difference.

mod folder;
pub mod jsonnet;
mod parse;
mod plan;
mod reconcile;
mod state;
mod write;

use std::os::unix::fs::DirBuilderExt as _;
use std::path::PathBuf;
use std::time::Duration;

use master_runtime::Context;
use reconcile::Reconciler;
pub use state::Summary;

/// The first master's field manager, and the source of events.
const COMPONENT: &str = "manifests";
const ROUND_INTERVAL: Duration = Duration::from_secs(3);

/// Where the manifests are.
#[derive(Debug, Clone)]
pub struct Config {
    folder: PathBuf,
    data_dir: PathBuf,
    /// The folder is the default one, which is made for the user.
    create: bool,
    /// The field manager of its applies.
    manager: String,
}

impl Config {
    /// `folder`, or else `manifests` in the data directory.
    pub fn new(data_dir: PathBuf, folder: Option<PathBuf>) -> Self {
        let create = folder.is_none();
        let folder = folder.unwrap_or_else(|| data_dir.join("manifests"));
        Self { folder, data_dir, create, manager: COMPONENT.to_owned() }
    }

    /// For the folder of a master other than the first.
    #[must_use]
    pub fn of_master(self, name: &str) -> Self {
        Self { manager: format!("{COMPONENT}/{name:.100}"), ..self }
    }
}

/// Runs until the context's token is cancelled.
#[tasks::boxed]
pub async fn run(context: Context, config: Config) -> Result<(), !> {
    let stop = context.token();
    let mut reconciler = Reconciler::new(context, config.clone());
    // An empty folder in the place of a lost one would have every object pruned.
    if config.create && !reconciler.has_applied() {
        let _ = std::fs::DirBuilder::new().mode(0o700).create(&config.folder);
    }
    let rounds = async {
        loop {
            Box::pin(reconciler.round()).await;
            tokio::time::sleep(ROUND_INTERVAL).await;
        }
    };
    stop.run_until_cancelled(rounds).await;
    Ok(())
}
