//! Restores a backup in place or into a new claim, for `rewind` and its older form `volume restore`.
//!
//! A new claim is bound at once to a new PersistentVolume that no node can reach. The masters give
//! that volume its node when it is filled.

use anyhow::{Context as _, Result, ensure};
use api::kinds::storage::{LOCAL_PATH_PROVISIONER, PROVISIONED_BY};
use api::kinds::{PERSISTENT_VOLUME, PERSISTENT_VOLUME_CLAIM, STORAGE_CLASS};
use api::volume_requests::{Action, Phase, REQUEST, Request, to_json};
use api::{Kind, Object};
use http::Method;
use jiff::Timestamp;
use jiff::tz::TimeZone;
use serde_json::{Value, json};
use user_client::rewind::{RESTORED_VOLUME, unbind};
use user_client::{Client, JSON, escape, with_query};

use super::Common;
use super::request::{Claimed, find, new_id, resource};
use crate::apply::write::object_of;
use crate::get::moment::Moment;
use crate::print;

const EXAMPLES: &str = "\
`rewind pvc/CLAIM` does this too, but for --version and --into.

In place, the pods run until the backup is on their node. Then they are evicted, and the former
files go into the node's trash. The pods' other claims go back to the same instant. A claim that was
deleted is created again, as it was.

Examples:
  orchestrator volume restore data-db-0 -n shop
  orchestrator volume restore data-db-0 --at 2h --into yesterday
  orchestrator volume restore data-db-0 --at 2d --from s3://backups/former";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(super) struct Args {
    /// The claim whose backup is read
    claim: String,
    /// The id of the backup, or its beginning [default: the last]
    #[arg(long, value_name = "ID", conflicts_with = "at", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    version: Option<String>,
    /// The newest backup at or before this time, e.g. 2h, 15:04 or 2026-01-02T15:04:05Z
    #[arg(long, value_name = "TIME", value_parser = Moment::parse)]
    at: Option<Moment>,
    /// Read the backups at this location, e.g. s3://BUCKET/FOLDER or a path on the masters
    #[arg(long, value_name = "URL", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    from: Option<String>,
    /// Create this claim, and leave the other as it is
    #[arg(long, value_name = "NEW_CLAIM")]
    into: Option<String>,
    /// The size of a new claim [default: that of CLAIM]
    #[arg(long, value_name = "QUANTITY")]
    size: Option<String>,
    /// The class of a new claim [default: that of CLAIM, or the default one]
    #[arg(long, value_name = "NAME")]
    storage_class: Option<String>,
    /// The node of a new claim [default: the best for its pods]
    #[arg(long, value_name = "NODE")]
    to: Option<String>,
    #[command(flatten)]
    common: Common,
}

impl Args {
    pub(super) async fn run(self, client: &Client) -> Result<()> {
        let request = Request {
            action: Action::Restore,
            version: self.version.clone(),
            at: instant(self.at)?,
            location: self.from.clone(),
            ..self.common.request()
        };
        match find(client, &PERSISTENT_VOLUME_CLAIM, &self.claim).await? {
            Some(claim) if self.into.is_none() => {
                ensure!(
                    self.size.is_none() && self.storage_class.is_none() && self.to.is_none(),
                    "--size, --storage-class and --to are for a new claim, and {} exists; add --into",
                    claim.key()
                );
                self.common.follow(client, &[ask_for_backup(client, &claim, request).await?]).await
            }
            Some(original) => self.fill_new_claim(client, Some(&original), request).await,
            None => {
                let saved = self.saved_claim(client).await?;
                self.fill_new_claim(client, saved.as_ref(), request).await
            }
        }
    }

    /// The deleted claim as it was at its last backup, if the cluster knows that.
    async fn saved_claim(&self, client: &Client) -> Result<Option<Object>> {
        let namespace = escape(client.namespace());
        let path = format!("/orchestrator/v1/bin/namespaces/{namespace}/persistentvolumeclaims");
        match client.get(&with_query(&path, &[("saved", &self.claim)]), JSON).await {
            // An older server has no such path.
            Err(error) if matches!(error.code(), Some(403 | 404)) => Ok(None),
            answer => Ok(Object::from_value(answer?["saved"].take())),
        }
    }

    async fn fill_new_claim(
        &self,
        client: &Client,
        original: Option<&Object>,
        request: Request,
    ) -> Result<()> {
        let claim = self.new_claim(original)?;
        let request = Request { claim: Some(self.claim.clone()), to: self.to.clone(), ..request };

        // The server checks the claim, and gives it the default class.
        let checked = create(client, &PERSISTENT_VOLUME_CLAIM, &claim, "All").await?;
        create_volume(client, &checked, request.clone(), "All").await?;

        let created = create(client, &PERSISTENT_VOLUME_CLAIM, &claim, "").await?;
        let asked = ask_for_backup(client, &created, request).await?;
        let followed = self.common.follow(client, std::slice::from_ref(&asked)).await;
        if followed.is_err() && has_failed(client, &asked).await {
            let path =
                resource(&PERSISTENT_VOLUME_CLAIM).path(created.namespace(), Some(created.name()));
            let options = json!({"preconditions": {"uid": created.uid()}});
            client.json(Method::DELETE, &path, Some(&options)).await?;
            print::note(&format!("The new claim {} is deleted again.", created.key()));
        }
        followed
    }

    fn new_claim(&self, original: Option<&Object>) -> Result<Value> {
        let field = |pointer| original.and_then(|claim| claim.text(pointer));
        let size = self.size.as_deref().or_else(|| field("/spec/resources/requests/storage"));
        let size = size.with_context(|| {
            format!("there is no claim {:?}; to create it from its backup, add --size", self.claim)
        })?;
        let modes = original.and_then(|claim| claim.get("/spec/accessModes").cloned());
        let mut claim = object_of(json!({
            "apiVersion": "v1", "kind": "PersistentVolumeClaim",
            "metadata": {"name": self.into.as_ref().unwrap_or(&self.claim)},
            "spec": {
                "accessModes": modes.unwrap_or_else(|| json!(["ReadWriteOnce"])),
                "resources": {"requests": {"storage": size}},
                "storageClassName": self.storage_class.as_deref().or_else(|| field("/spec/storageClassName")),
            },
        }))?;

        // Helm and operators know their claims by these. A copy under another name is not theirs.
        if let Some(original) = original
            && self.into.is_none()
        {
            claim.copy(original, "/metadata/labels");
            claim.copy(original, "/metadata/annotations");
            unbind(&mut claim);
        }
        claim.set("/spec/volumeName", format!("{RESTORED_VOLUME}{}", new_id()));
        Ok(claim.into_value())
    }
}

/// Asks for a backup in a claim's volume. A claim that was made for this gets that volume now.
pub(crate) async fn ask_for_backup(
    client: &Client,
    claim: &Object,
    request: Request,
) -> Result<Claimed> {
    let name = claim.text("/spec/volumeName").unwrap_or_default();
    if name.starts_with(RESTORED_VOLUME) && find(client, &PERSISTENT_VOLUME, name).await?.is_none()
    {
        return create_volume(client, claim, request, "").await;
    }
    Claimed::bound_to(client, claim).await?.ask(client, request).await
}

async fn create_volume(
    client: &Client,
    claim: &Object,
    request: Request,
    dry_run: &str,
) -> Result<Claimed> {
    let name = claim.text("/spec/storageClassName").filter(|name| !name.is_empty());
    let name = name.context("there is no default class; name one with --storage-class")?;
    let class = find(client, &STORAGE_CLASS, name).await?;
    let class = class.filter(|class| class.text("/provisioner") == Some(LOCAL_PATH_PROVISIONER));
    let class =
        class.with_context(|| format!("{name:?} is not a class of the built-in provisioner"))?;

    let volume = empty_volume(claim, &class, &Request { id: new_id(), ..request });
    let volume = create(client, &PERSISTENT_VOLUME, &volume, dry_run).await?;
    Claimed::of(volume).context("the server has changed the volume")
}

pub(super) fn instant(at: Option<Moment>) -> Result<Option<Timestamp>> {
    let at = at.map(|at| at.seen_from(Timestamp::now(), TimeZone::system()));
    at.transpose().context("--at is out of range")
}

async fn create(client: &Client, kind: &Kind, object: &Value, dry_run: &str) -> Result<Object> {
    let path = resource(kind).path(Some(client.namespace()), None);
    let path = with_query(&path, &[("dryRun", dry_run)]);
    Ok(object_of(client.json(Method::POST, &path, Some(object)).await?)?)
}

/// Whether the request has ended without giving the volume any files.
pub(crate) async fn has_failed(client: &Client, asked: &Claimed) -> bool {
    let now = find(client, &PERSISTENT_VOLUME, &asked.volume.name).await;
    now.ok().flatten().and_then(Claimed::of).is_some_and(|Claimed { volume, .. }| {
        let phase = volume.status.map(|status| status.phase);
        volume.directory.is_none() && matches!(phase, Some(Phase::Failed | Phase::Cancelled))
    })
}

fn empty_volume(claim: &Object, class: &Object, request: &Request) -> Value {
    let name = claim.text("/spec/volumeName").unwrap_or_default();
    let namespace = claim.namespace().unwrap_or_default();
    let nowhere = json!({"key": "kubernetes.io/hostname", "operator": "DoesNotExist"});
    json!({
        "apiVersion": "v1", "kind": "PersistentVolume",
        "metadata": {
            "name": name,
            "annotations": {PROVISIONED_BY: LOCAL_PATH_PROVISIONER, REQUEST: to_json(request)},
        },
        "spec": {
            "local": {"path": format!("/storage/{name}_{namespace}_{:.128}", claim.name())},
            "capacity": claim.get("/spec/resources/requests"),
            "accessModes": claim.get("/spec/accessModes"),
            "claimRef": {
                "apiVersion": "v1", "kind": "PersistentVolumeClaim",
                "namespace": namespace, "name": claim.name(), "uid": claim.uid(),
            },
            "storageClassName": class.name(),
            "persistentVolumeReclaimPolicy": class.get("/reclaimPolicy"),
            "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [nowhere]}]}},
        },
    })
}
