//! `patch`: sends a patch that the user has written.

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use api::decode::{self, Format};
use api::patch::Patch;

use crate::apply::write::definition_of;
use crate::change::{Selected, Selection, WriteArgs, Writer, for_each};
use crate::flags::DryRun;

const EXAMPLES: &str = r#"Examples:
  orchestrator patch deployment web --patch-file volume.yaml
  orchestrator patch service web -p '{"spec": {"type": "NodePort"}}'
  orchestrator patch pod web --type json -p '[{"op": "remove", "path": "/metadata/finalizers"}]'"#;

/// Change fields of objects by a patch in JSON or YAML
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// The patch
    #[arg(short, long, allow_hyphen_values = true)]
    patch: Option<String>,
    /// A file with the patch
    #[arg(long, value_name = "FILE")]
    patch_file: Option<PathBuf>,
    /// How it is merged. Custom resources take `merge` and `json`
    #[arg(long = "type", value_name = "TYPE", default_value = "strategic", ignore_case = true)]
    merging: Merging,
    /// Patch this subresource, e.g. status or resize
    #[arg(long, value_name = "NAME")]
    subresource: Option<String>,
    #[command(flatten)]
    selection: Selection,
    #[command(flatten)]
    write: WriteArgs,
}

#[derive(Debug, Clone, Copy, clap::ValueEnum)]
enum Merging {
    Strategic,
    Merge,
    Json,
}

impl Args {
    pub(crate) async fn run(self) -> Result<ExitCode> {
        let patch = self.read()?;
        ensure!(
            self.subresource.is_none() || self.write.flags.dry_run != DryRun::Client,
            "only the server can patch a subresource: use --dry-run=server"
        );
        let writer = self.write.writer("kubectl-patch").await?;
        let objects = self.selection.find(&writer.client, &self.write.options).await?;
        ensure!(!objects.is_empty(), "no objects passed to patch");
        for_each(objects, async |selected| self.apply(&writer, &selected, &patch).await).await
    }

    fn read(&self) -> Result<Patch> {
        let bytes = match (&self.patch, &self.patch_file) {
            (Some(text), None) => text.clone().into_bytes(),
            (None, Some(file)) => std::fs::read(file).context("unable to read patch file")?,
            (Some(_), Some(_)) => bail!("cannot specify --patch and --patch-file together"),
            (None, None) => {
                bail!("must specify --patch or --patch-file containing the contents of the patch")
            }
        };
        let bytes = base::text::to_utf8(bytes);
        let parse =
            || decode::value(&bytes, Format::Json).or_else(|_| decode::value(&bytes, Format::Yaml));
        let (document, _) = object_files::on_a_large_stack(parse)?
            .map_err(|status| anyhow!("unable to parse the patch: {}", status.message))?;
        Ok(match self.merging {
            Merging::Strategic => Patch::Strategic(document),
            Merging::Merge => Patch::Merge(document),
            Merging::Json => Patch::Json(document),
        })
    }

    async fn apply(&self, writer: &Writer, selected: &Selected, patch: &Patch) -> Result<()> {
        let unsupported = || {
            let kind = selected.object.gvk();
            anyhow!("strategic merge patch is not supported for {kind}, try --type merge")
        };
        let is_strategic = matches!(patch, Patch::Strategic(_));
        let is_local = writer.dry_run == DryRun::Client;
        if is_strategic && is_local && definition_of(&selected.object).is_none() {
            return Err(unsupported());
        }
        let patched = match &self.subresource {
            Some(name) => {
                let path = format!("{}/{}", selected.target.path(), user_client::escape(name));
                writer.send(&path, patch).await
            }
            None => writer.patch(selected, patch).await.map(api::Object::into_value),
        };
        let patched = match patched {
            Err(error) if is_strategic && error.code() == Some(415) => return Err(unsupported()),
            patched => patched?,
        };
        let is_same = patched == *selected.object.as_value();
        writer.printer.print(&patched, if is_same { "patched (no change)" } else { "patched" })
    }
}
