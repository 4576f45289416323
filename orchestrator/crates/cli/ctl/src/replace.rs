//! `replace`: overwrites whole objects with those of files.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use http::Method;
use serde_json::json;
use user_client::{Client, Discovery};

use crate::apply::Resources;
use crate::apply::write::{Desired, Writer};
use crate::change::{Printer, WriteArgs, report};
use crate::files::{FileObject, Files};
use crate::flags::{DryRun, GoFlag as _, ValidateFlag, WAIT_MAX, duration};
use crate::print;
use crate::watch::Watch;

const MANAGER: &str = "kubectl-replace";

const EXAMPLES: &str = "\
Fields that the file lacks are removed or get their defaults. If the file has a resourceVersion, an
object that has changed since then is refused.

Examples:
  orchestrator replace -f settings.yaml
  orchestrator replace --force -f job.yaml
  orchestrator replace -R -f manifests/";

/// Overwrite whole objects with those of files; it is an error if one does not exist
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Delete the objects with all that they hold, and create them again
    #[arg(long, switch())]
    force: bool,
    /// How long --force waits until an object is gone; 0 for no limit
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = duration)]
    timeout: Duration,
    #[command(flatten)]
    validate: ValidateFlag,
    #[command(flatten)]
    files: Files,
    #[command(flatten)]
    write: WriteArgs,
}

impl Args {
    pub(crate) async fn run(self) -> Result<ExitCode> {
        ensure!(
            !self.force || self.write.flags.dry_run == DryRun::None,
            "--force has no dry run: leave out one of the two flags"
        );
        let printer = self.write.flags.printer()?;
        let objects = self.files.read(None).await?;
        ensure!(!objects.is_empty(), "no objects passed to replace");

        let client = Client::connect(&self.write.options).await?;
        let writer =
            Writer::new(&client, MANAGER, self.write.flags.dry_run, self.validate.parameter());
        let discovery = Discovery::fetch(&client).await?;
        let locate = |declared: Result<FileObject>| -> Result<Desired> {
            let declared = declared?;
            let target = declared.target(&discovery, &client, &self.write.options)?;
            Desired::new(target, declared)
        };
        let objects = Vec::from_iter(objects.into_iter().map(locate));

        if self.force {
            // One mistake ends the command here, before anything is deleted.
            let objects = objects.into_iter().collect::<Result<Vec<Desired>>>()?;
            self.check(&client, &objects).await.context("nothing was deleted")?;
            return Box::pin(self.recreate(&writer, &printer, objects)).await;
        }

        let mut code = ExitCode::SUCCESS;
        for desired in objects {
            report(overwrite(&writer, &printer, desired).await, &mut code)?;
        }
        Ok(code)
    }

    /// Fails if the server finds an object invalid. Other refusals, such as that the name is taken
    /// or a quota is full, may end with the deletion.
    async fn check(&self, client: &Client, objects: &[Desired]) -> Result<()> {
        let trial = Writer::new(client, MANAGER, DryRun::Server, self.validate.parameter());
        for desired in objects {
            let Err(error) = trial.create(desired, desired.replacement()).await else { continue };
            // A Service also counts as invalid while the old one holds its address or node ports.
            let is_invalid = error.code() == Some(422) && desired.object.kind() != "Service";
            if is_invalid || error.code() == Some(400) {
                return Err(error.into());
            }
        }
        Ok(())
    }

    /// Deletes all objects before it waits for one: a claim stays for as long as a workload uses it.
    async fn recreate(
        &self,
        writer: &Writer<'_>,
        printer: &Printer,
        objects: Vec<Desired>,
    ) -> Result<ExitCode> {
        let mut code = ExitCode::SUCCESS;
        let mut deleted = Vec::new();
        for desired in objects {
            match delete(writer, &desired).await {
                Ok(uid) => deleted.push((desired, uid)),
                Err(error) => report(Err(error), &mut code)?,
            }
        }

        let mut gone = Vec::new();
        for (desired, uid) in deleted {
            match self.wait_until_gone(writer.client, &desired, uid).await {
                Ok(()) => gone.push(desired),
                Err(error) => report(Err(error), &mut code)?,
            }
        }

        // Namespaces and definitions come first, since the other objects need them.
        gone.sort_by_key(|it| {
            !matches!(it.object.kind(), "Namespace" | "CustomResourceDefinition")
        });
        let mut resources = Resources::new(Discovery::fetch(writer.client).await?);
        for desired in &gone {
            report(create(writer, printer, &mut resources, desired).await, &mut code)?;
        }
        Ok(code)
    }

    async fn wait_until_gone(
        &self,
        client: &Client,
        desired: &Desired,
        uid: Option<String>,
    ) -> Result<()> {
        let Some(uid) = uid else { return Ok(()) };
        let limit = if self.timeout.is_zero() { WAIT_MAX } else { self.timeout };
        let mut watch = Watch::new(client, &desired.target);
        let gone = tokio::time::timeout(limit, watch.until_gone(&uid)).await.ok();

        let name = print::name(desired.object.as_value());
        match gone
            .with_context(|| format!("{name} is not gone yet, so it was not created again"))?
        {
            // With 404, the definition of its kind is gone too.
            Err(error) if error.code() != Some(404) => Err(error.into()),
            _ => Ok(()),
        }
    }
}

async fn overwrite(writer: &Writer<'_>, printer: &Printer, desired: Result<Desired>) -> Result<()> {
    let replaced = writer.replace(&desired?).await?;
    printer.print(replaced.as_value(), "replaced")
}

/// Returns the UID of the deleted object, or `None` if there was none.
async fn delete(writer: &Writer<'_>, desired: &Desired) -> Result<Option<String>> {
    let Some(live) = writer.get(desired).await? else { return Ok(None) };
    let options = json!({"propagationPolicy": "Background"});
    if let Err(error) =
        writer.client.json(Method::DELETE, &desired.target.path(), Some(&options)).await
        && error.code() != Some(404)
    {
        return Err(error.into());
    }

    print::note(&format!("{} deleted", print::name(live.as_value())));
    Ok(Some(live.uid().to_owned()))
}

async fn create(
    writer: &Writer<'_>,
    printer: &Printer,
    resources: &mut Resources,
    desired: &Desired,
) -> Result<()> {
    resources.wait_for(writer.client, &desired.object).await?;
    let created = writer.create(desired, desired.replacement()).await?;
    resources.expect_kinds_of(&created);
    printer.print(created.as_value(), "replaced")
}
