//! `volume ls`.

use anyhow::Result;
use api::Object;
use api::volume_requests::{LAST_BACKUP, Phase};
use jiff::Timestamp;
use user_client::Client;

use super::request::Claimed;
use crate::flags::GoFlag as _;
use crate::get::reader::Reader;
use crate::print;

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// The volumes of all namespaces
    #[arg(short = 'A', long, switch())]
    all_namespaces: bool,
    /// Only those on this node
    #[arg(long, value_name = "NODE")]
    node: Option<String>,
}

impl Args {
    pub(super) async fn run(self, client: &Client) -> Result<()> {
        let all = Claimed::all(client).await?;
        let nodes = match Reader::of_present(client).list("/api/v1/nodes").await {
            Err(error) if error.code() == Some(403) => None,
            nodes => Some(Vec::from_iter(nodes?.into_iter().filter_map(Object::from_value))),
        };
        let is_shown = |one: &&Claimed| {
            (self.all_namespaces || one.claim.namespace.as_deref() == Some(client.namespace()))
                && self.node.as_ref().is_none_or(|node| node == one.volume.node())
        };
        let heads = ["NAMESPACE", "CLAIM", "NODE", "SIZE", "LAST BACKUP", "STATE"];
        let mut rows = vec![heads.map(str::to_owned)];
        rows.extend(all.iter().filter(is_shown).map(|one| {
            let or_none = |text: &str| if text.is_empty() { "<none>" } else { text }.to_owned();
            let backup = one.object.annotation(LAST_BACKUP).and_then(api::time::parse);
            let age = backup.map(|time| format!("{} ago", api::time::age(time, Timestamp::now())));
            [
                or_none(one.claim.namespace.as_deref().unwrap_or_default()),
                one.claim.name.clone(),
                or_none(one.volume.node()),
                or_none(one.object.text("/spec/capacity/storage").unwrap_or_default()),
                or_none(&age.unwrap_or_default()),
                advice::with_missing_flags(&state(one, &all, nodes.as_deref())),
            ]
        }));
        if rows.len() == 1 {
            print::note("No volumes found");
            return Ok(());
        }
        let first = usize::from(!self.all_namespaces);
        Ok(print::out(&base::table::render(rows.iter().map(|row| &row[first..])))?)
    }
}

pub(super) fn is_ready(node: &Object) -> bool {
    node.condition("Ready").is_some_and(|ready| ready["status"] == "True")
}

/// `nodes` is `None` for a user who may not list them.
fn state(one: &Claimed, all: &[Claimed], nodes: Option<&[Object]>) -> String {
    let volume = &one.volume;
    let leader = all.iter().find_map(|other| {
        let status = other.volume.active_status()?;
        status.transfers.iter().any(|it| it.volume == volume.name).then_some((other, status))
    });
    if let Some((leader, status)) = leader {
        return leader.progress(status);
    }
    if volume.open_request().is_some() {
        return one.progress(&volume.answer().cloned().unwrap_or_default());
    }
    let node = nodes.map(|nodes| nodes.iter().find(|node| node.name() == volume.node()));
    let state = match node {
        _ if volume.directory.is_none() => "Empty",
        Some(None) => "NodeDeleted",
        Some(Some(node)) if !is_ready(node) => "NodeNotReady",
        _ => one.object.text("/status/phase").unwrap_or_default(),
    };
    match volume.answer().filter(|status| status.phase == Phase::Failed) {
        Some(status) => format!("{state}; the last request failed: {}", status.message),
        None => state.to_owned(),
    }
}
