//! `debug`: adds an ephemeral container to a pod, or starts a pod in a node's namespaces.

use std::process::ExitCode;

use anyhow::{Context as _, Result, bail, ensure};
use api::Object;
use api::lifecycle::{SUFFIX_ALPHABET, SUFFIX_LENGTH};
use api::patch::Patch;
use serde_json::{Value, json};
use user_client::Options;

use crate::apply::write::{object_of, remove_nulls};
use crate::change::{WriteFlags, Writer, print_result, unless_empty};
use crate::create::object;
use crate::exec::{Container, choose, container_state};
use crate::flags::GoFlag as _;
use crate::print::{self, text};
use crate::run::{is_finished, variables};
use crate::select::Target;
use crate::watch::Watch;

const MANAGER: &str = "kubectl";
const HOST_VOLUME: &str = "host-root";

const EXAMPLES: &str = "\
An ephemeral container cannot be removed from its pod. The pod on a node stays until you delete it.

Examples:
  orchestrator debug -it web-0 --image busybox --target app    sees the processes of `app`
  orchestrator debug -it node/n1 --image busybox               the node's files are in /host
  orchestrator debug web-0 --image busybox -- netstat -l       runs one command";

/// Run an image with tools beside the containers of a pod, or on a node
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// A pod, or node/NAME
    #[arg(value_name = "POD")]
    subject: String,
    /// The program and its arguments [default: the image's]
    #[arg(last = true)]
    command: Vec<String>,
    /// The image of the new container
    #[arg(long)]
    image: String,
    /// The name of the new container [default: debugger, in a pod with a random suffix]
    #[arg(short, long, value_name = "NAME")]
    container: Option<String>,
    /// The container of the pod whose processes it sees
    #[arg(long, value_name = "NAME")]
    target: Option<String>,
    /// Its rights [default: general; in a pod that refuses it baseline, then restricted]
    #[arg(long)]
    profile: Option<Profile>,
    /// The words after -- are arguments of the image's program
    #[arg(long, switch())]
    arguments_only: bool,
    /// A variable; may be repeated
    #[arg(long, value_name = "NAME=VALUE")]
    env: Vec<String>,
    /// When the image is pulled
    #[arg(long, value_name = "WHEN", value_parser = ["Always", "IfNotPresent", "Never"])]
    image_pull_policy: Option<String>,
    /// Pass standard input to the container
    #[arg(short = 'i', long)]
    stdin: bool,
    /// With -i, give the container a terminal
    #[arg(short, long)]
    tty: bool,
    /// Print the container's output until it ends [default: with -i]
    #[arg(long, value_name = "BOOL", optional_value("true"), hide_possible_values = true)]
    attach: Option<bool>,
    /// Print only what the container prints
    #[arg(short, long)]
    quiet: bool,
    #[command(flatten)]
    pub(crate) options: Options,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Profile {
    /// In a pod it may trace processes; on a node it has the host's namespaces and files
    General,
    /// None beyond those of any container
    Baseline,
    /// What the pod security level `restricted` allows
    Restricted,
    /// It may change the network; on a node it has the host's namespaces
    Netadmin,
    /// Privileged; on a node it has the host's namespaces and files
    Sysadmin,
}

impl Args {
    pub(crate) async fn run(self) -> Result<ExitCode> {
        ensure!(
            self.stdin || !self.tty,
            "-i/--stdin is required for containers with -t/--tty=true"
        );
        let writer = WriteFlags::default().writer(&self.options, MANAGER).await?;
        let subject = choose::named(&writer.client, &self.subject).await?;
        let (pod, name) = match subject.kind() {
            "Pod" => self.add_to_pod(&writer, &subject).await?,
            "Node" => self.start_on_node(subject.name()).await?,
            kind => bail!("`debug` takes a pod or a node, not a {kind}"),
        };
        if self.attach.unwrap_or(self.stdin) {
            let pod = object_of(pod)?;
            let target =
                Target::named(&choose::pods(), pod.namespace().unwrap_or_default(), pod.name())?;
            let pod = self.wait_for_start(Watch::new(&writer.client, &target), &name).await?;
            let container = Container::of(&writer.client, &pod, Some(&name), self.quiet)?;
            container.attach(&pod, self.stdin, self.tty, self.quiet).await?;
        }
        Ok(ExitCode::SUCCESS)
    }

    /// Returns the pod, and the name of its new container.
    async fn add_to_pod(&self, writer: &Writer, pod: &Object) -> Result<(Value, String)> {
        ensure!(
            !is_finished(pod),
            "pod {} has ended, and starts no more containers: try `{}`",
            pod.name(),
            advice::command!("logs {}", pod.name())
        );
        if let Some(target) = &self.target {
            self.report(&format!(
                "Targeting container {target:?}. If you don't see processes from this container it \
                 may be because the container runtime doesn't support this feature."
            ))?;
        }
        let name = self.container.clone().unwrap_or_else(|| format!("debugger-{}", suffix()));
        if self.container.is_none() {
            self.report(&format!("Defaulting debug container name to {name}."))?;
        }
        let mut order = Vec::from_iter(
            pod.items("/spec/ephemeralContainers").iter().map(|it| json!({"name": it["name"]})),
        );
        // The patch would be merged into that container.
        ensure!(
            !order.iter().any(|other| other["name"] == *name),
            "pod {} has a container {name} already, which cannot run again: choose another name",
            pod.name()
        );
        order.push(json!({"name": name}));

        let path = choose::pods().path(pod.namespace(), Some(pod.name())) + "/ephemeralcontainers";
        let patch = self.patch(&name, &order, self.profile.unwrap_or(Profile::General))?;
        let refusal = match writer.send(&path, &patch).await {
            Err(error) if error.code() == Some(403) && self.profile.is_none() => error,
            outcome => return Ok((outcome?, name)),
        };

        // The user may not be able to read the level of pod security, so each is tried.
        for (profile, word) in
            [(Profile::Baseline, "baseline"), (Profile::Restricted, "restricted")]
        {
            if let Ok(pod) = writer.send(&path, &self.patch(&name, &order, profile)?).await {
                self.report(&format!("Using --profile {word}, since general is forbidden here."))?;
                return Ok((pod, name));
            }
        }
        Err(refusal.into())
    }

    /// The patch that adds the ephemeral container. `order` names all of them.
    fn patch(&self, name: &str, order: &[Value], profile: Profile) -> Result<Patch> {
        let mut container = self.container(name, profile)?;
        container["targetContainerName"] = json!(self.target);
        if profile == Profile::General {
            container["securityContext"] = json!({"capabilities": {"add": ["SYS_PTRACE"]}});
        }
        remove_nulls(&mut container);

        let spec = json!({"$setElementOrder/ephemeralContainers": order, "ephemeralContainers": [container]});
        Ok(Patch::Strategic(json!({"spec": spec})))
    }

    /// Returns the new pod, and the name of its container.
    async fn start_on_node(&self, node: &str) -> Result<(Value, String)> {
        ensure!(self.target.is_none(), "--target names a container of a pod, not of a node");
        let name = self.container.as_deref().unwrap_or("debugger");
        let profile = self.profile.unwrap_or(Profile::General);
        let mut spec = json!({
            "containers": [self.container(name, profile)?],
            "nodeName": node,
            "restartPolicy": "Never",
            "tolerations": [{"operator": "Exists"}],
        });
        if matches!(profile, Profile::General | Profile::Netadmin | Profile::Sysadmin) {
            for namespace in ["hostNetwork", "hostPID", "hostIPC"] {
                spec[namespace] = true.into();
            }
        }
        if matches!(profile, Profile::General | Profile::Sysadmin) {
            spec["volumes"] = json!([{"name": HOST_VOLUME, "hostPath": {"path": "/"}}]);
            spec["containers"][0]["volumeMounts"] =
                json!([{"name": HOST_VOLUME, "mountPath": "/host"}]);
        }
        let pod_name = format!("node-debugger-{node}-{}", suffix());
        self.report(&format!(
            "Creating debugging pod {pod_name} with container {name} on node {node}."
        ))?;
        let labels = json!({"app.kubernetes.io/managed-by": "kubectl-debug"});
        let pod =
            object("v1", "Pod", &pod_name, json!({"metadata": {"labels": labels}, "spec": spec}));
        Ok((WriteFlags::default().create(&self.options, MANAGER, pod).await?, name.to_owned()))
    }

    fn container(&self, name: &str, profile: Profile) -> Result<Value> {
        let security = match profile {
            Profile::General | Profile::Baseline => Value::Null,
            Profile::Restricted => json!({
                "allowPrivilegeEscalation": false,
                "capabilities": {"drop": ["ALL"]},
                "runAsNonRoot": true,
                "seccompProfile": {"type": "RuntimeDefault"},
            }),
            Profile::Netadmin => json!({"capabilities": {"add": ["NET_ADMIN", "NET_RAW"]}}),
            Profile::Sysadmin => json!({"privileged": true}),
        };
        let words = if self.arguments_only { "args" } else { "command" };
        Ok(json!({
            "name": name,
            "image": self.image,
            words: unless_empty(json!(self.command)),
            "env": variables(&self.env)?,
            "imagePullPolicy": self.image_pull_policy,
            "securityContext": security,
            "stdin": self.stdin.then_some(true),
            "tty": self.tty.then_some(true),
        }))
    }

    /// The pod once the container runs or has run. Until then, prints each new obstacle.
    async fn wait_for_start(&self, mut watch: Watch<'_>, name: &str) -> Result<Object> {
        let mut reported = String::new();
        loop {
            let pod = watch.next().await?.context("the pod has been deleted")?;
            let state = container_state(&pod, name);
            if state["running"].is_object() || state["terminated"].is_object() {
                return Ok(pod);
            }
            ensure!(!is_finished(&pod), "pod {} has ended before {name} could start", pod.name());
            let obstacle = text(&state["waiting"]["message"]);
            if !self.quiet && !obstacle.is_empty() && obstacle != reported {
                let shown = advice::with_missing_flags(obstacle);
                print::note(&format!("Warning: container {name}: {shown}"));
                obstacle.clone_into(&mut reported);
            }
        }
    }

    fn report(&self, line: &str) -> Result<()> {
        if self.quiet { Ok(()) } else { print_result(&format!("{line}\n")) }
    }
}

fn suffix() -> String {
    let letter = || char::from(SUFFIX_ALPHABET[rand::random_range(0..SUFFIX_ALPHABET.len())]);
    std::iter::repeat_with(letter).take(SUFFIX_LENGTH).collect()
}
