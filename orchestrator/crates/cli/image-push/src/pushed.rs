//! `orchestrator image pushed`

use std::io::Write as _;

use anyhow::Context as _;
use bytes::Bytes;
use http::Request;
use serde_json::Value;

use base::size;
use object_model::image_name::{Reference, pushed};
use user_client::Options;

use crate::registry::Registry;

/// The sub-commands of `image pushed`.
#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// List the pushed images of a namespace
    #[command(alias = "list")]
    Ls {
        #[command(flatten)]
        connection: Options,
    },
    /// Remove pushed images, with the layers that no other image needs
    Rm {
        /// NAME:TAG, or NAME@DIGEST for an image with all its tags
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
        #[command(flatten)]
        connection: Options,
    },
}

pub(crate) async fn run(command: &Command) -> anyhow::Result<()> {
    match command {
        Command::Ls { connection } => list(&Registry::connect(connection).await?).await,
        Command::Rm { names, connection } => {
            let images = names.iter().map(|name| Reference::parse(name));
            let images = images.collect::<Result<Vec<_>, _>>()?;
            let registry = Registry::connect(connection).await?;
            for (name, image) in names.iter().zip(images) {
                let path = registry.path(&pushed::repository(&image.name()));
                let version = image.digest().or_else(|| image.tag()).unwrap_or_default();
                let request = Request::delete(format!("{path}/manifests/{version}?cascade=true"));
                registry.call(request, Bytes::new()).await?;
                writeln!(std::io::stdout(), "removed {name}")?;
            }
            Ok(())
        }
    }
}

async fn list(registry: &Registry) -> anyhow::Result<()> {
    let namespace = registry.namespace();
    let request = Request::get(format!("/v2/_images/{namespace}"));
    let body = registry.call(request, Bytes::new()).await?.into_body();
    let list: Value = serde_json::from_slice(&registry.client.collect(body).await?)?;
    let images = list["images"].as_array().context("the cluster's answer lists no images")?;
    let mut rows = vec![["IMAGE", "TAG", "DIGEST", "SIZE"].map(str::to_owned)];
    for image in images {
        let text = |field| image[field].as_str().unwrap_or("<none>").to_owned();
        let size = size::decimal(image["size"].as_u64().unwrap_or(0));
        rows.push([text("name"), text("tag"), text("digest"), size]);
    }
    std::io::stdout().write_all(base::table::render(rows).as_bytes())?;
    if let (Some(bytes @ 1..), Some(limit)) = (list["bytes"].as_u64(), list["bytesMax"].as_u64()) {
        let bytes = size::binary(bytes);
        let limit = size::binary(limit);
        writeln!(std::io::stderr(), "Namespace {namespace} uses {bytes} of {limit}.")?;
    }
    Ok(())
}
