//! Makes a request, follows it, and cancels it.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use api::volume_requests::{
    Action, COPIED_BYTES, Phase, REQUEST, Request, STALLED, Status, Volume, to_json,
};
use api::{Key, Object};
use futures_util::{StreamExt as _, stream};
use serde_json::{Value, json};
use tokio::time::Instant;
use user_client::{Client, JSON, Resource};

use crate::apply::write::object_of;
use crate::get::reader::Reader;
use crate::print;
use crate::select::Target;
use crate::watch::Watch;

/// How long the masters may take to show that they have seen a request.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(120);
/// Between two lines that differ only in the bytes copied.
const PROGRESS_PERIOD: Duration = Duration::from_secs(10);
/// Each takes a connection.
const FOLLOWED_MAX: usize = 16;
/// Writes of a request that may lose against other writes of the volume.
const CONFLICTS_MAX: usize = 5;

/// A volume of our provisioner, as it was read.
#[derive(Debug, Clone)]
pub(crate) struct Claimed {
    /// The name of the volume itself, if it has no claim.
    pub(crate) claim: Key,
    pub(crate) volume: Volume,
    pub(crate) object: Object,
}

pub(super) fn resource(kind: &api::Kind) -> Resource {
    Resource {
        group: kind.group.clone(),
        version: kind.version.clone(),
        plural: kind.plural.clone(),
        namespaced: kind.namespaced,
        ..Resource::default()
    }
}

/// One object, if it exists.
pub(crate) async fn find(client: &Client, kind: &api::Kind, name: &str) -> Result<Option<Object>> {
    let path = Target::named(&resource(kind), client.namespace(), name)?.path();
    match client.get(&path, JSON).await {
        Err(error) if error.code() == Some(404) => Ok(None),
        found => Ok(Some(object_of(found?)?)),
    }
}

impl Claimed {
    pub(super) fn of(object: Object) -> Option<Self> {
        let field = |name| object.text(&format!("/spec/claimRef/{name}"));
        let claim = field("namespace").zip(field("name"));
        let claim =
            claim.map_or_else(|| object.key(), |(space, name)| Key::namespaced(space, name));
        Some(Self { claim, volume: Volume::of(&object)?, object })
    }

    /// In the order of their claims.
    pub(crate) async fn all(client: &Client) -> Result<Vec<Self>> {
        let volumes = Reader::of_present(client).list("/api/v1/persistentvolumes").await?;
        let mut all =
            Vec::from_iter(volumes.into_iter().filter_map(Object::from_value).filter_map(Self::of));
        all.sort_by(|one, other| one.claim.cmp(&other.claim));
        Ok(all)
    }

    pub(super) async fn of_claim(client: &Client, name: &str) -> Result<Self> {
        let claim = find(client, &api::kinds::PERSISTENT_VOLUME_CLAIM, name).await?;
        let namespace = client.namespace();
        let claim = claim.with_context(|| format!("there is no claim {name:?} in {namespace}"))?;
        Self::bound_to(client, &claim).await
    }

    pub(super) async fn bound_to(client: &Client, claim: &Object) -> Result<Self> {
        let key = claim.key();
        let name = claim.text("/spec/volumeName").filter(|name| !name.is_empty());
        let name = name.with_context(|| format!("claim {key} has no volume yet"))?;
        let volume = find(client, &api::kinds::PERSISTENT_VOLUME, name).await?;
        let volume = volume.with_context(|| format!("the volume {name} of claim {key} is gone"))?;
        let claimed = Self::of(volume).with_context(|| {
            format!("the volume of claim {key} is ephemeral, or not of the built-in provisioner")
        })?;
        ensure!(claimed.claim == key, "the volume {name} belongs to {}", claimed.claim);
        Ok(claimed)
    }

    pub(crate) fn is_bound(&self) -> bool {
        self.object.text("/status/phase") == Some("Bound")
    }

    fn target(&self) -> Result<Target> {
        Target::named(&resource(&api::kinds::PERSISTENT_VOLUME), "", &self.volume.name)
    }

    /// Writes a request, and returns the volume with it. An equal one that is open is taken over.
    pub(crate) async fn ask(&self, client: &Client, request: Request) -> Result<Self> {
        let request = Request { id: new_id(), from: self.volume.node().to_owned(), ..request };
        self.replace_request(client, &|volume| match volume.open_request() {
            Some(open) if *open == Request { id: open.id.clone(), ..request.clone() } => {
                Ok(Some(open.clone()))
            }
            // That one waits for a user's decision.
            Some(open) if open.action != Action::RecoverIfLost => bail!(
                "claim {} is already being moved or restored; wait for it, or use `{}`",
                self.claim,
                self.cancel_command()
            ),
            _ => Ok(Some(request.clone())),
        })
        .await
    }

    pub(super) async fn cancel(&self, client: &Client) -> Result<()> {
        self.replace_request(client, &|volume| {
            ensure!(
                volume.open_request().is_some(),
                "there is nothing to cancel: no move or restore was requested for this claim \
                 itself"
            );
            let is_late = volume.answer().is_some_and(|status| status.phase == Phase::Switching);
            ensure!(!is_late, "it is too late: the volume is being switched");
            Ok(None)
        })
        .await?;
        Ok(print::show(&format!("{}: cancelled\n", self.claim))?)
    }

    pub(super) async fn replace_request(
        &self,
        client: &Client,
        decide: &dyn Fn(&Volume) -> Result<Option<Request>>,
    ) -> Result<Self> {
        let path = self.target()?.path();
        let ours =
            |value: Value| Self::of(object_of(value)?).context("the volume has been replaced");
        let mut seen = self.clone();
        let mut conflicts = 0;
        loop {
            let metadata = json!({
                "resourceVersion": seen.object.get("/metadata/resourceVersion"),
                "annotations": {REQUEST: decide(&seen.volume)?.as_ref().map(to_json)},
            });
            let patch = json!({"metadata": metadata});
            match client.patch(&path, "application/merge-patch+json", &patch).await {
                Err(error) if error.code() == Some(409) && conflicts < CONFLICTS_MAX => {
                    conflicts += 1
                }
                written => return ours(written?),
            }
            seen = ours(client.get(&path, JSON).await?)?;
        }
    }

    fn cancel_command(&self) -> String {
        let namespace = self.claim.namespace.as_deref().unwrap_or_default();
        advice::command!("volume cancel {} -n {}", self.claim.name, namespace)
    }

    /// Prints the progress of the request that this volume had when it was read, until it ends.
    async fn follow(&self, client: &Client) -> Result<()> {
        let id = self.volume.request.as_ref().map(|request| &request.id);
        let mut watch = Watch::new(client, &self.target()?);
        let mut printed: Option<(Status, String, Instant)> = None;
        let mut named = BTreeSet::from([self.volume.name.clone()]);
        loop {
            let patience = if printed.is_none() { ANSWER_TIMEOUT } else { Duration::MAX };
            let next = tokio::time::timeout(patience, watch.next()).await;
            let next = next.ok().with_context(|| {
                format!(
                    "no master has answered the request; upgrade them, or use `{}`",
                    self.cancel_command()
                )
            })?;
            let now = next?.and_then(Self::of).context("its volume is gone")?;
            let Some(status) = now.volume.status.as_ref().filter(|it| Some(&it.id) == id) else {
                let is_open = now.volume.request.as_ref().map(|request| &request.id) == id;
                ensure!(is_open, "the request was cancelled");
                continue;
            };
            let line = match status.phase {
                Phase::Failed => bail!("{}", status.message),
                Phase::Cancelled => bail!("the request was cancelled"),
                _ => now.progress(status),
            };

            for transfer in status.transfers.iter().filter(|it| it.backup.is_some()) {
                if named.insert(transfer.volume.clone()) {
                    self.note_restored_too(client, &transfer.volume).await;
                }
            }

            let is_due = printed.as_ref().is_none_or(|(former, text, at)| {
                line != *text && (former != status || at.elapsed() >= PROGRESS_PERIOD)
            });
            if is_due {
                let shown = advice::with_missing_flags(&line);
                // A reader that has left is no reason to stop following.
                drop(print::show(&format!("{}: {shown}\n", self.claim)));
                printed = Some((status.clone(), line, Instant::now()));
            }
            if status.phase == Phase::Succeeded {
                return Ok(());
            }
        }
    }

    /// Names the claim of a `volume` that comes back with this one, unless it was asked for too.
    async fn note_restored_too(&self, client: &Client, volume: &str) {
        let found = find(client, &api::kinds::PERSISTENT_VOLUME, volume).await;
        let title = match found.ok().flatten().and_then(Self::of) {
            Some(other) if other.volume.open_request().is_some() => return,
            Some(other) => other.claim.to_string(),
            None => volume.to_owned(),
        };
        print::note(&format!("{title} is restored too, as it was saved with {}.", self.claim));
    }

    /// What a request that has not failed is doing.
    pub(super) fn progress(&self, status: &Status) -> String {
        let Status { message, node, transfers, .. } = status;
        let own = transfers.iter().find(|transfer| transfer.volume == self.volume.name);
        let backup = own.and_then(|transfer| transfer.backup.as_ref());
        let source = match (backup, transfers.len()) {
            (Some(backup), _) => format!("the backup {:.8} of {}", backup.version, backup.time),
            (None, _) if self.volume.is_recovering() => "an empty directory".to_owned(),
            (None, 0 | 1) => "the files".to_owned(),
            (None, count) => format!("the files of {count} claims"),
        };
        let bytes = self.object.annotation(COPIED_BYTES).and_then(|text| {
            let (done, total) = text.split_once('/')?;
            let size = |text: &str| text.parse().ok().map(base::size::binary);
            Some(format!(", {} of {}", size(done)?, size(total).filter(|_| total != "0")?))
        });
        let bytes = bytes.unwrap_or_default();
        match status.phase {
            Phase::Copying if let Some(why) = self.object.annotation(STALLED) => {
                format!("waiting{bytes}: {why}")
            }
            Phase::Copying => format!("copying {source} to node {node}{bytes}"),
            Phase::Succeeded if message.is_empty() => format!("done: node {node} has {source}"),
            Phase::Succeeded => format!("done: {message}"),
            _ if !message.is_empty() => format!("waiting: {message}"),
            Phase::Holding | Phase::Stopping if bytes.is_empty() => "stopping its pods".to_owned(),
            Phase::Holding | Phase::Stopping => format!("copying the last changes{bytes}"),
            Phase::Switching => format!("switching to node {node}"),
            _ => "waiting".to_owned(),
        }
    }
}

pub(super) fn new_id() -> String {
    format!("{:016x}", rand::random::<u64>())
}

/// Follows requests side by side. Returns why some have failed.
pub(crate) async fn follow_all(client: &Client, asked: &[Claimed]) -> Vec<String> {
    let follow = async |one: &Claimed| {
        one.follow(client).await.err().map(|error| format!("claim {}: {error:#}", one.claim))
    };
    let ended = stream::iter(asked).map(follow).buffer_unordered(FOLLOWED_MAX);
    ended.collect::<Vec<_>>().await.into_iter().flatten().collect()
}

/// The claims that a pod uses, but for those that are deleted with it.
pub(crate) fn claims_of(pod: &Object) -> Vec<Key> {
    let namespace = pod.namespace().unwrap_or_default();
    let sources = pod.items("/spec/volumes").iter().map(|volume| &volume["persistentVolumeClaim"]);
    sources.filter_map(|it| Some(Key::namespaced(namespace, it["claimName"].as_str()?))).collect()
}
