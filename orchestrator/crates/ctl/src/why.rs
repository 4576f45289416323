//! `why`: why a pod waits, and what would let it run. The text comes from [`explain_pod`].

use std::process::ExitCode;

use anyhow::{Result, bail, ensure};
use user_client::{Client, Options, explain_pod};

use crate::{print, select};

const EXAMPLES: &str = "\
Examples:
  orchestrator why pod/web-0
  orchestrator why web-0 -n shop

A pod without a node gets each reason for which nodes refuse it, with a remedy such as the largest
request that would fit or the toleration to add. A node counts under the first check that it fails,
so ask again after a change. On its node, a pod may wait for an image, a ConfigMap, a volume, an init
container or a probe, or keep crashing.

You need the right to get the pod. Events, claims, nodes and other pods add detail if you may read them.";

/// Say why a pod is not running or not ready, and what would change that
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// The pod: pod/NAME, pod NAME, or NAME
    #[arg(value_name = "POD", required = true, num_args = 1..=2)]
    words: Vec<String>,
    #[command(flatten)]
    connection: Options,
}

impl Args {
    pub(crate) async fn run(self) -> Result<ExitCode> {
        let (kind, name) = match &self.words[..] {
            [both] if both.contains('/') => select::split(both)?,
            [name] => ("pod", name.as_str()),
            [kind, name] if !kind.contains('/') => (kind.as_str(), name.as_str()),
            _ => bail!("name one pod, as in `orchestrator why pod/web-0`"),
        };
        ensure!(
            matches!(kind.to_lowercase().as_str(), "po" | "pod" | "pods"),
            "`why` explains pods, not {kind:?}: choose one from `orchestrator get pods`"
        );
        let client = Client::connect(&self.connection).await?;
        let explanation = explain_pod(&client, client.namespace(), name).await?;
        print::show(&explanation.text)?;
        Ok(ExitCode::SUCCESS)
    }
}
