//! `rewind`: puts the objects of a namespace back as they were.
//!
//! [`user_client::rewind`] plans and writes. This shows the steps and asks, and `outcome` waits.

mod outcome;

use std::io::{IsTerminal as _, Write as _};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use api::LabelSelector;
use jiff::Timestamp;
use jiff::tz::TimeZone;
use similar::TextDiff;
use user_client::rewind::{Action, Contents, Request, Scope, Step, Window, Writer};
use user_client::{Client, Options};

use crate::apply::is_unreachable;
use crate::get::moment::Moment;
use crate::{flags, print, print_error, select};

const EXAMPLES: &str = "\
Examples:
  orchestrator rewind -n shop --to 10m --wait
  orchestrator rewind configmap/settings --to 15:04 --dry-run
  orchestrator rewind --release shop --to 10m      # also after helm uninstall
  orchestrator history -n shop --since 1h          # to find the time

It shows the difference and asks before it writes. Pushed tags, generated Secrets, deleted CRDs and the
namespace's cluster-wide bindings go back too, and pods with later settings are restarted. A step that
could lose data or change another namespace is listed with its remedy. A deleted claim comes back with
its last files, if its node's trash or a retained volume has them. The files of other volumes do not
go back.";

/// Put a namespace, a Helm release or single objects back as they were
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// TYPE/NAME or TYPE NAME [default: the whole namespace]
    #[arg(value_name = "OBJECT", num_args = 1..=2, conflicts_with_all = ["selector", "release"])]
    object: Vec<String>,
    /// Only the objects that had or have these labels, e.g. app=web
    #[arg(short = 'l', long, value_name = "LABELS", conflicts_with = "release")]
    selector: Option<String>,
    /// Only the objects of this Helm release
    #[arg(long, value_name = "NAME")]
    release: Option<String>,
    /// The time to go back to, e.g. 10m, 15:04 or 2026-01-02T15:04:05Z
    #[arg(long, value_name = "TIME", value_parser = Moment::parse)]
    to: Moment,
    /// Only show the difference
    #[arg(long, conflicts_with_all = ["yes", "wait"])]
    dry_run: bool,
    /// Do not ask
    #[arg(short, long)]
    yes: bool,
    /// Wait until the namespace works, or else say why it does not, and fail
    #[arg(long)]
    pub(crate) wait: bool,
    /// How long to wait; 0 looks once
    #[arg(long, value_name = "DURATION", default_value = "5m", requires = "wait", value_parser = flags::duration)]
    timeout: Duration,
    /// If the namespace was deleted and created again, also give it the earlier one's images,
    /// generated Secrets, retained volumes and cluster-wide rights
    #[arg(long)]
    same_team: bool,
    #[command(flatten)]
    pub(crate) connection: Options,
}

impl Args {
    pub(crate) async fn run(self) -> Result<ExitCode> {
        let scope = self.scope()?;
        let client = Client::connect(&self.connection).await?;
        let now = Window::fetch(&client).await?.now;
        let at = self.to.seen_from(now, TimeZone::system()).context("--to is out of range")?;
        ensure!(at <= now, "--to is in the future: the cluster's time is {now:.0}");

        if let Scope::Object { resource, name } = &scope
            && matches!(resource.as_str(), "ns" | "namespace" | "namespaces")
        {
            let whole = advice::command!("rewind -n {} --to {}", name, at);
            print::note(&format!("This names only the Namespace. For the objects in it: {whole}"));
        }

        let namespace = client.namespace().to_owned();
        let subject = scope.describe(&namespace);
        let request = Request { namespace, at, scope, same_team: self.same_team };
        let contents = user_client::rewind::read(&client, &request).await?;
        let steps = user_client::rewind::steps(&contents);
        let has_writes = steps.iter().any(Step::is_write);

        let mut plan = review(&client, &contents, &steps).await;
        if !has_writes {
            let rest = if steps.is_empty() { "" } else { " else" };
            plan += &format!("Nothing{rest} in {subject} differs from {at:.0}.\n");
        }
        let shown = print::show(&plan);
        print::note(&user_client::rewind::caveats(&contents, &steps));
        if self.dry_run {
            shown?;
            return Ok(ExitCode::SUCCESS);
        }

        let mut has_succeeded = true;
        if has_writes {
            // With --yes, a reader that has left, as `head` does, is no reason to stop.
            ensure!(self.yes || shown.is_ok(), "nothing was changed: the plan cannot be printed");
            let question =
                format!("Rewind {subject} of the context {} to {at:.0}?", client.context());
            ensure!(self.yes || confirm(&question)?, "nothing was changed");
            has_succeeded = carry_out(&client, &contents, &steps, at).await?;
        }
        if self.wait {
            Box::pin(outcome::wait(&client, &request, &steps, self.timeout)).await?;
            // The last line must not be an all-clear.
            ensure!(has_succeeded, "the rewind is incomplete: some of its writes have failed");
        }
        Ok(if has_succeeded { ExitCode::SUCCESS } else { ExitCode::FAILURE })
    }

    fn scope(&self) -> Result<Scope> {
        if let Some(text) = &self.selector {
            let selector = LabelSelector::parse(text)?;
            ensure!(
                !selector.is_everything(),
                "--selector is empty; leave it out to rewind the whole namespace"
            );
            return Ok(Scope::Selector(selector));
        }

        let (resource, name) = match &self.object[..] {
            [] => return Ok(self.release.clone().map_or(Scope::Namespace, Scope::Release)),
            [both] if both.contains('/') => select::split(both)?,
            [resource, name] if !resource.contains('/') => (resource.as_str(), name.as_str()),
            [.., time] if time.contains(':') => bail!("put the date and time of --to in quotes"),
            _ => bail!("name one object as TYPE/NAME, several with -l, or a namespace with -n"),
        };
        Ok(Scope::Object { resource: resource.to_owned(), name: name.to_owned() })
    }
}

/// Each step, and what a dry run of it says.
async fn review(client: &Client, contents: &Contents, steps: &[Step<'_>]) -> String {
    let mut writer = Writer::dry_run(client, contents);
    let mut text = String::new();
    for step in steps {
        text += &describe(step);
        if let Err(error) = writer.write(step).await {
            let message = advice::with_missing_flags(&error.message());
            text += &format!("  ! A dry run fails: {message}\n");
        }
    }
    text
}

fn describe(step: &Step<'_>) -> String {
    let reason = step.reason.as_ref().map(|reason| format!(": {reason}")).unwrap_or_default();
    let mut text = format!("{:6} {}{reason}\n", step.action.verb(), step.name);
    if step.action == Action::Update {
        text += &difference(step);
    }
    if let Some(remedy) = &step.remedy {
        text += &format!("  {remedy}\n");
    }
    if let Some(program) = step.reconciler() {
        text += &format!("  ! {program} manages it, and may undo this.\n");
    }
    text
}

/// The lines of YAML that an update changes.
fn difference(step: &Step<'_>) -> String {
    let [before, after] = step.texts();
    let lines = TextDiff::from_lines(before.as_str(), after.as_str());
    lines.unified_diff().to_string().lines().map(|line| format!("  {line}\n")).collect()
}

pub(crate) fn confirm(question: &str) -> Result<bool> {
    ensure!(std::io::stdin().is_terminal(), "nothing was changed: without a terminal, add --yes");
    write!(std::io::stderr(), "{} [y/N] ", print::escape(question))?;
    let mut answer = String::new();
    std::io::stdin().read_line(&mut answer)?;
    Ok(matches!(answer.trim().to_lowercase().as_str(), "y" | "yes"))
}

/// Writes the steps, and goes on after a refusal. Returns whether all have succeeded.
async fn carry_out(
    client: &Client,
    contents: &Contents,
    steps: &[Step<'_>],
    at: Timestamp,
) -> Result<bool> {
    let before = Window::fetch(client).await?.now;
    // A namespace cannot be rewound to a time at which it did not exist.
    let can_be_undone = !contents.is_namespace_deleted();
    let undo =
        if can_be_undone { format!(", or undo it with --to {before}") } else { String::new() };
    print::note(&format!("If this is interrupted, finish it with --to {at}{undo}"));

    let mut writer = Writer::new(client, contents);
    let mut has_succeeded = true;
    for step in steps {
        let outcome = match step.action {
            Action::Create => "created",
            Action::Update => "updated",
            Action::Delete => "deleted",
            Action::Restart => "restarted",
            Action::Leave => continue,
        };
        let Err(error) = writer.write(step).await.map_err(anyhow::Error::from) else {
            report(&format!("{} {outcome}\n", step.name));
            continue;
        };

        has_succeeded = false;
        let is_last = is_unreachable(&error);
        print_error(&error.context(step.name.clone()));
        if is_last {
            print::note("The remaining steps were not tried.");
            break;
        }
    }

    for warning in writer.warnings() {
        print::note(&format!("Warning: {warning}"));
    }
    if can_be_undone {
        print::note(&format!("To undo this: {}", contents.command(before)));
    }
    Ok(has_succeeded)
}

/// Prints a result. A closed pipe must change neither the writes nor the exit code.
fn report(text: &str) {
    let _ = print::show(text);
}
