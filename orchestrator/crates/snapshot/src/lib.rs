//! `orchestrator snapshot`, and the scheduled snapshots of `up`.
//!
//! | module | job |
//! |---|---|
//! | this file, `contents` | saves and lists; what a snapshot holds |
//! | `restore`, `verify` | the commands, and `up --restore-from` |
//! | `source`, `changes` | find and check what a moment is restored from |
//! | `stage` | prepares a data directory from it, which [`host::swap`] puts in place |
//! | `lost`, `restored_volumes`, `settings` | what becomes of machines, volumes and the files outside it |
//! | `reset` | restores from the master's own store |
//! | `scheduled`, `continuous`, `keys` | run inside `up` |

mod args;
mod contents;
mod restore;
mod verify;
mod source;
mod changes;
mod stage;
mod lost;
mod restored_volumes;
mod reset;
pub mod continuous;
mod keys;
mod settings;
mod scheduled;
mod volumes;

use std::io::Write as _;
use std::path::{Path, PathBuf};

use anyhow::ensure;
use jiff::Timestamp;

use backup::archive::{self, Manifest};
use backup::folder;
use base::size;
use bucket::{Listed, Location};
use host::{absolute, node_name};

pub use self::args::{Command, Ls, Restore, Save, Verify};
pub use self::reset::Reset;
pub use self::restore::{restore_from, unused_restore_flag};
pub use self::scheduled::start;
pub use self::volumes::{VolumeCommand, start_volume_backups};

/// Runs one command.
pub fn run(command: &Command) -> anyhow::Result<()> {
    let runtime = host::runtime()?;
    match command {
        Command::Save(args) => runtime.block_on(Box::pin(save(args))),
        Command::Ls(args) => runtime.block_on(Box::pin(list(args))),
        Command::Restore(args) => runtime.block_on(Box::pin(restore::run(args))),
        Command::Verify(args) => runtime.block_on(Box::pin(verify::run(args))),
    }
}

async fn save(args: &Save) -> anyhow::Result<()> {
    let data_dir = args.target.data_dir()?;
    let bucket = args.places.bucket()?;
    let host = host::name()?;
    let node = node_name::resolve(None, &data_dir, &host).unwrap_or(host);
    let manifest = Manifest::new(&node, args.target.is_remote(), Timestamp::now());
    let path = destination(args, &data_dir, &manifest)?;
    let (size, with_volumes) = if args.places.has_volumes() {
        let saved = Box::pin(volumes::save_with_volumes(args, manifest, &path)).await?;
        (saved.size, Some(saved))
    } else {
        let saved = args.target.with_store(async |store| write(args, store, manifest, &path).await);
        (Box::pin(saved).await?, None)
    };
    let size = size::decimal_whole(size);
    let mut out = std::io::stdout();
    writeln!(out, "saved {} ({size})", path.display())?;
    if let Some(warning) = args.places.unused_bucket() {
        writeln!(out, "warning: {warning}")?;
    }
    if let Some(bucket) = bucket {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        // A listing knows snapshots in S3 by their extension.
        let name = format!("{}{}", name.trim_end_matches(archive::EXTENSION), archive::EXTENSION);
        bucket.upload(&path, &name).await?;
        writeln!(out, "saved {}", bucket.url(&name))?;
    }
    let note = if with_volumes.is_some() { "" } else { " Volumes are not included." };
    writeln!(out, "It holds the cluster's keys, so keep it private.{note}")?;
    with_volumes.map_or(Ok(()), |saved| saved.ensure_complete())
}

/// Writes the snapshot's file, and returns its size.
async fn write(
    args: &Save,
    store: &store_client::Store,
    manifest: Manifest,
    path: &Path,
) -> anyhow::Result<u64> {
    let files = contents::files(&args.target.data_dir()?, &args.settings)?;
    folder::save(store, manifest, files, path.to_owned(), 0).await
}

fn destination(args: &Save, data_dir: &Path, manifest: &Manifest) -> anyhow::Result<PathBuf> {
    let is_folder =
        |path: &Path| path.is_dir() || path.as_os_str().as_encoded_bytes().ends_with(b"/");
    let folder = match &args.file {
        None => args.places.folder(data_dir)?,
        Some(url) if url.starts_with("s3:") => {
            anyhow::bail!("to save in S3, give --etcd-s3, --etcd-s3-bucket and --etcd-s3-folder")
        }
        Some(dash) if dash.as_os_str() == "-" => {
            anyhow::bail!("a snapshot is not written to standard output; name a file")
        }
        Some(folder) if is_folder(folder) => absolute(folder)?,
        Some(file) => {
            // An empty file is what `mktemp` makes.
            let is_replaceable = |found: std::fs::Metadata| {
                found.is_file() && (found.len() == 0 || archive::manifest(file).is_ok())
            };
            ensure!(
                file.symlink_metadata().ok().is_none_or(is_replaceable),
                "{} exists and is no snapshot; choose another name",
                file.display()
            );
            return absolute(file);
        }
    };
    Ok(folder.join(manifest.file_name(&args.name)?))
}

async fn list(args: &Ls) -> anyhow::Result<()> {
    let dir = args.places.folder(&args.data.data_dir)?;
    let mut all = folder::list(&dir)?;
    let local = Location::folder(dir);
    let mut timelines = vec![(local.clone(), changes::timelines(&local).await?)];
    let in_s3 = async {
        if let Some(bucket) = args.places.bucket()?.map(Location::from) {
            all.extend(source::snapshots(&bucket).await?);
            timelines.push((bucket.clone(), changes::timelines(&bucket).await?));
        }
        anyhow::Ok(())
    };
    let in_s3 = in_s3.await;
    all.sort_by(|a, b| (a.created, &a.name).cmp(&(b.created, &b.name)));
    // The local ones are shown also when S3 fails.
    let text = table(&all) + &changes::table(&timelines);
    std::io::stdout().write_all(base::text::printable_lines(&text).as_bytes())?;
    in_s3
}

fn table(all: &[Listed]) -> String {
    let mut rows = vec![["NAME", "CREATED", "SIZE", "LOCATION"].map(str::to_owned)];
    for Listed { name, created, size, location, .. } in all {
        rows.push([
            name.clone(),
            created.to_string(),
            size::decimal_whole(*size),
            location.clone(),
        ]);
    }
    base::table::render(rows)
}
