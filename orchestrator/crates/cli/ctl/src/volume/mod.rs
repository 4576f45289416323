//! `volume`: lists, moves and restores the volumes of the default class.
//!
//! A command writes a request onto the PersistentVolume, and follows the answer of the masters there.

mod list;
pub(crate) mod recover;
pub(crate) mod request;
pub(crate) mod restore;

use std::process::ExitCode;

use anyhow::{Context as _, Result, ensure};
use api::volume_requests::{Action, Request};
use user_client::{Client, Options};

use self::request::{Claimed, follow_all};
use crate::flags::inherited;
use crate::print;

const MOVE_EXAMPLES: &str = "\
The files are copied beside the running pods. Then the pods are evicted, and the last changes are
copied. The other claims of these pods move too. The old directory goes into its node's trash.

Examples:
  orchestrator volume move data-db-0 -n shop
  orchestrator volume move data-db-0 --to n2";

/// List and move the volumes of the default class; `rewind` restores them
#[derive(Debug, clap::Args)]
#[command(mut_args(inherited))]
pub struct Args {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    pub(crate) options: Options,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// List the volumes, with their nodes and last backups
    #[command(alias = "list")]
    Ls(list::Args),
    /// Move a claim's volume, and with it its pods, to another node
    #[command(after_help = MOVE_EXAMPLES)]
    Move(Move),
    /// Put a backup into its claim, or into a new one
    #[command(hide = true)]
    Restore(restore::Args),
    /// Start from the last backups on other nodes, when a machine is gone for good
    #[command(hide = true)]
    Recover(recover::Args),
    /// Stop a move, restore or recovery, and leave the volume as it was
    Cancel { claim: String },
}

#[derive(Debug, clap::Args)]
struct Move {
    claim: String,
    /// [default: the best node for its pods]
    #[arg(long, value_name = "NODE")]
    to: Option<String>,
    #[command(flatten)]
    common: Common,
}

/// The flags of all commands that make a request.
#[derive(Debug, clap::Args)]
struct Common {
    /// Delete pods without a controller too, although nothing recreates them
    #[arg(long)]
    force: bool,
    /// Only make the request; `volume ls` shows how far it is
    #[arg(long)]
    no_wait: bool,
}

impl Args {
    pub(crate) async fn run(self) -> Result<ExitCode> {
        let client = Client::connect(&self.options).await?;
        match self.command {
            Command::Ls(args) => args.run(&client).await?,
            Command::Move(Move { claim, to, common }) => {
                let claimed = Claimed::of_claim(&client, &claim).await?;
                let request = Request { action: Action::Move, to, ..common.request() };
                let asked = claimed.ask(&client, request).await?;
                common.follow(&client, &[asked]).await?;
            }
            Command::Restore(args) => args.run(&client).await?,
            Command::Recover(args) => args.run(&client).await?,
            Command::Cancel { claim } => {
                let claimed = Claimed::of_claim(&client, &claim).await?;
                claimed
                    .cancel(&client)
                    .await
                    .with_context(|| format!("claim {}", claimed.claim))?;
            }
        }
        Ok(ExitCode::SUCCESS)
    }
}

impl Common {
    fn request(&self) -> Request {
        Request { force: self.force, ..Request::default() }
    }

    async fn follow(&self, client: &Client, asked: &[Claimed]) -> Result<()> {
        if self.no_wait {
            for Claimed { claim, .. } in asked {
                print::show(&format!("{claim}: requested\n"))?;
            }
            return Ok(());
        }
        let errors = follow_all(client, asked).await;
        ensure!(errors.is_empty(), "{}", errors.join("\n"));
        Ok(())
    }
}
