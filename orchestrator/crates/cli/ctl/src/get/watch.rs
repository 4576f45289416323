//! `get --watch`: prints the objects, and then each change until the watch ends.

use std::process::ExitCode;

use anyhow::{Context, Result, bail};
use serde_json::Value;
use user_client::{Error, Lines, with_query};

use super::Args;
use super::format::ObjectPrinter;
use super::reader::{self, Form, Reader};
use crate::logs::broken_off;
use crate::print::table::TablePrinter;
use crate::print::{self, text};
use crate::select::Target;

enum Printer {
    Table(TablePrinter),
    Objects(ObjectPrinter),
}

pub(super) async fn run(
    args: &Args,
    reader: &Reader,
    targets: &[Target],
    printer: Option<ObjectPrinter>,
) -> Result<ExitCode> {
    let target = match targets {
        [target] => target,
        [first, rest @ ..] if rest.iter().any(|other| other.resource != first.resource) => {
            bail!("you may only specify a single resource type")
        }
        _ => bail!("you may only watch a single resource or type of resource at a time"),
    };
    let layout = args.output.layout(&target.resource, args.query.selectors.all_namespaces, false);
    let (mut printer, form) = match printer {
        Some(printer) => (Printer::Objects(printer), Form::Objects),
        None => (Printer::Table(TablePrinter::new(layout)), args.output.table_form()),
    };
    let mut current = match reader.fetch(target, None, form).await {
        Err(error) if args.ignore_not_found && error.code() == Some(404) => {
            return Ok(ExitCode::SUCCESS);
        }
        answer => answer?,
    };
    // The version of one object may be older than the server can watch from. So that watch starts
    // now, with an event for the object as it is, which is news only if its version is another.
    let (path, known) = match &target.name {
        None => {
            let version = text(&current["metadata"]["resourceVersion"]);
            (with_query(&target.path(), &[("resourceVersion", version)]), None)
        }
        Some(name) => {
            let fields = format!("metadata.name={}", reader::field_value(name));
            let list = Target { name: None, fields, ..target.clone() };
            (list.path(), Some(version(&current).to_owned()))
        }
    };
    let path = with_query(&path, &[("watch", "true")]);
    let events = reader.client().lines(&path, form.accept()).await?;
    sort(args, &mut current)?;
    if !args.watch_only {
        printer.print(current, args.output_watch_events.then_some("ADDED"))?;
    }
    args.until_timeout(follow(args, reader, form, events, printer, known)).await
}

/// Prints the events. `known` is the version of a single object that is not news.
async fn follow(
    args: &Args,
    reader: &Reader,
    form: Form,
    mut events: Lines,
    mut printer: Printer,
    mut known: Option<String>,
) -> Result<()> {
    while let Some(line) = events.next().await.map_err(broken_off)? {
        let mut event: Value = serde_json::from_str(&line).context("malformed watch event")?;
        let object = event.get_mut("object").map(Value::take).unwrap_or_default();
        if event["type"] == "ERROR" {
            return Err(Error::Status(Box::new(object)).into());
        }
        let change = reader.one_in_form(object, form);
        let kind = match (known.take(), text(&event["type"])) {
            (Some(known), "ADDED") if known == version(&change) => {
                printer.skip(&change);
                continue;
            }
            (Some(_), "ADDED") => "MODIFIED",
            (_, kind) => kind,
        };
        printer.print(change, args.output_watch_events.then_some(kind))?;
    }
    Ok(())
}

impl Printer {
    fn print(&mut self, answer: Value, event: Option<&str>) -> Result<()> {
        Ok(print::data(&match self {
            Self::Table(printer) => printer.print(&answer, event),
            Self::Objects(printer) => printer.stream(reader::items(answer), event)?,
        })?)
    }

    /// Only the first event has the definitions of the columns.
    fn skip(&mut self, answer: &Value) {
        if let Self::Table(printer) = self {
            printer.define_columns(answer);
        }
    }
}

/// Sorts the objects that are there already, and warns that their changes come unsorted.
fn sort(args: &Args, current: &mut Value) -> Result<()> {
    let Some(path) = args.output.sort_by() else { return Ok(()) };
    let warning = match args.watch_only {
        true => "--watch-only requested, --sort-by will be ignored",
        false => "--watch requested, --sort-by will be ignored for watch events received",
    };
    print::note(&format!("warning: {warning}"));
    match current.get_mut("items").and_then(Value::as_array_mut) {
        Some(objects) => print::sort::sort(objects, path, |object| object),
        None => args.output.sort_rows(current),
    }
}

/// The version of the only object of a list or Table.
fn version(answer: &Value) -> &str {
    let object = answer.pointer("/items/0").or_else(|| answer.pointer("/rows/0/object"));
    object.map_or("", |object| text(&object["metadata"]["resourceVersion"]))
}
