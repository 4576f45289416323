//! `exec`: runs a command in a container. `cp`, `run` and `debug` reach containers in the same way.
//!
//! `choose` finds the pod and the container, `session` copies the streams, `attach` joins a
//! container's own program, and `terminal` has the user's terminal.

mod attach;
pub(crate) mod choose;
mod session;
mod terminal;

use std::io::IsTerminal as _;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Result, ensure};
use api::Object;
use user_client::{Client, Error, Options, escape};

pub(crate) use self::attach::container_state;
pub(crate) use self::session::{Session, Streams};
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
    /// The container [default: that of the annotation kubectl.kubernetes.io/default-container, or
    /// the first]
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
    pub(crate) options: Options,
}

/// A container that a session can be opened with.
pub(crate) struct Container<'a> {
    client: &'a Client,
    /// The API path of its pod.
    path: String,
    pub(crate) name: String,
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
        let container = Container::for_exec(&client, &pod, self.container.as_deref(), self.quiet)?;
        let tty = has_terminal(self.stdin && self.tty, self.quiet);
        let command = Vec::from_iter(self.command.iter().map(String::as_str));
        let session = container.connect(&command, self.stdin, tty).await?;
        Ok(exit_code(session.run(Streams::standard()?).await?))
    }
}

impl<'a> Container<'a> {
    /// The one that is named, or else the default one.
    pub(crate) fn of(
        client: &'a Client,
        pod: &Object,
        name: Option<&str>,
        quiet: bool,
    ) -> Result<Self> {
        let path = choose::pods().path(pod.namespace(), Some(pod.name()));
        Ok(Self { client, path, name: choose::container(pod, name, quiet)? })
    }

    /// As [`Self::of`], in a pod that has not ended.
    pub(crate) fn for_exec(
        client: &'a Client,
        pod: &Object,
        name: Option<&str>,
        quiet: bool,
    ) -> Result<Self> {
        let phase = pod.text("/status/phase").unwrap_or_default();
        ensure!(
            !matches!(phase, "Succeeded" | "Failed"),
            "cannot exec into a container in a completed pod; current phase is {phase}"
        );
        Self::of(client, pod, name, quiet)
    }

    /// Starts a command. Without one, attaches to the container's own program.
    pub(crate) async fn connect(
        &self,
        command: &[&str],
        stdin: bool,
        tty: bool,
    ) -> Result<Session, Error> {
        let mut path = format!(
            "{}/{}?container={}&stdin={stdin}&stdout=true&stderr={}&tty={tty}",
            self.path,
            if command.is_empty() { "attach" } else { "exec" },
            escape(&self.name),
            !tty
        );
        path.extend(command.iter().map(|word| format!("&command={}", escape(word))));
        Ok(Session { connection: self.client.websocket(&path).await?, stdin, tty })
    }
}

/// Whether a terminal is wanted, and standard input is one.
pub(crate) fn has_terminal(is_wanted: bool, quiet: bool) -> bool {
    let is_there = std::io::stdin().is_terminal();
    if is_wanted && !is_there && !quiet {
        let note = "Unable to use a TTY - input is not a terminal or the right kind of file";
        crate::print::note(note);
    }
    is_wanted && is_there
}

/// Ours is that of the command. A failure is told too.
pub(crate) fn exit_code(code: u8) -> ExitCode {
    if code != 0 {
        crate::print::note(&format!("command terminated with exit code {code}"));
    }
    code.into()
}
