//! `apply`: creates or updates the objects of files.
//!
//! It sends what kubectl would, under kubectl's field managers, so the two can take turns on one
//! object. `write` has the requests, `three_way` the patch of a client-side apply, and `migrate` the
//! change from client-side to server-side apply.

mod migrate;
pub(crate) mod three_way;
pub(crate) mod write;

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Result, ensure};
use api::Object;
use api::managed::MANAGED_FIELDS;
use serde_json::{Value, json};
use user_client::{Client, Discovery, Options};

use self::write::{Desired, Input, Writer};
use crate::files::FileObject;
use crate::flags::{DryRun, GoFlag as _, ValidateFlag};
use crate::{print, print_error};

/// How long a server may take to serve the kind of a new CustomResourceDefinition.
const ESTABLISH_WAIT: Duration = Duration::from_secs(30);
const ESTABLISH_POLL: Duration = Duration::from_millis(100);

const EXAMPLES: &str = "\
Examples:
  orchestrator apply -f app.yaml
  orchestrator apply -f app.jsonnet --tla-str env=prod
  orchestrator apply -R -f manifests/ --server-side
  orchestrator apply -k overlays/prod
  helm template web ./chart | orchestrator apply -f -

For --prune and --force, use kubectl.";

/// The flags of `apply`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(flatten)]
    input: Input,
    /// Store nothing: `client` only computes the change, `server` has it checked too
    #[arg(long, value_name = "WHERE", default_value = "none", optional_value("client"))]
    dry_run: DryRun,
    #[command(flatten)]
    validate: ValidateFlag,
    /// Print the objects, and not what happened to them
    #[arg(short, long, value_name = "FORMAT")]
    output: Option<Output>,
    /// Keep managedFields in JSON and YAML
    #[arg(long, switch())]
    show_managed_fields: bool,
    #[command(flatten)]
    options: Options,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Output {
    Name,
    Json,
    Yaml,
}

/// The server's resources, which grow by the definitions that this run applies.
pub(crate) struct Resources {
    pub(crate) discovery: Discovery,
    /// The `apiVersion` and `kind` of each that has been defined, and not yet waited for.
    expected: Vec<(String, String)>,
}

impl Args {
    pub(crate) async fn run(self) -> Result<ExitCode> {
        ensure!(
            self.dry_run != DryRun::Client || !self.input.server_side,
            "--dry-run=client doesn't work with --server-side (did you mean --dry-run=server instead?)"
        );
        let objects = self.input.read().await?;
        ensure!(!objects.is_empty(), "no objects passed to apply");
        let client = Client::connect(&self.options).await?;
        let writer = self.input.writer(&client, self.dry_run, self.validate.parameter());
        let mut resources = Resources::new(Discovery::fetch(&client).await?);
        let mut applied = Vec::new();
        let mut code = ExitCode::SUCCESS;
        for object in objects {
            match self.apply(&writer, &mut resources, object).await {
                Ok((object, outcome)) => {
                    // A reader that has left is no reason to apply only some of the objects.
                    let _ = print::data(&self.line(&object, outcome));
                    applied.push(object);
                }
                Err(error) if is_unreachable(&error) => return Err(error),
                Err(error) => {
                    print_error(&error);
                    code = ExitCode::FAILURE;
                }
            }
        }
        if code == ExitCode::SUCCESS {
            print::data(&self.document(applied))?;
        }
        Ok(code)
    }

    /// The object as it now is, and what happened to it.
    async fn apply(
        &self,
        writer: &Writer<'_>,
        resources: &mut Resources,
        declared: Result<FileObject>,
    ) -> Result<(Object, &'static str)> {
        let declared = declared?;
        resources.wait_for(writer.client, &declared.object).await?;
        let target = declared.target(&resources.discovery, writer.client, &self.options)?;
        let desired = Desired::new(target, declared)?;
        let (object, outcome) = if self.input.server_side {
            let applied = writer.apply_on_server(&desired).await?;
            (migrate::to_server_side(writer, &desired, applied).await, "serverside-applied")
        } else {
            writer.apply_on_client(&desired).await?
        };
        write::warn_if_deleting(&object);
        if self.dry_run == DryRun::None {
            resources.expect_kinds_of(&object);
        }
        Ok((object, outcome))
    }

    /// What is printed as soon as an object is applied.
    fn line(&self, object: &Object, outcome: &str) -> String {
        let name = print::name(object.as_value());
        match self.output {
            None => format!("{name} {outcome}{}\n", self.dry_run.suffix()),
            Some(Output::Name) => format!("{name}\n"),
            Some(Output::Json | Output::Yaml) => String::new(),
        }
    }

    /// What is printed at the end: one object, or a List of several.
    fn document(&self, objects: Vec<Object>) -> String {
        let format: fn(&Value) -> String = match self.output {
            Some(Output::Json) => print::json,
            Some(Output::Yaml) => user_client::to_yaml,
            None | Some(Output::Name) => return String::new(),
        };
        let items = Vec::from_iter(objects.into_iter().map(|mut object| {
            if !self.show_managed_fields {
                object.remove(MANAGED_FIELDS);
            }
            object.into_value()
        }));
        match items.as_slice() {
            [one] => format(one),
            _ => {
                format(&json!({"apiVersion": "v1", "kind": "List", "metadata": {}, "items": items}))
            }
        }
    }
}

impl Resources {
    pub(crate) fn new(discovery: Discovery) -> Self {
        Self { discovery, expected: Vec::new() }
    }

    pub(crate) fn expect_kinds_of(&mut self, object: &Object) {
        if object.kind() == "CustomResourceDefinition" {
            let spec = &object.as_value()["spec"];
            let group = print::text(&spec["group"]);
            let kind = print::text(&spec["names"]["kind"]);
            let served =
                print::items(&spec["versions"]).iter().filter(|version| version["served"] == true);
            let versions =
                served.map(|version| format!("{group}/{}", print::text(&version["name"])));
            self.expected.extend(versions.map(|version| (version, kind.to_owned())));
        }
    }

    /// Waits until the kind of `object` is served, if it has just been defined.
    pub(crate) async fn wait_for(&mut self, client: &Client, object: &Object) -> Result<()> {
        let wanted = (object.api_version().to_owned(), object.kind().to_owned());
        let Some(index) = self.expected.iter().position(|expected| *expected == wanted) else {
            return Ok(());
        };
        self.expected.swap_remove(index);
        let deadline = tokio::time::Instant::now() + ESTABLISH_WAIT;
        while self.discovery.of_kind(&wanted.0, &wanted.1).is_none()
            && tokio::time::Instant::now() < deadline
        {
            tokio::time::sleep(ESTABLISH_POLL).await;
            self.discovery = Discovery::fetch(client).await?;
        }
        Ok(())
    }
}

/// Whether the objects that follow would only fail in the same way.
pub(crate) fn is_unreachable(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref(), Some(user_client::Error::Unreachable { .. }))
}
