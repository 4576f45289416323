//! `scale`: sets the replicas of any kind that has the subresource `scale`.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use api::patch::Patch;
use serde_json::{Value, json};
use user_client::{Client, JSON};

use crate::apply::write::CONFLICT_RETRIES;
use crate::change::{Selected, Selection, WriteArgs, Writer, for_each};
use crate::flags::{DryRun, duration};

const POLL_INTERVAL: Duration = Duration::from_millis(250);

const EXAMPLES: &str = "\
Examples:
  orchestrator scale deployment/web --replicas 5
  orchestrator scale statefulset db --current-replicas 3 --replicas 0 --timeout 2m
  orchestrator scale deployments -l app=shop --replicas 1";

/// Set the number of replicas of Deployments, StatefulSets and other kinds that can be scaled
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// The new number
    #[arg(long, value_name = "COUNT")]
    replicas: u32,
    /// Scale only an object that has this number now
    #[arg(long, value_name = "COUNT")]
    current_replicas: Option<u32>,
    /// Wait this long for the new number of pods to exist, e.g. 2m [default: do not wait]
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    timeout: Option<Duration>,
    #[command(flatten)]
    selection: Selection,
    #[command(flatten)]
    write: WriteArgs,
}

impl Args {
    pub(crate) async fn run(self) -> Result<ExitCode> {
        let writer = self.write.writer("kubectl").await?;
        let objects = self.selection.find(&writer.client, &self.write.options).await?;
        ensure!(!objects.is_empty(), "no objects passed to scale");
        for_each(objects, async |selected| self.scale(&writer, selected).await).await
    }

    async fn scale(
        &self,
        writer: &Writer,
        Selected { target, mut object }: Selected,
    ) -> Result<()> {
        let path = target.path() + "/scale";
        if writer.dry_run != DryRun::Client {
            self.set_replicas(writer, &path).await?;
        }
        let timeout = self.timeout.filter(|timeout| !timeout.is_zero());
        if let (Some(timeout), DryRun::None) = (timeout, writer.dry_run) {
            let synced = tokio::time::timeout(timeout, self.wait(&writer.client, &path)).await.ok();
            synced.with_context(|| {
                format!("timed out waiting for {:?} to be synced", object.name())
            })??;
        }
        // A custom resource keeps the number wherever its definition says.
        if matches!(target.resource.group.as_str(), "" | "apps") {
            object.set("/spec/replicas", self.replicas);
        }
        writer.printer.print(object.as_value(), "scaled")
    }

    async fn set_replicas(&self, writer: &Writer, path: &str) -> Result<()> {
        let mut retries = 0;
        loop {
            let mut patch = json!({"spec": {"replicas": self.replicas}});
            if let Some(expected) = self.current_replicas {
                let scale = writer.client.get(path, JSON).await?;
                let found = replicas(&scale["spec"]);
                ensure!(
                    found == u64::from(expected),
                    "Expected replicas to be {expected}, was {found}"
                );
                patch["metadata"] =
                    json!({"resourceVersion": scale["metadata"]["resourceVersion"]});
            }
            match writer.send(path, &Patch::Merge(patch)).await {
                Err(error) if error.code() == Some(409) && retries < CONFLICT_RETRIES => {
                    retries += 1
                }
                written => return Ok(written.map(drop)?),
            }
        }
    }

    /// Ends too if somebody asks for another number.
    async fn wait(&self, client: &Client, path: &str) -> Result<()> {
        let wanted = u64::from(self.replicas);
        loop {
            let scale = client.get(path, JSON).await?;
            if replicas(&scale["spec"]) != wanted || replicas(&scale["status"]) == wanted {
                return Ok(());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

fn replicas(part: &Value) -> u64 {
    part["replicas"].as_u64().unwrap_or(0)
}
