//! `set image`: changes the images in a pod or in the pod template of a workload.
//!
//! The module `env` changes their environment variables.

mod env;

use std::process::ExitCode;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use api::Object;
use serde_json::Value;
use user_client::Options;

use crate::change::{Selected, Selection, WriteFlags, Writer, for_each};
use crate::flags::inherited;

const MANAGER: &str = "kubectl-set";

const EXAMPLES: &str = "\
After the objects, CONTAINER=IMAGE names each change. The container * is every one.

Examples:
  orchestrator set image deployment/web app=shop/web:1.4
  orchestrator set image deployments,cronjobs -l app=shop '*=shop/web:1.4'
  orchestrator set image deployment/web app=shop/web:1.4 --dry-run=client -o yaml";

/// Change the image or the environment variables of containers
#[derive(Debug, clap::Args)]
#[command(mut_args(inherited))]
pub struct Args {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    options: Options,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Change the images of a workload's containers, which rolls it out
    #[command(after_help = EXAMPLES)]
    Image {
        #[command(flatten)]
        selection: Selection,
        #[command(flatten)]
        flags: WriteFlags,
    },
    /// Change or list the environment variables of a workload's containers
    Env(env::Env),
}

impl Args {
    pub(crate) async fn run(self) -> Result<ExitCode> {
        let (mut selection, flags) = match self.command {
            Command::Image { selection, flags } => (selection, flags),
            Command::Env(env) => return Box::pin(env.run(&self.options)).await,
        };

        let words = selection.take_changes("image")?;
        let mut images = Vec::new();
        for word in &words {
            images.push(
                word.split_once('=').with_context(|| format!("invalid image format: {word}"))?,
            );
        }
        ensure!(!images.is_empty(), "at least one image update is required");
        ensure!(
            images.len() == 1 || images.iter().all(|(container, _)| *container != "*"),
            "all containers are already specified by *, but saw more than one \
             container_name=container_image pairs"
        );
        let writer = flags.writer(&self.options, MANAGER).await?;
        let objects = selection.find_or_say(&writer.client, &self.options).await?;
        for_each(objects, async |selected| set_images(&writer, &selected, &images).await).await
    }
}

/// A container that the object lacks is an error, after the others have been changed.
async fn set_images(writer: &Writer, selected: &Selected, images: &[(&str, &str)]) -> Result<()> {
    let mut changed = selected.object.clone();
    let spec = pod_spec_mut(selected, &mut changed)?;
    let mut absent = None;
    for (container, image) in images {
        if !set_image(spec, container, image) {
            absent = Some(container);
        }
    }
    let updated = writer.update(selected, &changed).await.map_err(|error| {
        anyhow!("failed to patch image update to pod template: {}", error.message())
    })?;
    if let Some(object) = updated {
        writer.printer.print(object.as_value(), "image updated")?;
    }
    match absent {
        Some(container) => bail!("unable to find container named {container:?}"),
        None => Ok(()),
    }
}

/// The pod's spec in a copy of the selected object.
fn pod_spec_mut<'a>(selected: &Selected, copy: &'a mut Object) -> Result<&'a mut Value> {
    pod_spec(selected).and_then(|pointer| copy.get_mut(pointer)).with_context(|| {
        format!("{} the object is not a pod or does not have a pod template", selected.reference())
    })
}

/// The JSON pointer of the pod's spec in an object of a built-in kind.
pub(crate) fn pod_spec(selected: &Selected) -> Option<&'static str> {
    match selected.group_kind().as_str() {
        "Pod" => Some("/spec"),
        "CronJob.batch" => Some("/spec/jobTemplate/spec/template/spec"),
        "ReplicationController"
        | "Deployment.apps"
        | "ReplicaSet.apps"
        | "StatefulSet.apps"
        | "DaemonSet.apps"
        | "Job.batch" => Some("/spec/template/spec"),
        _ => None,
    }
}

/// Returns whether the spec has such a container.
fn set_image(spec: &mut Value, name: &str, image: &str) -> bool {
    let mut is_found = false;
    for list in ["initContainers", "containers"] {
        let Some(Value::Array(containers)) = spec.get_mut(list) else { continue };
        for container in containers {
            if name == "*" || container["name"] == name {
                container["image"] = image.into();
                is_found = true;
            }
        }
    }
    is_found
}
