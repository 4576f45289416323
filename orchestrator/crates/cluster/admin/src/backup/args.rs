//! The sub-commands of `snapshot`.

use std::path::PathBuf;

use ctl::Moment;
use flags::Data;
use flags::snapshots::{Places, Settings, base_name};

use crate::datastore::maintenance::Target;

/// What can be done with snapshots.
#[derive(Debug, Clone, clap::Subcommand)]
#[non_exhaustive]
pub enum Command {
    /// Save the store, the keys and the settings in one file, whether `up` runs or not; where backups
    /// are on, volumes and pushed images are saved too
    Save(Save),
    /// List the snapshots in the folder and in S3, and the moments that can be restored
    #[command(alias = "list")]
    Ls(Ls),
    /// Put a snapshot, or any moment of a continuous backup, into the data directory, also on a new
    /// machine; `up` must be stopped
    Restore(Restore),
    /// Prove that objects, volumes and images would come back, by a restore into
    /// $TMPDIR or /var/tmp; `up` may run
    Verify(Verify),
}

/// Flags of `snapshot save`.
#[derive(Debug, Clone, clap::Args)]
pub struct Save {
    /// File to write, or a folder for it [default: a new name in --etcd-snapshot-dir]
    #[arg(conflicts_with = "name")]
    pub(crate) file: Option<PathBuf>,
    /// How the new name begins; node and time follow
    #[arg(long, value_name = "NAME", default_value = "on-demand", value_parser = base_name)]
    pub(crate) name: String,
    /// Go on from the cluster as it is now, although the backup folder has lost its content, or
    /// another copy of the cluster has saved newer data there
    #[arg(long)]
    pub(crate) begin_anew: bool,
    #[command(flatten)]
    pub(crate) target: Target,
    #[command(flatten)]
    pub(crate) settings: Settings,
    #[command(flatten)]
    pub(crate) places: Places,
}

/// Flags of `snapshot ls`.
#[derive(Debug, Clone, clap::Args)]
pub struct Ls {
    #[command(flatten)]
    pub(crate) data: Data,
    #[command(flatten)]
    pub(crate) places: Places,
}

/// Flags of `snapshot restore`.
#[derive(Debug, Clone, clap::Args)]
pub struct Restore {
    /// A folder or s3://BUCKET/FOLDER, for its newest moment; or one snapshot: a file, a name that
    /// `snapshot ls` shows, or s3://BUCKET/KEY. A file of `etcdctl snapshot save` replaces the
    /// store of an existing cluster
    pub(crate) snapshot: PathBuf,
    /// Restore this revision of the store, which is an object's resourceVersion
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(i64).range(1..))]
    pub(crate) revision: Option<i64>,
    /// Restore the cluster as it was then, such as 10m, 15:04 or 2026-01-02T15:04:05Z
    #[arg(long, value_name = "TIME", value_parser = Moment::parse, conflicts_with = "revision")]
    pub(crate) time: Option<Moment>,
    /// The timeline, as `snapshot ls` names it, if several clusters have written to the folder
    #[arg(long, value_name = "NAME")]
    pub(crate) timeline: Option<String>,
    /// Replace the cluster in the data directory; its store and keys are kept in a folder there
    #[arg(long)]
    pub(crate) force: bool,
    /// Restore even if the keys do not decrypt every Secret
    #[arg(long)]
    pub(crate) allow_unreadable_secrets: bool,
    #[command(flatten)]
    pub(crate) data: Data,
    #[command(flatten)]
    pub(crate) settings: Settings,
    #[command(flatten)]
    pub(crate) places: Places,
}

/// Flags of `snapshot verify`.
#[derive(Debug, Clone, clap::Args)]
pub struct Verify {
    /// A folder or one snapshot, as for `snapshot restore` [default: the cluster's backups]
    pub(crate) snapshot: Option<PathBuf>,
    /// The timeline, as `snapshot ls` names it, if several clusters have written to the folder
    #[arg(long, value_name = "NAME")]
    pub(crate) timeline: Option<String>,
    #[command(flatten)]
    pub(crate) target: Target,
    #[command(flatten)]
    pub(crate) places: Places,
}
