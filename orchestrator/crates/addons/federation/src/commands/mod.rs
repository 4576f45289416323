//! The sub-commands of `orchestrator federation` that are clients of a hub or of a member.

mod agent;
mod dry_run;
mod join;
mod leave;
mod status;
mod token;

use std::io::Write as _;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context as _;
use tokio::time::{sleep, timeout};

use crate::hub::CONTEXT;
use crate::membership::access::CLUSTER_SET_LABEL;
use crate::names::{NAMESPACE, SYSTEM_NAMESPACE};
use crate::{Api, Error};
use api::{Key, Object};
use base::text::{printable, printable_lines};

const POLL: Duration = Duration::from_millis(50);
/// A longer cell shifts only its own row.
const COLUMN_WIDTH_MAX: usize = 100;

#[derive(Debug, clap::Subcommand)]
#[non_exhaustive]
pub enum Command {
    /// On the hub: make a token with which clusters join; only the token goes to standard output
    Token(token::Args),
    /// On a cluster: become a member of a hub
    Join(join::Args),
    /// Show the members, their health and capacity, what runs where, and what does not and why
    Status(Target),
    /// On the hub: show what a change of policies would add and withdraw, and change nothing
    Plan(dry_run::Args),
    /// On a member: leave the federation
    Leave(leave::Leave),
    /// On the hub: remove a member, which keeps its objects
    Remove(leave::Remove),
    /// Run the agent for a member that is another Kubernetes; `up` runs it by itself
    Agent(agent::Args),
}

impl Command {
    pub fn run(self) -> anyhow::Result<()> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let done = runtime.block_on(Box::pin(async {
            match self {
                Self::Token(token) => token.run().await,
                Self::Join(join) => join.run().await,
                Self::Status(target) => status::run(&target).await,
                Self::Plan(plan) => plan.run().await,
                Self::Leave(leave) => leave.run().await,
                Self::Remove(remove) => remove.run().await,
                Self::Agent(agent) => agent.run().await,
            }
        }));
        // An error may quote another cluster.
        done.map_err(|error| anyhow::anyhow!("{}", printable_lines(&format!("{error:#}"))))
    }
}

/// The cluster that a command is for.
#[derive(Debug, Clone, clap::Args)]
pub struct Target {
    /// The kubeconfig [default: the files in $KUBECONFIG, ~/.kube/config, or that of the systemd
    /// service]
    #[arg(long, value_name = "FILE")]
    kubeconfig: Option<PathBuf>,
    /// A context of the kubeconfig [default: the current one; orchestrator-hub if that is no hub
    /// and the command needs one]
    #[arg(long, value_name = "NAME")]
    context: Option<String>,
}

impl Target {
    async fn connect(&self) -> Result<Api, Error> {
        let Self { kubeconfig, context } = self.clone();
        let options =
            user_client::Options { kubeconfig, context, ..user_client::Options::default() };
        let (config, context) = user_client::Client::select(&options).await?;
        user_client::Client::new(config, context).map(Api::Kubeconfig)
    }

    async fn hub(&self) -> anyhow::Result<Api> {
        self.find_hub().await?.with_context(|| {
            format!(
                "this cluster is not a hub; name one with --context or --kubeconfig, or start one \
                 with `{}`",
                advice::command!("federation up")
            )
        })
    }

    /// Each `up` makes its own context the current one, so the hub's often is not.
    async fn find_hub(&self) -> Result<Option<Api>, Error> {
        let if_hub = async |api: Api| is_hub(&api).await.map(|is_hub| is_hub.then_some(api));
        let chosen = match self.connect().await {
            // A cluster that does not answer may be the hub that is meant.
            Ok(api) => Ok(if_hub(api).await?),
            Err(error) => Err(error),
        };
        let usual = Self { context: Some(CONTEXT.to_owned()), ..self.clone() };
        if self.context.is_none()
            && !matches!(chosen, Ok(Some(_)))
            && let Ok(api) = usual.connect().await
        {
            return if_hub(api).await;
        }
        chosen
    }
}

async fn is_hub(api: &Api) -> Result<bool, Error> {
    let namespace = api.get(&NAMESPACE.path(&Key::cluster(SYSTEM_NAMESPACE))).await?;
    Ok(namespace.is_some_and(|namespace| namespace.label(CLUSTER_SET_LABEL).is_some()))
}

/// Whether the object at `path`, or its absence, satisfies `is_done` within `limit`.
async fn wait_for(
    api: &Api,
    path: &str,
    limit: Duration,
    is_done: fn(Option<Object>) -> bool,
) -> bool {
    let polling = async {
        while !api.get(path).await.is_ok_and(is_done) {
            sleep(POLL).await;
        }
    };
    timeout(limit, polling).await.is_ok()
}

/// Prints one line, which may quote a member. A closed pipe must not end a command halfway.
fn print(text: &str) {
    _ = writeln!(std::io::stdout(), "{}", printable(text));
}

fn print_table<const N: usize>(head: [&str; N], mut rows: Vec<[String; N]>) {
    rows.insert(0, head.map(str::to_owned));
    table_lines(&rows).iter().for_each(|line| print(line));
}

fn table_lines<const N: usize>(rows: &[[String; N]]) -> Vec<String> {
    base::table::render_separated(rows, "   ", COLUMN_WIDTH_MAX)
        .lines()
        .map(str::to_owned)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_member_reports_stays_text_in_its_own_row() {
        let row = |version: &str| [version.to_owned(), "1".to_owned()];
        let lines = table_lines(&[row("v1"), row("\x1b[2J\n")]);
        assert_eq!(lines, ["v1            1", r"\u{1b}[2J\n   1"]);
        let lines = table_lines(&[row("v1"), row(&"v".repeat(70_000))]);
        assert_eq!(lines[0].len(), COLUMN_WIDTH_MAX + 4);
    }
}
