//! The arguments that `get` and `describe` share: which objects, and at what time.

use std::path::Path;
use std::process::ExitCode;

use anyhow::{Result, anyhow, ensure};
use api::LabelSelector;
use user_client::{Client, Discovery, Error, Options};

use super::moment::Moment;
use super::reader::{CHUNK_SIZE, Reader};
use crate::files::Files;
use crate::select::{Selectors, Target};

#[derive(Debug, clap::Args)]
pub(crate) struct Query {
    /// TYPE, TYPE NAME..., TYPE/NAME..., or TYPE,TYPE. Types are e.g. pods, deploy, jobs.batch, all
    #[arg(value_name = "TYPE[/NAME]")]
    pub(crate) args: Vec<String>,
    #[command(flatten)]
    files: Files,
    #[command(flatten)]
    pub(crate) selectors: Selectors,
    /// Show the objects as they were: 10m ago, at 15:04, or at 2026-01-02T15:04:05Z
    #[arg(long, value_name = "TIME", value_parser = Moment::parse)]
    pub(super) at: Option<Moment>,
    /// Fetch long lists in pages of this many objects; 0 fetches them whole
    #[arg(long, value_name = "N", default_value_t = CHUNK_SIZE)]
    chunk_size: u32,
}

impl Query {
    /// Connects, and resolves the arguments of `command`. The errors are those of single files.
    pub(crate) async fn open(
        &self,
        command: &str,
        options: &Options,
    ) -> Result<(Reader, Vec<Target>, Vec<Error>)> {
        ensure!(
            !self.is_empty(),
            "You must specify the type of resource to {command}, e.g. `orchestrator {command} \
             pods`. `{}` lists all types.",
            advice::command!("api-resources")
        );
        let reader = self.connect(options).await?;
        let discovery = Discovery::fetch(reader.client()).await?;
        let client = reader.client();
        if self.files.is_empty() {
            let targets = self.selectors.resolve(&discovery, client.namespace(), &self.args)?;
            return Ok((reader, targets, Vec::new()));
        }
        ensure!(
            self.args.is_empty(),
            "when paths, URLs, or stdin is provided as input, you may not specify resource \
             arguments as well"
        );
        ensure!(self.selectors.fields.is_none(), "--field-selector cannot be used with files");
        let selector = LabelSelector::parse(self.selectors.labels.as_deref().unwrap_or(""))
            .map_err(|status| anyhow!("{}", status.message))?;
        let mut targets = Vec::new();
        let mut errors = Vec::new();
        for object in self.files.read(None).await? {
            match object.and_then(|object| object.target(&discovery, client, options)) {
                Ok(target) if is_excluded(&target, &selector, &reader).await => {}
                Ok(target) => targets.push(target),
                Err(error) => errors.push(Error::Other(format!("{error:#}"))),
            }
        }
        Ok((reader, targets, errors))
    }

    pub(crate) async fn connect(&self, options: &Options) -> Result<Reader> {
        let client = Client::connect(options).await?;
        let at = match self.at {
            Some(moment) => Some(moment.resolve(&client).await?),
            None => None,
        };
        let client = match at {
            Some(at) => client.with_backups_at(at, None),
            None => client,
        };
        Ok(Reader::new(client, at, self.chunk_size))
    }

    /// Whether there are neither arguments nor files.
    pub(crate) fn is_empty(&self) -> bool {
        self.args.is_empty() && self.files.is_empty()
    }

    /// Whether the user asked for one object, and so expects no `List` around it.
    pub(crate) fn names_one(&self, targets: &[Target]) -> bool {
        let may_hold_many = match self.files.filenames.as_slice() {
            [] => self.files.kustomize.is_some(),
            [name] => name == "-" || Path::new(name).is_dir(),
            _ => true,
        };
        !may_hold_many && matches!(targets, [Target { name: Some(_), .. }])
    }
}

/// Whether `-l` rules out an object of a file. The labels that count are those in the cluster.
async fn is_excluded(target: &Target, selector: &LabelSelector, reader: &Reader) -> bool {
    if selector.is_everything() {
        return false;
    }
    let object = reader.object(&target.path()).await;
    object.is_ok_and(|object| !selector.matches_labels(object["metadata"].get("labels")))
}

/// Says that nothing was found, in `namespace` or anywhere.
pub(crate) fn report_none(namespace: Option<&str>) {
    let place = namespace.map(|name| format!(" in {name} namespace.")).unwrap_or_default();
    crate::print::note(&format!("No resources found{place}"));
}

/// Prints the errors of those targets that failed, after the output of the others.
pub(crate) fn finish(mut errors: Vec<Error>) -> ExitCode {
    // A time that is gone is the same error for every resource.
    errors.dedup_by_key(|error| error.message());
    let code = if errors.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE };
    errors.into_iter().for_each(|error| crate::print_error(&error.into()));
    code
}
