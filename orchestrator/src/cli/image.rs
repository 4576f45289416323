//! `orchestrator image`: the images of this node, also while `up` runs. Those of the cluster are in
//! [`image_push`].

use std::collections::BTreeMap;
use std::io::{IsTerminal as _, Write as _};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};

use super::arguments::{self, Image};
use base::size;
use host::data_dir::DataDir;
use host::{absolute, root};
use images::registry::Keyring;
use images::{Cause, ImageError, ImageStore, Imported, Login, Progress, Puller, Reference};

pub use flags::config::image_sources as sources;

/// An interrupted pull gets this long to tidy up.
const TIDY_TIMEOUT: Duration = Duration::from_secs(5);

/// The sub-commands of `image`.
#[derive(Debug, clap::Subcommand)]
pub(super) enum Command {
    #[command(flatten)]
    Cluster(Box<image_push::Command>),
    #[command(flatten)]
    Image(Image),
    /// Remove the pulled images that no container uses
    Prune {
        #[command(flatten)]
        data: flags::Data,
        /// Also remove imported images, which cannot be pulled again
        #[arg(short, long)]
        all: bool,
    },
}

impl Command {
    pub(super) fn run(&self) -> anyhow::Result<()> {
        match self {
            Self::Cluster(command) => command.run(),
            Self::Image(command) => run(command),
            Self::Prune { data, all } => prune(data, *all),
        }
    }
}

/// Runs one image command.
pub fn run(command: &Image) -> anyhow::Result<()> {
    match command {
        Image::Pull(args) => pull(args),
        Image::Import(args) => import(args),
        Image::Ls(args) => {
            root::require("reading the images")?;
            list(&existing(&args.data)?.list()?)
        }
        Image::Rm(args) => {
            root::require("removing an image")?;
            remove(&existing(&args.data)?, &args.name)
        }
    }
}

/// Opens the store for writing; it is made if there is none yet.
fn open(data: &flags::Data) -> anyhow::Result<ImageStore> {
    let data_dir = absolute(&data.data_dir)?;
    DataDir::prepare(&data_dir)?;
    Ok(ImageStore::open(images_dir(&data_dir))?)
}

/// The store as it is. Nothing is made: where there is none, there are no images.
fn existing(data: &flags::Data) -> anyhow::Result<ImageStore> {
    Ok(ImageStore::existing(images_dir(&absolute(&data.data_dir)?)))
}

/// Where a data directory keeps its images.
pub fn images_dir(data_dir: &Path) -> std::path::PathBuf {
    data_dir.join("images")
}

fn import(args: &arguments::ImageImport) -> anyhow::Result<()> {
    let path = &args.path;
    let name = args.name.as_deref();
    let from_pipe = path.as_os_str() == "-";
    ensure!(from_pipe || path.exists(), "{}: no such file or directory", path.display());
    let terminal = from_pipe && std::io::stdin().is_terminal();
    ensure!(!terminal, "nothing to import: pipe an archive in, as in docker save IMAGE | ...");
    root::require("importing an image (to set the owners of its files)")?;
    let store = open(&args.data)?;
    let imported = if from_pipe {
        store.import_stream(std::io::stdin().lock(), "standard input", name)
    } else {
        store.import(path, name)
    };
    let imported = imported.context("nothing was imported")?;
    // Sync now: an imported image cannot be pulled again.
    store.settle()?;
    let mut out = std::io::stdout().lock();
    for Imported { name, layers, digest } in imported {
        let word = if layers == 1 { "layer" } else { "layers" };
        writeln!(out, "imported {name} ({layers} {word}, {digest})")?;
    }
    Ok(())
}

fn pull(args: &arguments::ImagePull) -> anyhow::Result<()> {
    let reference = Reference::parse(&args.name)?;
    root::require("pulling an image (to set the owners of its files)")?;
    let keyring = Keyring::of_user().map_err(anyhow::Error::msg)?;
    let store = open(&args.data)?;
    let puller = Puller::new(store.clone(), sources(&args.registries)?);
    let progress = Arc::new(Progress::default());
    let logins = keyring.lookup(&reference).into_iter();
    let logins = logins.map(|credential| Login { credential, private: false }).collect();
    let pull = puller.pull(&reference, logins, Arc::clone(&progress));
    let runtime = host::runtime()?;
    let outcome = runtime.block_on(async {
        tokio::select! {
            outcome = pull => Some(outcome),
            never = progress.show() => match never {},
            _ = tokio::signal::ctrl_c() => None,
        }
    });
    Progress::clear_line();
    runtime.shutdown_timeout(TIDY_TIMEOUT);
    let image = match outcome {
        None => bail!("interrupted; the next pull goes on from here"),
        Some(Ok(image)) => image,
        Some(Err(error)) => {
            match keyring.hint(&reference).filter(|_| error.cause() == Cause::Denied) {
                Some(hint) => bail!("{error} ({hint})"),
                None => return Err(error.into()),
            }
        }
    };
    store.settle()?;
    let layers = image.layers.len();
    let size = size::decimal(image.size);
    let word = if layers == 1 { "layer" } else { "layers" };
    let digest = image.digest();
    writeln!(std::io::stdout(), "pulled {reference} ({layers} {word}, {size}, {digest})")?;
    Ok(())
}

/// Removes an image by its name, or else by its id.
fn remove(store: &ImageStore, name: &str) -> anyhow::Result<()> {
    let error = match store.remove(name) {
        Err(error @ (ImageError::NotFound(_) | ImageError::Reference(_))) => error,
        outcome => return Ok(outcome?),
    };
    match store.remove_by_id(name) {
        Err(ImageError::NotFound(_)) => Err(error.into()),
        outcome => Ok(outcome?),
    }
}

fn prune(data: &flags::Data, all: bool) -> anyhow::Result<()> {
    root::require("removing images")?;
    let removed = existing(data)?.prune(all)?;
    let mut out = std::io::stdout().lock();
    for name in &removed {
        writeln!(out, "removed {name}")?;
    }
    if removed.is_empty() {
        let hint = if all { "" } else { " (--all also removes imported images)" };
        writeln!(out, "nothing to remove{hint}")?;
    }
    Ok(())
}

fn list(images: &BTreeMap<String, images::Image>) -> anyhow::Result<()> {
    let mut rows = vec![["IMAGE", "TAG", "IMAGE ID", "SIZE"].map(str::to_owned)];
    for (name, image) in images {
        let reference = Reference::parse(name)?;
        let tag = reference.tag().unwrap_or("<none>").to_owned();
        let id = image.config.trim_start_matches("sha256:").chars().take(13).collect();
        rows.push([reference.name(), tag, id, size::decimal(image.size)]);
    }
    Ok(std::io::stdout().write_all(base::table::render(rows).as_bytes())?)
}
