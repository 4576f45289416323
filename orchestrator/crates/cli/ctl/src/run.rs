//! `run`: makes a pod with one container, and may attach to it until it ends.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use api::Object;
use api::patch::Patch;
use http::Method;
use serde_json::{Map, Value, json};
use user_client::Client;

use crate::apply::write::object_of;
use crate::change::{WriteArgs, label_map, print_result, unless_empty};
use crate::create::object;
use crate::exec::{Container, choose};
use crate::flags::{DryRun, GoFlag as _, duration};
use crate::print::{self, text};
use crate::select::Target;
use crate::watch::Watch;

const EXAMPLES: &str = "\
Examples:
  orchestrator run web --image nginx:1.27 --port 80
  orchestrator run shell -it --rm --restart Never --image busybox -- sh
  orchestrator run web --image nginx:1.27 --dry-run=client -o yaml > web.yaml";

/// Start a pod with an image. With -i, attach to it, and exit with its code if it is not restarted
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// The name of the pod and of its container
    name: String,
    /// The container's arguments; after -- they may begin with a dash
    #[arg(value_name = "ARG")]
    arguments: Vec<String>,
    /// The container's image
    #[arg(long)]
    image: String,
    /// The first argument is the program, instead of the image's
    #[arg(long, switch())]
    command: bool,
    /// A variable; may be repeated
    #[arg(long, value_name = "NAME=VALUE")]
    env: Vec<String>,
    /// The container's port
    #[arg(long)]
    port: Option<u16>,
    /// [default: run=NAME]
    #[arg(short, long, value_name = "KEY=VALUE,...")]
    labels: Option<String>,
    /// An annotation; may be repeated
    #[arg(long, value_name = "KEY=VALUE")]
    annotations: Vec<String>,
    /// When the container is started again
    #[arg(long, value_name = "WHEN", default_value = "Always")]
    #[arg(value_parser = ["Always", "OnFailure", "Never"])]
    restart: String,
    /// When the image is pulled
    #[arg(long, value_name = "WHEN", value_parser = ["Always", "IfNotPresent", "Never"])]
    image_pull_policy: Option<String>,
    /// Give the container all of root's rights on its node
    #[arg(long, switch())]
    privileged: bool,
    /// A merge patch for the pod, e.g. '{"spec": {"nodeName": "n1"}}'
    #[arg(long, value_name = "JSON")]
    overrides: Option<String>,
    /// Pass standard input to the container
    #[arg(short = 'i', long)]
    stdin: bool,
    /// With -i, give the container a terminal
    #[arg(short, long)]
    tty: bool,
    /// Print the container's output until it ends [default: with -i]
    #[arg(long, value_name = "BOOL", optional_value("true"), hide_possible_values = true)]
    attach: Option<bool>,
    /// Delete the pod when the attached session ends
    #[arg(long, switch())]
    rm: bool,
    /// Print only what the container prints
    #[arg(short, long)]
    quiet: bool,
    /// How long to wait for the container to start
    #[arg(long, value_name = "DURATION", default_value = "1m", value_parser = duration)]
    pod_running_timeout: Duration,
    #[command(flatten)]
    pub(crate) write: WriteArgs,
}

impl Args {
    pub(crate) fn attaches(&self) -> bool {
        self.attach.unwrap_or(self.stdin)
    }

    pub(crate) async fn run(self) -> Result<ExitCode> {
        let attaches = self.attaches();
        ensure!(
            self.stdin || !self.tty,
            "-i/--stdin is required for containers with -t/--tty=true"
        );
        ensure!(attaches || !self.rm, "--rm should only be used for attached containers");
        ensure!(
            !attaches || self.write.flags.dry_run == DryRun::None,
            "--dry-run=[server|client] can't be used with attached containers options (--attach, \
             --stdin, or --tty)"
        );
        ensure!(
            !attaches || self.write.flags.output.is_none(),
            "an attached pod is not printed: leave out -o"
        );
        let printer = self.write.flags.printer()?;
        let pod = self.write.create("kubectl-run", self.pod()?).await?;
        if !attaches {
            return printer.print(&pod, "created").map(|()| ExitCode::SUCCESS);
        }
        let client = Client::connect(&self.write.options).await?;
        let pod = object_of(pod)?;
        let namespace = pod.namespace().unwrap_or_default();
        let target = Target::named(&choose::pods(), namespace, pod.name())?;
        let ended = tokio::select! {
            ended = self.follow(&client, &target) => ended,
            _ = tokio::signal::ctrl_c() => Err(anyhow!("stopped by SIGINT")),
        };
        if self.rm {
            let options = json!({"preconditions": {"uid": pod.uid()}});
            match client.json(Method::DELETE, &target.path(), Some(&options)).await {
                Err(error) if !matches!(error.code(), Some(404 | 409)) => return Err(error.into()),
                Ok(_) if !self.quiet => {
                    print_result(&format!(
                        "pod {:?} deleted from {namespace} namespace\n",
                        pod.name()
                    ))?;
                }
                _ => {}
            }
        }
        ended
    }

    fn pod(&self) -> Result<Value> {
        let mut annotations = Map::new();
        for annotation in &self.annotations {
            let pair = annotation.split_once('=');
            let (key, value) =
                pair.with_context(|| format!("invalid annotations format: {annotation}"))?;
            annotations.insert(key.to_owned(), value.into());
        }
        let labels = match &self.labels {
            Some(list) => label_map(list)?,
            None => json!({"run": self.name}),
        };
        let words = if self.command { "command" } else { "args" };
        let container = json!({
            "name": self.name,
            "image": self.image,
            words: unless_empty(json!(self.arguments)),
            "env": variables(&self.env)?,
            "ports": self.port.map(|port| json!([{"containerPort": port}])),
            "imagePullPolicy": self.image_pull_policy,
            "securityContext": self.privileged.then(|| json!({"privileged": true})),
            "stdin": self.stdin.then_some(true),
            "stdinOnce": self.stdin.then_some(true),
            "tty": self.tty.then_some(true),
            "resources": {},
        });
        let fields = json!({
            "metadata": {"labels": labels, "annotations": unless_empty(annotations.into())},
            "spec": {
                "containers": [container],
                "dnsPolicy": "ClusterFirst",
                "restartPolicy": self.restart,
            },
            "status": {},
        });
        let pod = object("v1", "Pod", &self.name, fields);
        let Some(overrides) = &self.overrides else { return Ok(pod) };
        let patch = serde_json::from_str(overrides).context("--overrides is not JSON")?;
        let pod = api::patch::apply("", &object_of(pod)?, &Patch::Merge(patch));
        let pod = pod.map_err(|status| anyhow!("--overrides: {}", status.message))?;
        ensure!(
            pod.kind() == "Pod" && !pod.name().is_empty(),
            "the result of --overrides must be a Pod with a name"
        );
        Ok(pod.into_value())
    }

    /// Copies the container's streams until it ends, and returns its exit code.
    async fn follow(&self, client: &Client, target: &Target) -> Result<ExitCode> {
        let mut watch = Watch::new(client, target);
        let pod = self.wait(&mut watch, has_started).await?;
        let container = Container::of(client, &pod, None, self.quiet)?;
        container.attach(&pod, self.stdin, self.tty, self.quiet).await?;
        if pod.text("/spec/restartPolicy") == Some("Always") {
            return Ok(ExitCode::SUCCESS);
        }
        let pod = if is_finished(&pod) { pod } else { self.wait(&mut watch, is_finished).await? };
        exit_code(&pod)
    }

    async fn wait(&self, watch: &mut Watch<'_>, is_ready: fn(&Object) -> bool) -> Result<Object> {
        let ready = async {
            loop {
                let pod = watch.next().await?.context("the pod has been deleted")?;
                if is_ready(&pod) {
                    return anyhow::Ok(pod);
                }
            }
        };
        let limit = Some(self.pod_running_timeout).filter(|limit| !limit.is_zero());
        let ready = tokio::time::timeout(limit.unwrap_or(Duration::MAX), ready).await.ok();
        ready.context("timed out waiting for the condition")?
    }
}

/// A container's `env` for the values of `--env`; null for none.
pub(crate) fn variables(pairs: &[String]) -> Result<Value> {
    let mut variables = Vec::new();
    for variable in pairs {
        let pair = variable.split_once('=').filter(|(name, _)| !name.is_empty());
        let (name, value) = pair.with_context(|| format!("invalid env: {variable}"))?;
        variables.push(json!({"name": name, "value": unless_empty(value.into())}));
    }
    Ok(unless_empty(variables.into()))
}

/// Whether every container runs or has run. One that ends at once is never seen running.
fn has_started(pod: &Object) -> bool {
    let has_run = |status: &Value| {
        status["state"]["waiting"].is_null() || status["lastState"]["terminated"].is_object()
    };
    let statuses = pod.items("/status/containerStatuses");
    is_finished(pod) || (!statuses.is_empty() && statuses.iter().all(has_run))
}

pub(crate) fn is_finished(pod: &Object) -> bool {
    matches!(pod.text("/status/phase"), Some("Succeeded" | "Failed"))
}

fn exit_code(pod: &Object) -> Result<ExitCode> {
    if pod.text("/status/phase") == Some("Succeeded") {
        return Ok(ExitCode::SUCCESS);
    }
    let ended = &pod.as_value()["status"]["containerStatuses"][0]["state"]["terminated"];
    let Some(Ok(code @ 1..)) = ended["exitCode"].as_u64().map(u8::try_from) else {
        bail!("pod {} failed with unknown exit code", pod.key());
    };
    let reason = text(&ended["reason"]);
    let message = text(&ended["message"]);
    print::note(format!("pod {} terminated ({reason})\n{message}", pod.key()).trim_end());
    Ok(code.into())
}
