//! `exec`: runs a command in a container.
//!
//! `choose` finds the pod and the container, `session` copies the streams, and `terminal` has the
//! user's terminal.

pub(crate) mod choose;
mod session;
mod terminal;

use std::io::IsTerminal as _;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Result, ensure};
use user_client::{Client, Options, escape};

use crate::flags::duration;

const EXAMPLES: &str = "\
Exits with the code of the command.

Examples:
  orchestrator exec web-0 -- date
  orchestrator exec -it deployment/web -c app -- sh
  orchestrator exec -i db-0 -- psql < dump.sql";

/// The flags of `exec`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// A pod, or TYPE/NAME of a workload or Service for one of its pods
    #[arg(value_name = "POD")]
    pod: String,
    #[arg(hide = true)]
    before_dashes: Vec<String>,
    /// The program and its arguments
    #[arg(last = true, value_name = "COMMAND")]
    command: Vec<String>,
    /// [default: that of the annotation kubectl.kubernetes.io/default-container, or the first]
    #[arg(short, long, value_name = "NAME")]
    container: Option<String>,
    /// Pass standard input to the command
    #[arg(short = 'i', long)]
    stdin: bool,
    /// With -i, give the command a terminal
    #[arg(short, long)]
    tty: bool,
    /// Print only what the command prints
    #[arg(short, long)]
    quiet: bool,
    /// How long to wait for a workload that has no pod yet
    #[arg(long, value_name = "DURATION", default_value = "1m", value_parser = duration)]
    pod_running_timeout: Duration,
    #[command(flatten)]
    options: Options,
}

impl Args {
    pub(crate) async fn run(self) -> Result<ExitCode> {
        ensure!(
            self.before_dashes.is_empty(),
            "exec [POD] [COMMAND] is not supported anymore. Use exec [POD] -- [COMMAND] instead"
        );
        ensure!(
            !self.command.is_empty(),
            "you must specify at least one command for the container"
        );
        let client = Client::connect(&self.options).await?;
        let (pod, _) = choose::pod(&client, &self.pod, self.pod_running_timeout).await?;
        let phase = pod.text("/status/phase").unwrap_or_default();
        ensure!(
            !matches!(phase, "Succeeded" | "Failed"),
            "cannot exec into a container in a completed pod; current phase is {phase}"
        );
        let container = choose::container(&pod, self.container.as_deref(), self.quiet)?;
        let stdin = self.stdin;
        let tty = self.has_terminal();
        let mut path = format!(
            "/api/v1/namespaces/{}/pods/{}/exec?container={}&stdin={stdin}&stdout=true&stderr={}&tty={tty}",
            escape(client.namespace()),
            escape(pod.name()),
            escape(&container),
            !tty
        );
        path.extend(self.command.iter().map(|word| format!("&command={}", escape(word))));
        let session = session::run(client.websocket(&path).await?, stdin, tty);
        let code = if tty { terminal::in_raw_mode(session).await? } else { session.await? };
        if code != 0 {
            crate::print::note(&format!("command terminated with exit code {code}"));
        }
        Ok(code.into())
    }

    fn has_terminal(&self) -> bool {
        let is_wanted = self.stdin && self.tty;
        let is_there = std::io::stdin().is_terminal();
        if is_wanted && !is_there && !self.quiet {
            let note = "Unable to use a TTY - input is not a terminal or the right kind of file";
            crate::print::note(note);
        }
        is_wanted && is_there
    }
}
