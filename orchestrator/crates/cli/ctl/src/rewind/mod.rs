//! `rewind`: puts the objects and files of a namespace back as they were.
//!
//! [`user_client::rewind`] plans and writes. This shows the steps and asks, `files` restores
//! backups, and `outcome` waits.

mod files;
mod outcome;

use std::io::{IsTerminal as _, Write as _};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use api::{LabelSelector, Object};
use jiff::Timestamp;
use jiff::tz::TimeZone;
use similar::TextDiff;
use user_client::rewind::{
    Action, Contents, Request, Scope, Step, Window, Writer, time_of_revision,
};
use user_client::{Client, Options};

use crate::apply::is_unreachable;
use crate::get::moment::Moment;
use crate::{flags, print, print_error, select};

const EXAMPLES: &str = "\
Examples:
  orchestrator rewind -n shop --to 10m --wait
  orchestrator rewind configmap/settings --to 15:04 --dry-run
  orchestrator rewind --release shop --to 10m      # also after helm uninstall
  orchestrator rewind --release shop --revision 4 --volumes
  orchestrator rewind pvc/data-db-0 -n shop --to 2d --from s3://backups/former
  orchestrator history -n shop --since 1h          # to find the time

It shows the difference and asks before it writes. A time that the history lacks is read from the
backups. A deleted claim comes back with its files, from the trash or else from its backup. The files
of an existing claim go back only if you name it, or with --volumes. A step that could lose data or
change another namespace is listed with its remedy.";

/// Put a namespace, a Helm release, a claim or other objects back as they were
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
    #[arg(long, value_name = "TIME", value_parser = Moment::parse, required_unless_present = "revision")]
    to: Option<Moment>,
    /// Go back to this revision of the release, as Helm had finished it
    #[arg(long, value_name = "NUMBER", requires = "release", conflicts_with_all = ["to", "from", "object", "selector"])]
    revision: Option<u32>,
    /// Existing claims get the files of their backups too, and lose what was written since
    #[arg(long)]
    volumes: bool,
    /// Read the backups at this location, e.g. s3://BUCKET/FOLDER or a path on the masters
    #[arg(long, value_name = "URL", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    from: Option<String>,
    /// Only show the difference
    #[arg(long, conflicts_with_all = ["yes", "wait"])]
    dry_run: bool,
    /// Do not ask
    #[arg(short, long)]
    yes: bool,
    /// Wait until what worked then works again, or else say why it does not, and fail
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
        let at = self.time(&client).await?;

        if let Scope::Object { resource, name } = &scope
            && matches!(resource.as_str(), "ns" | "namespace" | "namespaces")
        {
            let whole = advice::command!("rewind -n {} --to {}", name, at);
            print::note(&format!("This names only the Namespace. For the objects in it: {whole}"));
        }

        let namespace = client.namespace().to_owned();
        let subject = scope.describe(&namespace);
        let request = Request {
            namespace,
            at,
            scope,
            same_team: self.same_team,
            revision: self.revision,
            from: self.from.clone(),
            with_volumes: self.volumes,
            can_restore: true,
        };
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
            has_succeeded = carry_out(&client, &request, &contents, &steps).await?;
        }
        if self.wait {
            Box::pin(outcome::wait(&client, &request, &contents, &steps, self.timeout)).await?;
            // The last line must not be an all-clear.
            ensure!(has_succeeded, "the rewind is incomplete: some of its writes have failed");
        }

        // Whoever asks for files, or for a working application, must not be told that all is done.
        let is_asked = |step: &Step<'_>| self.wait || self.volumes || step.is_named();
        if let Some(step) = steps.iter().find(|step| step.lacks_files() && is_asked(step)) {
            bail!("the rewind is incomplete: {} lacks its earlier files; see the plan", step.name);
        }
        Ok(if has_succeeded { ExitCode::SUCCESS } else { ExitCode::FAILURE })
    }

    /// The time to go back to, by the cluster's clock.
    async fn time(&self, client: &Client) -> Result<Timestamp> {
        let now = Window::fetch(client).await?.now;
        if let Some((release, revision)) = self.release.as_ref().zip(self.revision) {
            return Ok(time_of_revision(client, release, revision).await?.min(now));
        }

        let to = self.to.context("name a time with --to")?;
        let at = to.seen_from(now, TimeZone::system()).context("--to is out of range")?;
        ensure!(at <= now, "--to is in the future: the cluster's time is {now:.0}");
        Ok(at)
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
    if step.has_difference() {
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

/// Writes the steps and restores their backups, and goes on after a refusal. Returns whether all have
/// succeeded.
async fn carry_out(
    client: &Client,
    request: &Request,
    contents: &Contents,
    steps: &[Step<'_>],
) -> Result<bool> {
    let before = Window::fetch(client).await?.now;
    // A namespace cannot be rewound to a time at which it did not exist.
    let can_be_undone = !contents.is_namespace_deleted();
    let undo =
        if can_be_undone { format!(", or undo it with --to {before}") } else { String::new() };
    print::note(&format!("If this is interrupted, finish it with --to {}{undo}", request.at));

    let mut writer = Writer::new(client, contents);
    let mut has_succeeded = true;
    let mut needing_backups = Vec::new();
    for step in steps.iter().filter(|step| step.is_write()) {
        if let Err(error) = writer.write(step).await.map_err(anyhow::Error::from) {
            has_succeeded = false;
            let is_last = is_unreachable(&error);
            print_error(&error.context(step.name.clone()));
            if is_last {
                print::note("The remaining steps were not tried.");
                break;
            }
            continue;
        }

        if let Some(outcome) = outcome_of(step.action) {
            report(&format!("{} {outcome}\n", step.name));
        }
        if step.needs_backup() {
            needing_backups.extend(step.versions.past.as_ref().map(Object::name));
        }
    }

    for warning in writer.warnings() {
        print::note(&format!("Warning: {warning}"));
    }
    has_succeeded &= Box::pin(files::restore(client, request, &needing_backups)).await;

    // Files that were replaced in place return only as far as they had a backup.
    let restores = steps.iter().any(|step| step.action == Action::Restore);
    let undo = request.scope.command(&request.namespace, before);
    if can_be_undone && restores {
        print::note(&format!("To undo this, as far as the files had a backup: {undo} --volumes"));
    } else if can_be_undone {
        print::note(&format!("To undo this: {undo}"));
    }
    Ok(has_succeeded)
}

/// `None` for an action that the writer does not complete.
fn outcome_of(action: Action) -> Option<&'static str> {
    match action {
        Action::Create => Some("created"),
        Action::Update => Some("updated"),
        Action::Delete => Some("deleted"),
        Action::Restart => Some("restarted"),
        Action::Replace => Some("replaced"),
        Action::Restore | Action::Leave => None,
    }
}

/// Prints a result. A closed pipe must change neither the writes nor the exit code.
fn report(text: &str) {
    let _ = print::show(text);
}
