//! The commands that users know from kubectl, with its words, flags and output.
//!
//! Each has a module with its flags and a `run`. They are clients of the Kubernetes API with the user's
//! kubeconfig, and know nothing of the machine that they run on.

mod select;
mod print;
mod get;
mod describe;
mod history;
mod rewind;
mod why;
mod flags;
mod files;
mod apply;
mod diff;
mod delete;
mod compile;
mod exec;
mod watch;
mod change;
mod hub;
mod operations;
mod create;
mod replace;
mod run;
mod debug;
mod expose;
mod autoscale;
mod edit;
mod patch;
mod label;
mod set;
mod scale;
mod rollout;
mod wait;
mod top;
mod cp;
mod port_forward;
mod drain;
mod volume;
mod taint;
mod auth;
mod certificate;
mod api_resources;
mod cluster_info;
mod config;
mod complete;
mod logs;

use std::io::ErrorKind;
use std::process::ExitCode;

use futures_util::future::LocalBoxFuture;

pub use self::certificate::Approval;
pub use self::complete::complete;
pub use self::get::moment::Moment;
pub use self::volume::recover::LostVolumes;

/// The sub-commands.
#[derive(Debug, clap::Subcommand)]
pub enum Command {
    Get(get::Args),
    Describe(describe::Args),
    History(history::Args),
    Rewind(rewind::Args),
    Why(why::Args),
    /// Create or update the objects of YAML, JSON and Jsonnet files
    Apply(apply::Args),
    /// Show what `apply` would change
    Diff(diff::Args),
    /// Delete objects by name, selector or file
    Delete(delete::Args),
    /// Print the objects of Jsonnet files; needs no cluster
    Compile(compile::Args),
    /// Run a command in a container
    Exec(exec::Args),
    /// Print the log of a container, or search the logs of all nodes, also of pods that are gone
    Logs(logs::Args),
    #[command(flatten)]
    Operation(Box<operations::Operation>),
}

impl Command {
    /// Runs the command, and prints its error.
    pub fn run(mut self) -> ExitCode {
        hub::declare_need(&mut self);
        block_on(Box::pin(self.dispatch()))
    }

    async fn dispatch(self) -> anyhow::Result<ExitCode> {
        match self {
            Self::Get(args) => args.run().await,
            Self::Describe(args) => args.run().await,
            Self::History(args) => args.run().await,
            Self::Rewind(args) => args.run().await,
            Self::Why(args) => args.run().await,
            Self::Apply(args) => args.run().await,
            Self::Diff(args) => args.run().await,
            Self::Delete(args) => args.run().await,
            Self::Compile(args) => args.run().await,
            Self::Exec(args) => args.run().await,
            Self::Logs(args) => args.run().await,
            Self::Operation(operation) => operation.run().await,
        }
    }
}

/// Runs a command to its end, and prints its error.
fn block_on(command: LocalBoxFuture<'_, anyhow::Result<ExitCode>>) -> ExitCode {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let done = runtime.map_err(anyhow::Error::from).and_then(|runtime| {
        let done = runtime.block_on(command);
        // A read of standard input may still be waiting.
        runtime.shutdown_background();
        done
    });
    done.unwrap_or_else(|error| {
        if is_closed_pipe(&error) {
            return ExitCode::SUCCESS;
        }
        print_error(&error);
        ExitCode::FAILURE
    })
}

/// Prints an error as kubectl does. For a command that goes on after it.
pub(crate) fn print_error(error: &anyhow::Error) {
    use user_client::Error::{Status, Unreachable};
    let outermost = error.chain().next().and_then(|error| error.downcast_ref());
    let prefix =
        if matches!(outermost, Some(Status(_) | Unreachable { .. })) { "" } else { "error: " };
    print::note(&advice::with_missing_flags(&format!("{prefix}{error:#}")));
}

/// Whether the reader of our output has left, as `head` does.
fn is_closed_pipe(error: &anyhow::Error) -> bool {
    error.downcast_ref::<std::io::Error>().is_some_and(|io| io.kind() == ErrorKind::BrokenPipe)
}
