//! What `expose` and `autoscale` share: they create one new object for each that the user names.

use std::process::ExitCode;

use anyhow::Result;
use serde_json::{Value, json};
use user_client::Client;

use super::{Selected, Selection, WriteArgs, for_each};
use crate::files::Files;

/// The objects from which new ones are made, and how those are written.
#[derive(Debug, clap::Args)]
pub(crate) struct Sources {
    /// TYPE NAME or TYPE/NAME
    #[arg(value_name = "WHAT")]
    words: Vec<String>,
    #[command(flatten)]
    files: Files,
    #[command(flatten)]
    pub(crate) write: WriteArgs,
}

impl Sources {
    /// Creates what `build` makes of each source, and reports it with `verb`, such as `exposed`.
    pub(crate) async fn create_for_each(
        &self,
        manager: &str,
        verb: &str,
        build: impl Fn(&Selected) -> Result<Value>,
    ) -> Result<ExitCode> {
        let printer = self.write.flags.printer()?;
        let client = Client::connect(&self.write.options).await?;
        let words = self.words.clone();
        let files = self.files.clone();
        let selection = Selection { words, files, ..Selection::default() };

        let sources = selection.find(&client, &self.write.options).await?;
        Box::pin(for_each(sources, async |source| {
            let mut object = build(&source)?;
            // An object of a file may name its own namespace.
            let namespace = source.object.namespace().filter(|own| *own != client.namespace());
            object["metadata"]["namespace"] = json!(namespace);
            let created = self.write.create(manager, object).await?;
            printer.print(&created, verb)
        }))
        .await
    }
}
