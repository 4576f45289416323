//! `create`: makes an object of a few flags, or the objects of files.
//!
//! `data` makes ConfigMaps and Secrets, `workload` Deployments, Jobs and CronJobs, and `rbac` roles
//! and their bindings.

mod data;
mod env_file;
mod ingress;
mod quota;
mod rbac;
mod workload;

use std::io::IsTerminal as _;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Result, anyhow, bail, ensure};
use http::Method;
use serde_json::{Value, json};
use user_client::{Client, Discovery, Options, escape};

use crate::apply::Resources;
use crate::apply::write::{Desired, Writer};
use crate::change::{Printer, WriteArgs, print_result, report};
use crate::files::{FileObject, Files};
use crate::flags::{DryRun, ValidateFlag, duration};
use crate::print::text;

const MANAGER: &str = "kubectl-create";

const EXAMPLES: &str = "\
Examples:
  orchestrator create namespace shop
  orchestrator create secret generic db --from-literal password=hunter2
  orchestrator create deployment web --image nginx:1.27 --dry-run=client -o yaml > web.yaml
  orchestrator create job backup-now --from cronjob/backup
  orchestrator create rolebinding jane --clusterrole edit --user jane -n shop
  orchestrator create -f job.yaml";

/// Make an object of a few flags, or the objects of files; it is an error if one exists
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES, mut_args(inherited_or_for_files), mut_args(with_own_help))]
pub struct Args {
    #[command(subcommand)]
    command: Option<Command>,
    /// Only the objects of the files that have these labels
    #[arg(short = 'l', long, value_name = "SELECTOR")]
    selector: Option<String>,
    #[command(flatten)]
    validate: ValidateFlag,
    #[command(flatten)]
    files: Files,
    #[command(flatten)]
    write: WriteArgs,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Make a namespace
    #[command(alias = "ns")]
    Namespace { name: String },
    /// Make a Secret
    #[command(subcommand)]
    Secret(data::Secret),
    /// Make a ConfigMap of values, files or folders
    #[command(alias = "cm")]
    Configmap(data::Sources),
    /// Make a Deployment of an image
    #[command(alias = "deploy")]
    Deployment(workload::Deployment),
    /// Make a Job of an image, or run a CronJob now
    Job(workload::Job),
    /// Make a CronJob of an image
    #[command(alias = "cj")]
    Cronjob(workload::CronJob),
    /// Make a service account
    #[command(alias = "sa")]
    Serviceaccount { name: String },
    /// Make an Ingress
    #[command(alias = "ing")]
    Ingress(ingress::Ingress),
    /// Make a ResourceQuota
    #[command(alias = "resourcequota")]
    Quota(quota::Quota),
    /// Make a Role: rights in one namespace
    Role(rbac::Role),
    /// Make a ClusterRole: rights in any namespace, or outside of them
    Clusterrole(rbac::ClusterRole),
    /// Grant a Role or ClusterRole in one namespace
    Rolebinding(rbac::RoleBinding),
    /// Grant a ClusterRole in the whole cluster
    Clusterrolebinding(rbac::Binding),
    /// Print a token of a service account; for machines that join, see `orchestrator token`
    Token(Token),
}

#[derive(Debug, clap::Args)]
struct Token {
    /// The service account
    name: String,
    /// How long it is valid, e.g. 8h [default: as the server decides]
    #[arg(long, value_parser = duration)]
    duration: Option<Duration>,
    /// Whom it is for; may be repeated [default: the API server]
    #[arg(long)]
    audience: Vec<String>,
}

/// The sub-commands take the flags of the connection and of writing. All others are about files.
fn inherited_or_for_files(arg: clap::Arg) -> clap::Arg {
    let id = arg.get_id().as_str();
    if matches!(id, "dry_run" | "output") || arg.get_help_heading() == Some(Options::HEADING) {
        arg.global(true)
    } else if matches!(id, "filenames" | "kustomize") || arg.is_global_set() {
        arg
    } else {
        arg.requires("filenames")
    }
}

/// Says that `--validate` does not apply to the sub-commands.
fn with_own_help(arg: clap::Arg) -> clap::Arg {
    if arg.get_id().as_str() == "validate" {
        arg.help("What the server does about unknown fields in the files")
    } else {
        arg
    }
}

impl Args {
    pub(crate) async fn run(mut self) -> Result<ExitCode> {
        let printer = self.write.flags.printer()?;
        let Some(command) = &self.command else { return self.create_from_files(&printer).await };
        ensure!(self.files.is_empty(), "with -f the files name the objects: leave out the kind");
        if matches!(command, Command::Rolebinding(_) | Command::Clusterrolebinding(_)) {
            // Their `--user` names a subject, and clap has given its value to both flags.
            self.write.options.user = None;
        }
        let object = match command {
            Command::Namespace { name } => {
                object("v1", "Namespace", name, json!({"spec": {}, "status": {}}))
            }
            Command::Secret(secret) => secret.build()?,
            Command::Configmap(sources) => sources.config_map()?,
            Command::Deployment(deployment) => deployment.build()?,
            Command::Job(job) => job.build(&self.write.options).await?,
            Command::Cronjob(cron_job) => cron_job.build(),
            Command::Serviceaccount { name } => object("v1", "ServiceAccount", name, json!({})),
            Command::Ingress(ingress) => ingress.build()?,
            Command::Quota(quota) => quota.build()?,
            Command::Role(role) => role.build(&self.write.options).await?,
            Command::Clusterrole(role) => role.build(&self.write.options).await?,
            Command::Rolebinding(binding) => binding.build()?,
            Command::Clusterrolebinding(binding) => binding.build_for_cluster()?,
            Command::Token(token) => return self.request_token(token, &printer).await,
        };
        ensure!(object["metadata"]["name"] != "", "name must be specified");
        let kind = text(&object["kind"]).to_lowercase().replace("resourcequota", "quota");
        let created = match self.write.create(MANAGER, object).await {
            Ok(created) => created,
            Err(error) if matches!(&*kind, "namespace" | "role" | "clusterrole") => {
                return Err(error.into());
            }
            Err(error) if kind == "secret" => bail!("failed to create secret {}", error.message()),
            Err(error) => bail!("failed to create {kind}: {}", error.message()),
        };
        printer.print(&created, "created")?;
        Ok(ExitCode::SUCCESS)
    }

    async fn create_from_files(&self, printer: &Printer) -> Result<ExitCode> {
        ensure!(!self.files.is_empty(), "name a kind, as in `orchestrator create job`, or give -f");
        let objects = self.files.read(self.selector.as_deref()).await?;
        ensure!(!objects.is_empty(), "no objects passed to create");
        let client = Client::connect(&self.write.options).await?;
        let writer =
            Writer::new(&client, MANAGER, self.write.flags.dry_run, self.validate.parameter());
        let mut resources = Resources::new(Discovery::fetch(&client).await?);
        let mut code = ExitCode::SUCCESS;
        for declared in objects {
            let created = self.create_declared(&writer, &mut resources, declared).await;
            report(created.and_then(|created| printer.print(&created, "created")), &mut code)?;
        }
        Ok(code)
    }

    async fn create_declared(
        &self,
        writer: &Writer<'_>,
        resources: &mut Resources,
        declared: Result<FileObject>,
    ) -> Result<Value> {
        let declared = declared?;
        resources.wait_for(writer.client, &declared.object).await?;
        let list = declared.collection(&resources.discovery, writer.client, &self.write.options)?;
        let desired = Desired::new(list, declared)?;
        let created = writer.create(&desired, desired.object.clone()).await?;
        if self.write.flags.dry_run == DryRun::None {
            resources.expect_kinds_of(&created);
        }
        Ok(created.into_value())
    }

    async fn request_token(&self, token: &Token, printer: &Printer) -> Result<ExitCode> {
        ensure!(
            self.write.flags.dry_run == DryRun::None,
            "a token is not stored: leave out --dry-run"
        );
        let lifetime = token.duration.filter(|lifetime| !lifetime.is_zero());
        ensure!(
            lifetime.is_none_or(|lifetime| lifetime.subsec_nanos() == 0),
            "--duration cannot be expressed in units less than seconds"
        );
        ensure!(!token.name.is_empty(), "service account name is required");
        let client = Client::connect(&self.write.options).await?;
        let namespace = escape(client.namespace());
        let name = escape(&token.name);
        let path = format!("/api/v1/namespaces/{namespace}/serviceaccounts/{name}/token");
        let mut spec = json!({"audiences": token.audience});
        if let Some(lifetime) = lifetime {
            spec["expirationSeconds"] = lifetime.as_secs().into();
        }
        let request =
            json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "spec": spec});
        let answer = client.json(Method::POST, &path, Some(&request)).await;
        let answer =
            answer.map_err(|error| anyhow!("failed to create token: {}", error.message()))?;
        if self.write.flags.output.is_some() {
            printer.print(&answer, "created")?;
        } else {
            // A file gets the token and nothing else.
            let end = if std::io::stdout().is_terminal() { "\n" } else { "" };
            print_result(&format!("{}{end}", text(&answer["status"]["token"])))?;
        }
        Ok(ExitCode::SUCCESS)
    }
}

/// An object with these further `fields`.
pub(crate) fn object(api_version: &str, kind: &str, name: &str, mut fields: Value) -> Value {
    fields["apiVersion"] = api_version.into();
    fields["kind"] = kind.into();
    fields["metadata"]["name"] = name.into();
    fields
}
