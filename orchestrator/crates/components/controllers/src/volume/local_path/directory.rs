//! Takes the next step for one volume's directory on one node.

use std::path::Path;
use std::sync::Arc;

use super::plan::{State, Step, amend, plan, refusal};
use super::{Directory, LocalPathProvisioner, RECHECK, Source, record_size, report_failure};
use crate::write;
use api::kinds::{NAMESPACE, NODE, PERSISTENT_VOLUME};
use api::{Key, Object};
use controller_runtime::local_path::trash::{self, DeletedClaim};
use controller_runtime::local_path::{
    self, Action, FINALIZER, Order, ROOT_ANNOTATION, VOLUME_PREFIX, enforced_size, place,
    unsupported,
};
use controller_runtime::view::{
    Index, Node, ObjectRef, PersistentVolume, PersistentVolumeClaim, StorageClass,
};
use controller_runtime::{Error, Next, Severity};
use master_runtime::Api;
use registry::Subresource;

impl LocalPathProvisioner {
    pub(super) async fn sync_directory(
        &self,
        directory: &Directory,
        api: &Api,
    ) -> Result<Next, Error> {
        let node = self.nodes.get(&Key::cluster(&directory.node));
        let order = node.as_ref().and_then(|node| Order::cached(&node.meta, &directory.volume));
        if order.is_some()
            && let Some(node) = &node
        {
            // An order must not look abandoned because its claim or volume has not arrived yet.
            self.claims.wait_for(node.meta.revision).await;
        }
        let node = node.as_deref();
        let order = order.as_ref();
        let uid = directory.volume.strip_prefix(VOLUME_PREFIX);
        let claim = uid.and_then(|uid| self.claims.by(Index::Uid, uid).pop());
        if order.is_some() {
            self.volumes.wait_for(self.claims.revision()).await;
        }
        let volume = self.volumes.get(&Key::cluster(&directory.volume));
        if let Some(volume) = &volume
            && let Some((_, path)) = place(volume).filter(|(on, _)| *on == directory.node)
        {
            self.maintain(directory, volume, path, node.is_some(), order, api).await?;
            return Ok(Next::Await);
        }
        let waits = |claim: &Arc<PersistentVolumeClaim>| {
            let is_here = claim.selected_node() == Some(&directory.node);
            let is_ours = match Source::of(claim) {
                Source::Empty => self.is_enabled,
                Source::Trash(_) => true,
                Source::Copy | Source::Unknown => false,
            };
            is_here && is_ours && volume.is_none() && claim.spec.volume_name.is_empty()
        };
        if let Some(claim) = claim.filter(waits)
            && let Some(class) = self.class_of(&claim)
            && unsupported(&claim, &class).is_none()
        {
            return provision(directory, &claim, &class, node, order, api).await;
        }
        match (plan(State::Absent, order), order) {
            // The order was to grow a volume that has since moved, or lost its PersistentVolume.
            (_, Some(Order { exists: true, .. })) | (Step::Withdraw, _) => {
                directory.write(None, api).await?;
            }
            (Step::Order(action), Some(made)) => {
                let mut discard = Order::new(action, made.path.clone());
                discard.from_trash.clone_from(&made.from_trash);
                directory.write(Some(&discard), api).await?;
            }
            _ => {}
        }
        Ok(Next::Await)
    }

    /// Grows or reclaims the directory of a volume.
    async fn maintain(
        &self,
        directory: &Directory,
        volume: &PersistentVolume,
        path: &Path,
        node_exists: bool,
        order: Option<&Order>,
        api: &Api,
    ) -> Result<(), Error> {
        if volume.meta.malformed.is_some() {
            return Ok(());
        }
        if volume.status.phase == "Released" {
            // The phase lags behind an edit that gives the volume to a new claim.
            self.claims.wait_for(volume.meta.revision).await;
        }
        let warn = |message| {
            api.report(&ObjectRef::to(volume), Severity::Warning, "VolumeFailedDelete", message);
        };
        let claim = volume.claim().and_then(|key| self.claims.get(&key));
        let mut state = State::of(volume, claim.as_deref());
        if let Some(claim) = claim.filter(|claim| volume.is_for(claim) && self.may_grow(claim))
            && state == State::Kept
            && node_exists
            && enforced_size(volume).is_some()
        {
            return grow(directory, volume, &claim, path, order, api).await;
        }
        if state == State::Destroyed && !node_exists {
            let node = &directory.node;
            let path = path.display();
            warn(format!("node {node} does not exist, so {path} is left on its disk"));
            state = State::Abandoned;
        }
        match plan(state, order) {
            Step::Order(action) => {
                let mut removal = Order::new(action, path.to_owned());
                if !self.retention.is_zero() && !local_path::is_ephemeral(volume) {
                    removal.to_trash = deleted_claim(volume, api).await?;
                }
                directory.write(Some(&removal), api).await
            }
            Step::Withdraw => directory.write(None, api).await,
            Step::DeleteVolume => {
                let unchanged = write::if_unchanged(&volume.meta);
                api.delete(&PERSISTENT_VOLUME, &volume.meta.key(), &unchanged).await
            }
            Step::RemoveFinalizer => {
                api.update(volume, Subresource::Main, |stored| {
                    _ = stored.remove_finalizer(FINALIZER)
                })
                .await
            }
            Step::Wait | Step::CreateVolume | Step::RecordSize => {
                order.and_then(|order| order.error.clone()).into_iter().for_each(warn);
                Ok(())
            }
        }
    }
}

/// The claim that a released volume had.
async fn deleted_claim(
    volume: &PersistentVolume,
    api: &Api,
) -> Result<Option<DeletedClaim>, Error> {
    let Some((key, reference)) = volume.claim().zip(volume.spec.claim_ref.as_ref()) else {
        return Ok(None);
    };
    let namespace = key.namespace.unwrap_or_default();
    // One that is younger than the volume only has the name of the claim's namespace.
    let own = api.get(&NAMESPACE, &Key::cluster(&namespace)).await?;
    let own = own.filter(|own| own.creation_timestamp() <= volume.meta.created);
    Ok(Some(DeletedClaim {
        uid: reference.uid.clone(),
        namespace,
        namespace_uid: own.map(|own| own.uid().to_owned()).unwrap_or_default(),
        name: key.name,
        bytes: volume.size().units(),
    }))
}

async fn grow(
    directory: &Directory,
    volume: &PersistentVolume,
    claim: &PersistentVolumeClaim,
    path: &Path,
    order: Option<&Order>,
    api: &Api,
) -> Result<(), Error> {
    let mut wanted = Order::new(Action::Make, path.to_owned());
    (wanted.size, wanted.exists) = (Some(claim.size().units().unsigned_abs()), true);
    // An order for an earlier generation does not count.
    let order = order.filter(|order| order.path == path);
    if let Some(amended) = amend(wanted.clone(), order) {
        return directory.write(Some(&amended), api).await;
    }
    match (plan(State::Growing, order), order.and_then(|order| order.error.clone())) {
        (Step::Order(_), _) => directory.write(Some(&wanted), api).await?,
        (Step::RecordSize, _) => record_size(volume, claim, api).await?,
        (_, Some(why)) => {
            api.report(&ObjectRef::to(claim), Severity::Warning, "VolumeResizeFailed", why);
        }
        _ => {}
    }
    Ok(())
}

async fn provision(
    directory: &Directory,
    claim: &PersistentVolumeClaim,
    class: &StorageClass,
    node: Option<&Node>,
    order: Option<&Order>,
    api: &Api,
) -> Result<Next, Error> {
    let Directory { node: node_name, volume } = directory;
    let root = node.and_then(|node| node.meta.annotation(ROOT_ANNOTATION));
    let Some((node, root)) = node.zip(root) else {
        report_failure(claim, &format!("node {node_name} offers no directory for volumes"), api);
        return Ok(Next::After(RECHECK));
    };
    let mut wanted = Order::new(Action::Make, local_path::path(root, volume, claim));
    wanted.size = local_path::enforced_size_for(claim, class);
    wanted.from_trash = trash::source(claim).map(str::to_owned);
    // Once they are ordered, the files may have left the trash.
    if let Some(uid) = trash::source(claim)
        && order.is_none_or(|order| order.from_trash != wanted.from_trash)
        && !may_take(claim, uid, node, api).await?
    {
        return Ok(Next::Await);
    }
    if let Some(amended) = amend(wanted.clone(), order) {
        return directory.write(Some(&amended), api).await.map(|()| Next::Await);
    }
    match (plan(State::Wanted, order), order) {
        (Step::Order(_), _) => directory.write(Some(&wanted), api).await?,
        (Step::CreateVolume, Some(made)) => {
            let object = local_path::volume(volume, node_name, &made.path, claim, class);
            let created = api.create(&PERSISTENT_VOLUME, object).await;
            created.inspect_err(|error| report_failure(claim, &error.to_string(), api))?;
            let message = format!("Successfully provisioned volume {volume}");
            api.report(&ObjectRef::to(claim), Severity::Normal, "ProvisioningSucceeded", message);
        }
        (_, Some(Order { error: Some(why), .. })) => report_failure(claim, why, api),
        _ => {}
    }
    Ok(Next::Await)
}

/// Whether this node's trash has the files of the deleted claim `uid`, and `claim` may have them.
async fn may_take(
    claim: &PersistentVolumeClaim,
    uid: &str,
    node: &Node,
    api: &Api,
) -> Result<bool, Error> {
    let Some(deleted) = DeletedClaim::cached(&node.meta, uid) else { return Ok(false) };
    let namespace = api.get(&NAMESPACE, &Key::cluster(&claim.meta.namespace)).await?;
    let Some(namespace) = namespace else { return Ok(false) };
    let refusal = refusal(&deleted, claim, namespace.uid());
    Ok(refusal.inspect(|why| report_failure(claim, why, api)).is_none())
}

impl Directory {
    async fn write(&self, order: Option<&Order>, api: &Api) -> Result<(), Error> {
        let write = |node: &mut Object| {
            Order::write(order, node, &self.volume);
            Ok(())
        };
        api.modify(&NODE, &Key::cluster(&self.node), Subresource::Main, write).await.map(drop)
    }
}
