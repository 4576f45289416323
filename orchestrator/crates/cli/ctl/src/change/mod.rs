//! What the commands that change objects share.
//!
//! A [`Selection`] finds the objects. A command changes each in [`for_each`] with a [`Writer`], which
//! honours `--dry-run`. A [`Printer`] prints `deployment.apps/web scaled`, or what `-o` asks for.

mod selection;
mod sources;

use std::cell::RefCell;
use std::io::ErrorKind;
use std::process::ExitCode;

use anyhow::{Result, ensure};
use api::Object;
use api::patch::Patch;
use http::Method;
use serde_json::{Map, Value, json};
use user_client::{Client, Error, Options, Resource, with_query};

pub(crate) use self::selection::{Selected, Selection, fetch};
pub(crate) use self::sources::Sources;
use crate::apply::write::{definition_of, object_of, remove_nulls};
use crate::apply::{is_unreachable, three_way};
use crate::flags::{DryRun, GoFlag as _};
use crate::get::format::ObjectPrinter;
use crate::print::{self, text};
use crate::print_error;

/// `--dry-run` and `--output`.
#[derive(Debug, Default, clap::Args)]
pub(crate) struct WriteFlags {
    /// Store nothing: `client` only computes the change, `server` has it checked too
    #[arg(long, value_name = "WHERE", default_value = "none", optional_value("client"))]
    pub(crate) dry_run: DryRun,
    /// Print the objects, and not what happened to them: name, yaml, json or jsonpath=TEMPLATE
    #[arg(short, long, value_name = "FORMAT")]
    pub(crate) output: Option<String>,
}

/// The flags that end a command that writes: how it writes, and to which cluster.
#[derive(Debug, clap::Args)]
pub(crate) struct WriteArgs {
    #[command(flatten)]
    pub(crate) flags: WriteFlags,
    #[command(flatten)]
    pub(crate) options: Options,
}

/// Reports what has happened to objects.
pub(crate) struct Printer {
    objects: Option<RefCell<ObjectPrinter>>,
    dry_run: DryRun,
}

/// Sends writes with the flags of the command line, and the field manager that kubectl would name.
pub(crate) struct Writer {
    pub(crate) client: Client,
    pub(crate) printer: Printer,
    pub(crate) dry_run: DryRun,
    manager: &'static str,
}

impl WriteFlags {
    pub(crate) fn printer(&self) -> Result<Printer> {
        Printer::new(self.output.as_deref(), self.dry_run)
    }

    pub(crate) async fn writer(&self, options: &Options, manager: &'static str) -> Result<Writer> {
        let printer = self.printer()?;
        let client = Client::connect(options).await?;
        Ok(Writer { client, printer, dry_run: self.dry_run, manager })
    }

    /// Creates an object that a command has made of its flags, without its null fields. Its kind is
    /// built in. A dry run on the client needs no cluster.
    pub(crate) async fn create(
        &self,
        options: &Options,
        manager: &str,
        mut object: Value,
    ) -> Result<Value, Error> {
        remove_nulls(&mut object);
        let api_version = text(&object["apiVersion"]);
        let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
        let kind = text(&object["kind"]);
        let resource = Resource {
            group: group.to_owned(),
            version: version.to_owned(),
            plural: kind.to_lowercase() + if kind.ends_with('s') { "es" } else { "s" },
            namespaced: !matches!(kind, "Namespace" | "ClusterRole" | "ClusterRoleBinding"),
            ..Resource::default()
        };
        if let Some(name) = options.namespace.as_deref().filter(|_| resource.namespaced) {
            object["metadata"]["namespace"] = name.into();
        }
        if self.dry_run == DryRun::Client {
            return Ok(object);
        }
        let client = Client::connect(options).await?;
        let own = object["metadata"]["namespace"].as_str().filter(|name| !name.is_empty());
        let path = resource.path(Some(own.unwrap_or_else(|| client.namespace())), None);
        client.json(Method::POST, &query(&path, manager, self.dry_run), Some(&object)).await
    }
}

impl WriteArgs {
    pub(crate) async fn writer(&self, manager: &'static str) -> Result<Writer> {
        self.flags.writer(&self.options, manager).await
    }

    /// See [`WriteFlags::create`].
    pub(crate) async fn create(&self, manager: &str, object: Value) -> Result<Value, Error> {
        self.flags.create(&self.options, manager, object).await
    }
}

impl Printer {
    pub(crate) fn new(output: Option<&str>, dry_run: DryRun) -> Result<Self> {
        let objects = output.filter(|format| !format.is_empty()).map(ObjectPrinter::of_format);
        Ok(Self { objects: objects.transpose()?.map(RefCell::new), dry_run })
    }

    /// `verb` is such as `scaled`.
    pub(crate) fn print(&self, object: &Value, verb: &str) -> Result<()> {
        let text = match &self.objects {
            Some(printer) => printer.borrow_mut().object(object.clone())?,
            None => format!("{} {verb}{}\n", print::name(object), self.dry_run.suffix()),
        };
        print_result(&text)
    }
}

impl Writer {
    /// The object after a patch.
    pub(crate) async fn patch(&self, selected: &Selected, patch: &Patch) -> Result<Object, Error> {
        if self.dry_run == DryRun::Client {
            let definition = definition_of(&selected.object).unwrap_or_default();
            return Ok(api::patch::apply(definition, &selected.object, patch)?);
        }
        object_of(self.send(&selected.target.path(), patch).await?)
    }

    /// Patches the fields in which `changed` differs from the selected object, so that changes of
    /// others stay. `None` if it differs in none.
    pub(crate) async fn update(
        &self,
        selected: &Selected,
        changed: &Object,
    ) -> Result<Option<Object>, Error> {
        let before = selected.object.as_value();
        let after = changed.as_value();
        if before == after {
            return Ok(None);
        }
        let definition = definition_of(changed);
        let patch = three_way::patch(definition, before, after, before);
        let patch =
            if definition.is_some() { Patch::Strategic(patch) } else { Patch::Merge(patch) };
        self.patch(selected, &patch).await.map(Some)
    }

    /// Replaces what is at any path. The caller looks after `--dry-run=client`.
    pub(crate) async fn put(&self, path: &str, object: &Value) -> Result<Value, Error> {
        self.client.json(Method::PUT, &query(path, self.manager, self.dry_run), Some(object)).await
    }

    /// Sends a patch to any path. The caller looks after `--dry-run=client`.
    pub(crate) async fn send(&self, path: &str, patch: &Patch) -> Result<Value, Error> {
        let media = match patch {
            Patch::Json(_) => "application/json-patch+json",
            Patch::Merge(_) => "application/merge-patch+json",
            Patch::Strategic(_) => "application/strategic-merge-patch+json",
        };
        self.client.patch(&query(path, self.manager, self.dry_run), media, patch.document()).await
    }
}

/// Runs `work` on each object. An error is printed, and the others are still worked on.
pub(crate) async fn for_each(
    objects: Vec<Result<Selected>>,
    work: impl AsyncFn(Selected) -> Result<()>,
) -> Result<ExitCode> {
    let mut code = ExitCode::SUCCESS;
    for selected in objects {
        let done = match selected {
            Ok(selected) => work(selected).await,
            Err(error) => Err(error),
        };
        report(done, &mut code)?;
    }
    Ok(code)
}

/// Prints the error of one object among several. Returns it if all others would fail alike.
pub(crate) fn report(done: Result<()>, code: &mut ExitCode) -> Result<()> {
    match done {
        Ok(()) => {}
        Err(error) if is_unreachable(&error) => return Err(error),
        Err(error) => {
            print_error(&error);
            *code = ExitCode::FAILURE;
        }
    }
    Ok(())
}

/// Prints to standard output. A reader that has left is no reason to stop half way.
pub(crate) fn print_result(text: &str) -> Result<()> {
    match print::data(text) {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => Err(error.into()),
        _ => Ok(()),
    }
}

/// The map of `a=b,c=d`.
pub(crate) fn label_map(list: &str) -> Result<Value> {
    let mut labels = Map::new();
    for pair in list.split(',') {
        let parts = Vec::from_iter(pair.split('='));
        ensure!(parts.len() == 2, "unexpected label spec: {pair}");
        ensure!(!parts[0].is_empty(), "unexpected empty label key");
        labels.insert(parts[0].to_owned(), json!(parts[1]));
    }
    Ok(labels.into())
}

/// Null in place of an empty list, map or text, which Go leaves out of an object.
pub(crate) fn unless_empty(value: Value) -> Value {
    let is_empty = value == json!([]) || value == json!({}) || value == "";
    if is_empty { Value::Null } else { value }
}

fn query(path: &str, manager: &str, dry_run: DryRun) -> String {
    let dry_run = ("dryRun", dry_run.parameter());
    with_query(path, &[("fieldManager", manager), ("fieldValidation", "Strict"), dry_run])
}
