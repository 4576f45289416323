//! `rollout`: follows and steers the roll-outs of Deployments, StatefulSets and DaemonSets.
//!
//! `status` reads the progress from a workload, and `revisions` has its history and the way back.

mod revisions;
pub(crate) mod status;

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
use api::Object;
use user_client::{Client, Options};

use self::status::Progress;
use crate::change::{Printer, Selected, Selection, WriteFlags, Writer, for_each, print_result};
use crate::flags::{DryRun, GoFlag as _, duration, inherited};
use crate::watch::Watch;

const WORKLOADS: [&str; 3] = [DEPLOYMENT, "StatefulSet.apps", "DaemonSet.apps"];
const DEPLOYMENT: &str = "Deployment.apps";
const RESTARTED_AT: &str = "/spec/template/metadata/annotations/kubectl.kubernetes.io~1restartedAt";

const EXAMPLES: &str = "\
A type without a name or selector means all its objects in the namespace.

Examples:
  orchestrator rollout status deployment/web --timeout 5m
  orchestrator rollout restart deployment/web
  orchestrator rollout history deployment/web
  orchestrator rollout undo deployment/web --to-revision 3";

/// Follow, restart, pause or undo the roll-out of a Deployment, StatefulSet or DaemonSet
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES, mut_args(inherited))]
pub struct Args {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    pub(crate) options: Options,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Print the progress until the roll-out has ended; exits with 1 if it fails
    Status(Status),
    /// Replace all pods, as a new version would
    Restart(Change),
    /// Go back to the pod template of an earlier revision
    Undo {
        /// [default: the one before the current one]
        #[arg(long, value_name = "N", default_value_t = 0, hide_default_value = true)]
        to_revision: u32,
        #[command(flatten)]
        change: Change,
    },
    /// List the revisions, or show the pod template of one
    History(History),
    /// Keep a Deployment from rolling out its changes
    Pause(Change),
    /// Let a paused Deployment roll out again
    Resume(Change),
}

#[derive(Debug, clap::Args)]
struct Status {
    /// With false, print the present state and end
    #[arg(short, long, switch(), default_value = "true")]
    watch: bool,
    /// Fail as soon as a Deployment has another revision than this
    #[arg(long, value_name = "N", default_value_t = 0, hide_default_value = true)]
    revision: u32,
    /// How long to wait for each object, e.g. 5m [default: without limit]
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    timeout: Option<Duration>,
    #[command(flatten)]
    selection: Selection,
}

#[derive(Debug, clap::Args)]
struct History {
    /// Show this revision
    #[arg(long, value_name = "N", default_value_t = 0, hide_default_value = true)]
    revision: u32,
    /// Print each revision as an object: name, yaml, json or jsonpath=TEMPLATE
    #[arg(short, long, value_name = "FORMAT")]
    output: Option<String>,
    #[command(flatten)]
    selection: Selection,
}

#[derive(Debug, clap::Args)]
struct Change {
    #[command(flatten)]
    selection: Selection,
    #[command(flatten)]
    flags: WriteFlags,
}

/// What a [`Change`] does to each workload.
#[derive(Clone, Copy)]
enum Action {
    Restart,
    Pause(bool),
    Undo(u32),
}

impl Args {
    pub(crate) fn reads_revisions(&self) -> bool {
        matches!(self.command, Command::Undo { .. } | Command::History(_))
    }

    pub(crate) async fn run(self) -> Result<ExitCode> {
        let (change, action) = match self.command {
            Command::Status(status) => return status.run(&self.options).await,
            Command::History(history) => return history.run(&self.options).await,
            Command::Restart(change) => (change, Action::Restart),
            Command::Undo { to_revision, change } => (change, Action::Undo(to_revision)),
            Command::Pause(change) => (change, Action::Pause(true)),
            Command::Resume(change) => (change, Action::Pause(false)),
        };
        let Change { mut selection, flags } = change;
        let manager = if matches!(action, Action::Undo(_)) { "kubectl" } else { "kubectl-rollout" };
        let writer = flags.writer(&self.options, manager).await?;
        let workloads = find(&mut selection, &writer.client, &self.options).await?;
        for_each(workloads, async |workload| action.run(&writer, &workload).await).await
    }
}

impl Status {
    async fn run(mut self, options: &Options) -> Result<ExitCode> {
        let client = Client::connect(options).await?;
        let workloads = find(&mut self.selection, &client, options).await?;
        let timeout = self.timeout.filter(|timeout| !timeout.is_zero()).unwrap_or(Duration::MAX);
        for_each(workloads, async |workload| {
            let followed = tokio::time::timeout(timeout, self.follow(&client, &workload)).await;
            followed.ok().context("timed out waiting for the condition")?
        })
        .await
    }

    async fn follow(&self, client: &Client, workload: &Selected) -> Result<()> {
        let kind = workload.group_kind();
        ensure!(WORKLOADS.contains(&&*kind), "no status viewer has been implemented for {kind}");
        let mut watch = Watch::new(client, &workload.target);
        loop {
            let object = watch.next().await?.context("object has been deleted")?;
            match status::progress(&object, self.revision.into())? {
                Progress::Waiting(line) if self.watch => print_result(&(line + "\n"))?,
                Progress::Waiting(line) | Progress::Done(line) => {
                    return print_result(&(line + "\n"));
                }
            }
        }
    }
}

impl History {
    async fn run(mut self, options: &Options) -> Result<ExitCode> {
        let printer = Printer::new(self.output.as_deref(), DryRun::None)?;
        let client = Client::connect(options).await?;
        let workloads = find(&mut self.selection, &client, options).await?;
        for_each(workloads, async |workload| self.print(&client, &printer, &workload).await).await
    }

    async fn print(&self, client: &Client, printer: &Printer, workload: &Selected) -> Result<()> {
        let kind = workload.group_kind();
        ensure!(WORKLOADS.contains(&&*kind), "no history viewer has been implemented for {kind:?}");
        let mut revisions = revisions::list(client, &workload.object).await?;
        let number = i64::from(self.revision);
        if number > 0 {
            revisions.retain(|revision| revision.number == number);
            ensure!(!revisions.is_empty(), "unable to find the specified revision");
        }
        if self.output.is_some() {
            for revision in &revisions {
                printer.print(revision.as_object(&workload.object).as_value(), "")?;
            }
            return Ok(());
        }
        let text = match &revisions[..] {
            [] => "\nNo rollout history found.".to_owned(),
            [one] if number > 0 => format!("with revision #{number}\n{}", one.describe()),
            all => format!("\n{}", revisions::table(all)),
        };
        printer.print(workload.object.as_value(), &text)
    }
}

impl Action {
    async fn run(self, writer: &Writer, workload: &Selected) -> Result<()> {
        let (changed, verb) = match self {
            Self::Undo(number) => return revisions::undo(writer, workload, number.into()).await,
            Self::Restart => (restarted(workload)?, "restarted"),
            Self::Pause(true) => (paused(workload, true)?, "paused"),
            Self::Pause(false) => (paused(workload, false)?, "resumed"),
        };
        let updated = writer.update(workload, &changed).await;
        let updated = updated.map_err(|error| anyhow!("failed to patch: {}", error.message()))?;
        let updated = updated.with_context(|| {
            format!(
                "failed to create patch for {}: if restart has already been triggered within the \
                 past second, please wait before attempting to trigger another",
                changed.name()
            )
        })?;
        writer.printer.print(updated.as_value(), verb)
    }
}

async fn find(
    selection: &mut Selection,
    client: &Client,
    options: &Options,
) -> Result<Vec<Result<Selected>>> {
    ensure!(!selection.is_empty(), "required resource not specified");
    selection.imply_all();
    selection.find_or_say(client, options).await
}

fn restarted(workload: &Selected) -> Result<Object> {
    let title = workload.title();
    let mut object = workload.object.clone();
    ensure!(WORKLOADS.contains(&&*workload.group_kind()), "{title} restarting is not supported");
    ensure!(
        !object.flag("/spec/paused"),
        "{title} can't restart paused deployment (run rollout resume first)"
    );
    object.set(RESTARTED_AT, api::time::seconds(jiff::Timestamp::now()));
    Ok(object)
}

fn paused(workload: &Selected, is_paused: bool) -> Result<Object> {
    let title = workload.title();
    let mut object = workload.object.clone();
    let (doing, state) =
        if is_paused { ("pausing", "already paused") } else { ("resuming", "not paused") };
    ensure!(workload.group_kind() == DEPLOYMENT, "{title} {doing} is not supported");
    ensure!(object.flag("/spec/paused") != is_paused, "{title} is {state}");
    if is_paused {
        object.set("/spec/paused", true);
    } else {
        object.remove("/spec/paused");
    }
    Ok(object)
}
