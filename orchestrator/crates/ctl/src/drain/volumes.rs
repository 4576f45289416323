//! The volumes of the default class on a node that is drained.

use anyhow::Result;
use api::Object;
use user_client::Client;
use volume_requests::{Action, Request};

use super::Args;
use crate::apply::write::warn;
use crate::change::{Writer, print_result};
use crate::flags::{DryRun, WAIT_MAX};
use crate::volume::request::{Claimed, claims_of, follow_all};

impl Args {
    /// Moves the volumes of the `doomed` pods, or names those that will keep them from starting.
    /// Returns why volumes are left.
    pub(super) async fn drain_volumes(
        &self,
        writer: &Writer,
        node: &str,
        doomed: &[Object],
        staying: &[Object],
    ) -> Result<Vec<String>> {
        let client = &writer.client;
        if !self.move_volumes {
            warn_of_stranded(client, node, doomed).await;
            return Ok(Vec::new());
        }
        let (leaving, kept) = (used_by(doomed), used_by(staying));
        let mut volumes = on_node(client, node).await?;
        volumes.retain(|one| {
            (self.pod_selector.is_none() || leaving.contains(&one.claim))
                && !kept.contains(&one.claim)
        });
        let request = Request {
            action: Action::Move,
            force: self.filter.force,
            disable_eviction: self.disable_eviction,
            grace_period_seconds: self.grace_period.filter(|seconds| *seconds >= 0),
            ..Request::default()
        };
        let mut asked = Vec::new();
        for one in volumes {
            print_result(&format!("moving claim {}{}\n", one.claim, writer.dry_run.suffix()))?;
            if writer.dry_run == DryRun::None {
                asked.push(one.ask(client, request.clone()).await?);
            }
        }
        let limit = self.timeout.filter(|limit| !limit.is_zero()).unwrap_or(WAIT_MAX);
        let followed = tokio::time::timeout(limit, follow_all(client, &asked)).await;
        Ok(followed.unwrap_or_else(|_| {
            let limit = base::duration::format(limit);
            vec![format!(
                "global timeout reached: {limit}; the moves go on, see `orchestrator volume ls -A`"
            )]
        }))
    }
}

async fn warn_of_stranded(client: &Client, node: &str, doomed: &[Object]) {
    let claims = used_by(doomed);
    if claims.is_empty() {
        return;
    }
    // A drain needs no right to list volumes.
    let volumes = on_node(client, node).await.unwrap_or_default();
    let stranded = volumes.iter().filter(|one| claims.contains(&one.claim));
    let names = Vec::from_iter(stranded.map(|one| one.claim.to_string())).join(", ");
    if !names.is_empty() {
        warn(&format!(
            "the pods of these claims can run only on {node}, and will stay Pending (use \
             --move-volumes to move their files): {names}"
        ));
    }
}

async fn on_node(client: &Client, node: &str) -> Result<Vec<Claimed>> {
    let mut volumes = Claimed::all(client).await?;
    volumes.retain(|one| one.volume.node() == node && one.is_bound());
    Ok(volumes)
}

fn used_by(pods: &[Object]) -> Vec<api::Key> {
    pods.iter().flat_map(claims_of).collect()
}
