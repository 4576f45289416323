//! `get`: prints objects, as they are or as they were.
//!
//! `query` turns the arguments into targets and `reader` fetches them, also for `describe`. The
//! server makes the tables, so every kind has its columns; `format` has the other outputs.

pub(crate) mod query;
pub(crate) mod reader;
pub(crate) mod moment;
pub(crate) mod format;
mod watch;

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Result, ensure};
use http_body_util::BodyExt as _;
use serde_json::{Value, json};
use user_client::{Client, Error, Options, Resource};

use self::format::{ObjectPrinter, Output};
use self::query::{Query, finish};
use self::reader::Form;
use crate::flags::GoFlag as _;
use crate::print::table::TablePrinter;
use crate::print::{self, sort::sort};
use crate::select::Target;

const EXAMPLES: &str = "\
Examples:
  orchestrator get pods
  orchestrator get deploy,svc -l app=web -o wide
  orchestrator get pods -A --watch
  orchestrator get deploy/web -o yaml
  orchestrator get pods -o jsonpath='{.items[*].status.podIP}'
  orchestrator get events --sort-by .lastTimestamp
  orchestrator get pods --at 10m";

/// List objects, or print them whole
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(flatten)]
    query: Query,
    /// Print nothing, and succeed, for an object that does not exist
    #[arg(long, switch())]
    ignore_not_found: bool,
    /// Get this subresource of the objects, e.g. status or scale
    #[arg(long, value_name = "NAME")]
    subresource: Option<String>,
    /// Print the server's answer for this path, e.g. /readyz?verbose
    #[arg(long, value_name = "PATH")]
    raw: Option<String>,
    /// After listing the objects, print their changes
    #[arg(short, long, switch())]
    watch: bool,
    /// Print changes without listing first
    #[arg(long, switch())]
    watch_only: bool,
    /// In a watch, say whether an object was added, modified or deleted
    #[arg(long, switch())]
    output_watch_events: bool,
    #[command(flatten)]
    output: Output,
    #[command(flatten)]
    options: Options,
}

impl Args {
    pub(crate) async fn run(self) -> Result<ExitCode> {
        if let Some(path) = &self.raw {
            return self.print_raw(path).await;
        }
        let watches = self.watch || self.watch_only;
        ensure!(
            watches || !self.output_watch_events,
            "--output-watch-events option can only be used with --watch or --watch-only"
        );
        ensure!(!watches || self.query.at.is_none(), "the past cannot be watched: leave out --at");
        ensure!(!watches || self.subresource.is_none(), "a subresource cannot be watched");
        let printer = self.output.object_printer()?;
        let (reader, targets, mut errors) = self.query.open("get", &self.options).await?;
        ensure!(
            self.subresource.is_none() || targets.iter().all(|target| target.name.is_some()),
            "subresource cannot be used when bulk resources are specified"
        );
        if watches && !errors.is_empty() {
            return Ok(finish(errors));
        }
        if watches {
            return watch::run(&self, &reader, &targets, printer).await;
        }
        let form = if printer.is_some() { Form::Objects } else { self.output.table_form() };
        let mut answers = Vec::new();
        for target in &targets {
            match reader.fetch(target, self.subresource.as_deref(), form).await {
                Ok(answer) => answers.push((&target.resource, answer)),
                Err(error) if self.ignore_not_found && error.code() == Some(404) => {}
                Err(error) => errors.push(error),
            }
        }
        match printer {
            Some(printer) => self.print_objects(printer, answers, &targets)?,
            None => self.print_tables(answers, &errors, reader.client()).await?,
        }
        Ok(finish(errors))
    }

    /// Prints the one object that was named, or else a `List`.
    fn print_objects(
        &self,
        mut printer: ObjectPrinter,
        answers: Vec<(&Resource, Value)>,
        targets: &[Target],
    ) -> Result<()> {
        let mut objects =
            Vec::from_iter(answers.into_iter().flat_map(|(_, answer)| reader::items(answer)));
        let is_single = self.query.names_one(targets);
        if objects.is_empty() && (is_single || self.ignore_not_found) {
            return Ok(());
        }
        if is_single {
            return Ok(print::data(&printer.object(objects.remove(0))?)?);
        }
        if let Some(path) = self.output.sort_by() {
            sort(&mut objects, path, |object| object)?;
        }
        let mut list =
            json!({"apiVersion": "v1", "kind": "List", "metadata": {"resourceVersion": ""}});
        list["items"] = objects.into();
        Ok(print::data(&printer.list(list)?)?)
    }

    /// Prints a table for each run of answers about one resource.
    async fn print_tables(
        &self,
        mut answers: Vec<(&Resource, Value)>,
        errors: &[Error],
        client: &Client,
    ) -> Result<()> {
        answers.dedup_by(|(resource, table), (previous, merged)| {
            let is_same = resource == previous;
            if is_same {
                reader::append(merged, table.take(), "rows");
            }
            is_same
        });
        let all_namespaces = self.query.selectors.all_namespaces;
        let is_mixed = answers.len() > 1;
        let mut texts = Vec::new();
        let mut namespace_column = false;
        for (resource, table) in &mut answers {
            self.output.sort_rows(table)?;
            // kubectl keeps the column for all later tables.
            namespace_column |= all_namespaces && resource.namespaced;
            let layout = self.output.layout(resource, namespace_column, is_mixed);
            texts.push(TablePrinter::new(layout).print(table, None));
        }
        texts.retain(|text| !text.is_empty());
        print::data(&texts.join(if self.output.no_headers { "" } else { "\n" }))?;
        if texts.is_empty() && errors.is_empty() && !self.ignore_not_found {
            let namespaced =
                !all_namespaces && answers.iter().all(|(resource, _)| resource.namespaced);
            query::report_none(namespaced.then(|| client.namespace()));
            let need = answers.iter().find_map(|(resource, _)| crate::hub::need_of_list(resource));
            if let Some(need) = need
                && let Err(refusal) = need.check(client, &self.options).await
            {
                print::note(&format!("Warning: {refusal}"));
            }
        }
        Ok(())
    }

    /// Runs work that reads an endless response. `--request-timeout` is a way to end it.
    async fn until_timeout(&self, work: impl Future<Output = Result<()>>) -> Result<ExitCode> {
        let limit = self.options.request_timeout.filter(|limit| !limit.is_zero());
        tokio::time::timeout(limit.unwrap_or(Duration::MAX), work).await.unwrap_or(Ok(()))?;
        Ok(ExitCode::SUCCESS)
    }

    /// Copies the body as it arrives, since the path may be that of a watch or a log.
    async fn print_raw(&self, path: &str) -> Result<ExitCode> {
        ensure!(self.query.is_empty(), "arguments may not be passed when --raw is specified");
        ensure!(
            !self.watch && !self.watch_only && self.query.selectors.is_everything(),
            "--raw may not be specified with other flags that filter the server request or alter \
             the output"
        );
        ensure!(self.output.format.is_none(), "--raw and --output are mutually exclusive");
        ensure!(path.starts_with('/'), "--raw must be a valid URL path, which starts with /");
        let reader = self.query.connect(&self.options).await?;
        let request = http::Request::get(reader.locate(path));
        let request = request.header(http::header::ACCEPT, "application/json, */*");
        let mut body = reader.client().open(request.body(bytes::Bytes::new())?).await?;
        self.until_timeout(async {
            let mut unprinted = Vec::new();
            while let Some(frame) = body.frame().await {
                let frame = frame.map_err(|error| reader.client().error(&error))?;
                unprinted.extend_from_slice(&frame.into_data().unwrap_or_default());
                // A frame may end within a character.
                let cut = unprinted.utf8_chunks().last().map_or(0, |last| last.invalid().len());
                print::data(unprinted.drain(..unprinted.len() - cut).as_slice())?;
            }
            Ok(print::data(&unprinted)?)
        })
        .await
    }
}
