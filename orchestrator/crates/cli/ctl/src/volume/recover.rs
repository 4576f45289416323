//! The volumes of a lost machine, for `node remove` and `volume recover`. Both show what is lost
//! before they give that up.

use std::io::IsTerminal as _;

use anyhow::{Context as _, Result, ensure};
use api::Object;
use api::volume_requests::{Action, BACKUP_ENABLED, LAST_BACKUP, Request, Volume};
use jiff::Timestamp;
use user_client::Client;

use super::Common;
use super::list::is_ready;
use super::request::{Claimed, claims_of, find, new_id, resource};
use crate::exec::choose;
use crate::get::moment::Moment;
use crate::get::reader::Reader;
use crate::print;
use crate::rewind::confirm;

const EXAMPLES: &str = "\
All that was written after the last backup is lost. Make sure that the machine is off: one that is
only cut off keeps running its pods until it reaches a master. Then its old copies go to its trash.

Examples:
  orchestrator volume recover data-db-0 -n shop
  orchestrator volume recover --node n2";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(super) struct Args {
    #[arg(required_unless_present = "node", conflicts_with = "node")]
    claim: Option<String>,
    /// All claims of this node, in all namespaces
    #[arg(long, value_name = "NODE")]
    node: Option<String>,
    /// [default: the best node for the pods of each claim]
    #[arg(long, value_name = "NODE")]
    to: Option<String>,
    /// The newest backup at or before this time, e.g. 2h or 2026-01-02T15:04:05Z [default: the last]
    #[arg(long, value_name = "TIME", value_parser = Moment::parse)]
    at: Option<Moment>,
    /// Do not ask
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    common: Common,
}

impl Args {
    pub(super) async fn run(self, client: &Client) -> Result<()> {
        let (node, lost) = self.select(client).await?;
        let found = find(client, &api::kinds::NODE, &node).await?;
        ensure!(
            !found.is_some_and(|node| is_ready(&node)),
            "node {node} is ready, so nothing was changed; use `{}`, or `rewind` if a directory \
             is lost",
            advice::command!("volume move CLAIM")
        );
        let at = super::restore::instant(self.at)?;

        let lost = LostVolumes::show(client, lost, at).await?;
        let left = lost.describe_unsaved();
        let LostVolumes { saved, unsaved, .. } = lost;

        let is_possible = !saved.is_empty() && (self.claim.is_none() || unsaved.is_empty());
        ensure!(is_possible, "nothing was changed: no backup is known of {left}");
        let question = format!("Give up these files of node {node}, and remove their pods?");
        ensure!(self.yes || confirm(&question)?, "nothing was changed");
        let request =
            Request { action: Action::Recover, to: self.to.clone(), at, ..self.common.request() };
        let mut asked = Vec::new();
        for one in saved {
            asked.push(one.ask(client, request.clone()).await?);
        }
        self.common.follow(client, &asked).await?;
        ensure!(unsaved.is_empty(), "no backup is known of {left}");
        Ok(())
    }

    /// The node, and its volumes that are meant. A claim takes along the others of its pods.
    async fn select(&self, client: &Client) -> Result<(String, Vec<Claimed>)> {
        let named = match &self.claim {
            Some(name) => Some(Claimed::of_claim(client, name).await?),
            None => None,
        };
        let node = named.as_ref().map(|one| one.volume.node()).or(self.node.as_deref());
        let node = node.filter(|node| !node.is_empty()).context("the volume has no files yet")?;
        let mut all = Claimed::all(client).await?;
        all.retain(|one| one.volume.node() == node && one.is_bound());
        if let Some(named) = &named {
            let path = choose::pods().path(Some(client.namespace()), None);
            let pods = Reader::of_present(client).list(&path).await?;
            let pods = Vec::from_iter(
                pods.into_iter()
                    .filter_map(Object::from_value)
                    .map(|pod| Vec::from_iter(claims_of(&pod).iter().map(ToString::to_string))),
            );
            let beside = |claim: &str| {
                let users = pods.iter().filter(|claims| claims.iter().any(|it| it == claim));
                users.flatten().cloned().collect()
            };
            let group = api::volume_requests::group([named.claim.to_string()], &beside);
            all.retain(|one| group.contains(&one.claim.to_string()));
        }
        ensure!(!all.is_empty(), "node {node} has no volume with a claim");
        Ok((node.to_owned(), all))
    }
}

/// The bound volumes of a machine that is gone.
#[derive(Debug, Default)]
pub struct LostVolumes {
    /// The volumes that can be recovered: they have a backup, or may start empty.
    saved: Vec<Claimed>,
    unsaved: Vec<Claimed>,
    /// Whether the user has given up what was written after the backups.
    is_given_up: bool,
}

impl LostVolumes {
    /// Prints what the volumes of `node` lose. Without `yes`, it asks on a terminal, and fails if
    /// the user declines.
    pub async fn of_node(client: &Client, node: &str, yes: bool) -> Result<Self> {
        let mut all = Claimed::all(client).await?;
        all.retain(|one| one.volume.node() == node && one.is_bound());
        if all.is_empty() {
            return Ok(Self::default());
        }

        let lost = Self::show(client, all, None).await?;
        let asks = !yes && !lost.saved.is_empty() && std::io::stdin().is_terminal();
        if asks {
            let question = format!("Is {node} off, and shall its claims start from these backups?");
            let hint = "--abandon-volumes removes the machine and leaves its claims bound to it";
            ensure!(confirm(&question)?, "nothing was changed; {hint}");
        }
        Ok(Self { is_given_up: yes || asks, ..lost })
    }

    async fn show(client: &Client, all: Vec<Claimed>, at: Option<Timestamp>) -> Result<Self> {
        let heads = ["CLAIM", "LAST BACKUP", "LOST"].map(str::to_owned);
        let rows = [heads].into_iter().chain(all.iter().map(|one| row(one, at)));
        print::out(&base::table::render(rows))?;

        let mut lost = Self::default();
        for one in all {
            if at.is_some() || last_backup(&one).is_some() || is_excluded(client, &one).await? {
                lost.saved.push(one);
            } else {
                lost.unsaved.push(one);
            }
        }
        Ok(lost)
    }

    /// Whether the machine has no bound volume.
    pub fn is_empty(&self) -> bool {
        self.saved.is_empty() && self.unsaved.is_empty()
    }

    /// Has the masters restore the volumes on other nodes, unless their own returns with the files.
    /// The files on its disk are never touched. Without the user's consent it only says how.
    pub async fn recover(&self, client: &Client, node: &str) -> Result<()> {
        if !self.is_given_up && !self.saved.is_empty() {
            return Ok(print::show(&format!(
                "Its claims wait for it. To start them from their backups, run: {}\n",
                advice::command!("node remove {} --yes", node)
            ))?);
        }

        for one in &self.saved {
            let from = one.volume.node().to_owned();
            let request =
                Request { id: new_id(), action: Action::RecoverIfLost, from, ..Request::default() };
            // A recovery that is under way keeps its progress. Any other request needs the node.
            let decide = |volume: &Volume| match volume.open_request() {
                Some(open) if volume.is_recovering() => Ok(Some(open.clone())),
                _ => Ok(Some(request.clone())),
            };
            one.replace_request(client, &decide).await?;
        }

        if !self.saved.is_empty() {
            print::show(&format!(
                "Its claims come back from their backups when a pod needs them; `{}` shows how \
                 far they are.\n",
                advice::command!("volume ls -A")
            ))?;
        }
        if !self.unsaved.is_empty() {
            print::show(&format!(
                "warning: no backup is known of {}, and this command is repeated\n",
                self.describe_unsaved()
            ))?;
        }
        Ok(())
    }

    fn describe_unsaved(&self) -> String {
        let claims: Vec<_> = self.unsaved.iter().map(|one| one.claim.to_string()).collect();
        let claims = claims.join(", ");
        format!("{claims}; a claim starts empty once it has the annotation {BACKUP_ENABLED}=false")
    }
}

/// Whether the claim is left out of the backups, and so may start empty.
async fn is_excluded(client: &Client, one: &Claimed) -> Result<bool> {
    let claims = resource(&api::kinds::PERSISTENT_VOLUME_CLAIM);
    let path = claims.path(one.claim.namespace.as_deref(), Some(&one.claim.name));
    let claim = client.json(http::Method::GET, &path, None).await?;
    Ok(claim["metadata"]["annotations"][BACKUP_ENABLED] == "false")
}

fn last_backup(one: &Claimed) -> Option<Timestamp> {
    one.object.annotation(LAST_BACKUP).and_then(api::time::parse)
}

fn row(one: &Claimed, at: Option<Timestamp>) -> [String; 3] {
    let last = last_backup(one);
    let lost = match (last, at) {
        (Some(last), _) if at.is_none_or(|at| last <= at) => {
            format!("what was written since, {} ago", api::time::age(last, Timestamp::now()))
        }
        (_, Some(at)) => format!("what was written since the newest backup before {at:.0}"),
        _ => "everything".to_owned(),
    };
    [one.claim.to_string(), last.map_or_else(|| "<none>".to_owned(), api::time::seconds), lost]
}
