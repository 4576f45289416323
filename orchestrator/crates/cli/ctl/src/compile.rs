//! `compile`: prints the objects of files, without a cluster.

use std::process::ExitCode;

use anyhow::Result;
use serde_json::{Value, json};

use crate::files::Files;
use crate::print;

const EXAMPLES: &str = "\
Examples:
  orchestrator compile app.jsonnet
  orchestrator compile app.jsonnet -J vendor --tla-str env=prod
  orchestrator compile app.jsonnet | kubectl apply -f -";

/// The flags of `compile`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Files or folders, as with -f
    #[arg(value_name = "FILE", required_unless_present_any = ["filenames", "kustomize"])]
    paths: Vec<String>,
    /// Only objects with these labels, e.g. app=web
    #[arg(short = 'l', long, value_name = "SELECTOR")]
    selector: Option<String>,
    /// A document for each object, or one List
    #[arg(short, long, value_name = "FORMAT", default_value = "yaml")]
    output: Format,
    #[command(flatten)]
    files: Files,
}

#[derive(Debug, Clone, Copy, clap::ValueEnum)]
enum Format {
    Yaml,
    Json,
}

impl Args {
    /// Prints nothing if a file fails: a reader that prunes would delete what is missing.
    pub(crate) async fn run(mut self) -> Result<ExitCode> {
        self.files.filenames.append(&mut self.paths);
        let objects = self.files.read(self.selector.as_deref()).await?.into_iter();
        let objects: Vec<Value> =
            objects.map(|parsed| Ok(parsed?.object.into_value())).collect::<Result<_>>()?;
        print::data(&match self.output {
            Format::Yaml => Vec::from_iter(objects.iter().map(user_client::to_yaml)).join("---\n"),
            Format::Json => {
                print::json(&json!({"apiVersion": "v1", "kind": "List", "items": objects}))
            }
        })?;
        Ok(ExitCode::SUCCESS)
    }
}
