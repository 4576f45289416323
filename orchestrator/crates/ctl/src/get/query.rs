//! The arguments that `get` and `describe` share: which objects, and at what time.

use std::io::Write as _;
use std::process::ExitCode;

use anyhow::{Result, ensure};
use apiclient::{Client, Discovery, Error, Options};

use super::moment::Moment;
use super::reader::Reader;
use crate::select::{Selectors, Target};

#[derive(Debug, clap::Args)]
pub(crate) struct Query {
    /// TYPE, TYPE NAME..., TYPE/NAME... or TYPE,TYPE. A type is e.g. pods, deploy, jobs.batch or all
    #[arg(value_name = "TYPE[/NAME]")]
    pub(crate) args: Vec<String>,
    #[command(flatten)]
    pub(crate) selectors: Selectors,
    /// Show the objects as they were: 10m ago, at 15:04, or at 2026-01-02T15:04:05Z
    #[arg(long, value_name = "TIME", value_parser = Moment::parse)]
    at: Option<Moment>,
    /// Fetch long lists in pages of this many objects; 0 fetches them whole
    #[arg(long, value_name = "N", default_value_t = 500)]
    chunk_size: u32,
}

impl Query {
    /// Connects, and resolves the arguments of `command`.
    pub(crate) async fn open(
        &self,
        command: &str,
        options: &Options,
    ) -> Result<(Reader, Vec<Target>)> {
        ensure!(
            !self.is_empty(),
            "You must specify the type of resource to {command}, e.g. `orchestrator {command} \
             pods`. `kubectl api-resources` lists all types."
        );
        let reader = self.connect(options).await?;
        let discovery = Discovery::fetch(reader.client()).await?;
        let targets =
            self.selectors.resolve(&discovery, reader.client().namespace(), &self.args)?;
        Ok((reader, targets))
    }

    pub(crate) async fn connect(&self, options: &Options) -> Result<Reader> {
        let client = Client::connect(options).await?;
        let at = match self.at {
            Some(moment) => Some(moment.resolve(&client).await?),
            None => None,
        };
        Ok(Reader::new(client, at, self.chunk_size))
    }

    /// Whether there are neither arguments nor files.
    pub(crate) fn is_empty(&self) -> bool {
        self.args.is_empty()
    }

    /// Whether the user asked for one object, and so expects no `List` around it.
    pub(crate) fn names_one(&self, targets: &[Target]) -> bool {
        matches!(targets, [Target { name: Some(_), .. }])
    }
}

/// Says that nothing was found, in `namespace` or anywhere.
pub(crate) fn report_none(namespace: Option<&str>) {
    let place = namespace.map(|name| format!(" in {name} namespace.")).unwrap_or_default();
    let _ = writeln!(std::io::stderr(), "No resources found{place}");
}

/// Prints the errors of those targets that failed, after the output of the others.
pub(crate) fn finish(errors: Vec<Error>) -> ExitCode {
    let code = if errors.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE };
    errors.into_iter().for_each(|error| crate::print_error(&error.into()));
    code
}
