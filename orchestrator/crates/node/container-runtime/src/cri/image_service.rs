//! The runtime's images: pulls and garbage collection, by the rules of the node's own store. An
//! image without a digest of a registry was imported, and is never removed.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tonic::async_trait;

use images::gc::{AGE_MIN, PERIOD, Thresholds};
use images::registry::{Credential, Masters};
use images::{Image, Login, Reference};
use object_model::image_name::pushed;
use tasks::run_blocking;

use super::Remote;
use super::client::{CallError, Client};
use super::layer_guard::LayerGuard;
use super::messages::{
    self, AuthConfig, ContainerFilter, Id, ImageRequest, ImageSpec, ImageStatusResponse,
    ListImagesResponse,
};
use super::pull_records::PullRecords;
use super::relay::{self, Relay};
use crate::{ImageService, Node};
use base::disk::Disk;
use pod_volumes::local_path::trash;

pub(super) const REMOVED: &str = "the image was removed";
const PULLS_MAX: u8 = 8;
/// CRI reports no progress, so only this ends a pull that hangs.
pub(super) const PULL_TIMEOUT: Duration = Duration::from_secs(2 * 3600);

/// The image store of a CRI runtime.
pub(super) struct Images {
    remote: Arc<Remote>,
    /// The client of the `ImageService`.
    client: Client,
    masters: Option<Arc<dyn Masters>>,
    pulls: Semaphore,
    records: Arc<PullRecords>,
    /// `None` under the policy `NeverVerify`.
    layers: Option<LayerGuard>,
    /// When each image was last used, by id. An unlisted image counts as used at `started`.
    last_used: Mutex<BTreeMap<String, Instant>>,
    started: Instant,
}

impl Images {
    pub(super) fn new(remote: Arc<Remote>, node: &Node) -> Self {
        let client = remote.client.of_images();
        let folder = node.config.data_dir.join("kubelet");
        let layers = if node.config.never_verify_images {
            None
        } else {
            Some(LayerGuard::new(client.clone(), Arc::clone(&node.images), &folder))
        };
        Self {
            client,
            remote,
            masters: node.images.masters.clone(),
            pulls: Semaphore::new(PULLS_MAX.into()),
            records: Arc::new(PullRecords::load(&folder)),
            layers,
            last_used: Mutex::default(),
            started: Instant::now(),
        }
    }

    /// Removes unused images whenever their disk reaches the high threshold. Never returns.
    pub(super) async fn collect_periodically(&self, thresholds: Thresholds, data_dir: &Path) {
        let Thresholds { high, low } = thresholds;
        loop {
            tokio::time::sleep(PERIOD).await;
            let is_full = high < 100 && self.used_percent() >= high;
            // A pass down to 100 % removes nothing, but still notes which images are in use.
            let target_percent = if is_full { low } else { 100 };
            match self.collect(target_percent, Some(data_dir)).await {
                Ok(removed) if removed.is_empty() => {}
                Ok(removed) => {
                    logging::info!(images = removed.join(", "), "removed to free disk space")
                }
                Err(error) => logging::warn!(error, "image garbage collection failed"),
            }

            if let Some(layers) = &self.layers
                && let Err(error) = layers.prune().await
            {
                logging::warn!(error, "cannot update the records of image layers");
            }
        }
    }

    /// Removes images, the least recently used first, until their disk is no fuller than `percent`.
    /// The deleted volumes in the trash of `data_dir` are removed before any image.
    async fn collect(&self, percent: u64, data_dir: Option<&Path>) -> Result<Vec<String>, String> {
        let mut removed = Vec::new();
        for image in self.unused().await? {
            if self.last_use(&image).elapsed() < AGE_MIN {
                continue;
            }

            while let Some(data_dir) = data_dir
                && self.used_percent() > percent
            {
                let data_dir = data_dir.to_owned();
                let disk = self.folder();
                if !run_blocking(move || trash::free_oldest(&data_dir, &disk)).await {
                    break;
                }
            }
            if self.used_percent() <= percent {
                continue;
            }

            match self.client.call::<()>("RemoveImage", request(&image.id, None)).await {
                Ok(()) => removed.extend(names(&image).next().map(|name| name.to_string())),
                Err(error) => logging::warn!(image = image.id, %error, "cannot remove an image"),
            }
        }
        Ok(removed)
    }

    /// The images that may be removed, the least recently used first. Also notes which images are
    /// in use, and drops the records of those that are gone.
    async fn unused(&self) -> Result<Vec<messages::Image>, String> {
        // A pull's record precedes its image, so records are pruned only while no pull runs.
        let no_pull = self.pulls.try_acquire_many(PULLS_MAX.into()).ok();
        let mut all = list(&self.client).await?;
        if let Some(_no_pull) = no_pull {
            let present = BTreeSet::from_iter(all.iter().flat_map(names).map(|name| name.name()));
            let records = Arc::clone(&self.records);
            // On a full disk the images must go all the same.
            let _ = run_blocking(move || records.keep_only(&present)).await;
        }

        // No filter: the containers of the runtime's other clients keep their images too.
        let containers = self.remote.client.containers(ContainerFilter::default()).await?;
        let used = BTreeSet::from_iter(
            containers.into_iter().flat_map(|container| [container.image_ref, container.image_id]),
        );
        self.last_used
            .lock()
            .retain(|id, at| at.elapsed() < AGE_MIN || all.iter().any(|image| image.id == *id));
        let sandbox_image = Reference::parse(&self.remote.info().sandbox_image).ok();
        for kept in all.extract_if(.., |image| !is_spare(image, &used, sandbox_image.as_ref())) {
            self.last_used.lock().insert(kept.id, Instant::now());
        }

        all.sort_by_cached_key(|image| self.last_use(image));
        Ok(all)
    }

    fn last_use(&self, image: &messages::Image) -> Instant {
        self.last_used.lock().get(&image.id).copied().unwrap_or(self.started)
    }

    fn used_percent(&self) -> u64 {
        Disk::of(&self.folder()).map_or(0, |disk| disk.used_percent())
    }

    /// Finds an image by its name or id, and marks it as used. `reference` is the pod's name for
    /// it. An image with layers that are not for that name counts as absent.
    async fn use_image(&self, name: &str, reference: &Reference) -> Result<Option<Image>, String> {
        let Some(found) = status(&self.client, name).await? else { return Ok(None) };
        if let Some(layers) = &self.layers
            && !layers.allows(&found.id, reference).await?
        {
            return Ok(None);
        }

        self.last_used.lock().insert(found.id.clone(), Instant::now());
        let mut image = describe(&found, reference);
        if image.is_pulled() {
            image.private = self.records.fingerprints(&reference.name(), &found.id)?;
        }
        Ok(Some(image))
    }

    /// Pulls with one login, or anonymously, and records whether that took a pod's Secret.
    async fn pull_as(&self, reference: &Reference, login: Option<&Login>) -> Result<Image, String> {
        let secret = secret_fingerprint(login);
        if secret.is_some() {
            let repository = reference.name();
            let mut present = list(&self.client).await?;
            present.retain(|image| names(image).any(|name| name.name() == repository));
            let ids = Vec::from_iter(present.into_iter().map(|image| image.id));
            let records = Arc::clone(&self.records);
            run_blocking(move || records.close(&repository, &ids)).await?;
        }

        let request = request(&reference.to_string(), login);
        let id = self.guarded(reference, login, Box::pin(self.pull_image(request))).await?;

        let records = Arc::clone(&self.records);
        let repository = reference.name();
        run_blocking(move || records.pulled(&repository, secret.as_deref())).await?;
        self.use_image(&id, reference).await?.ok_or_else(|| REMOVED.to_owned())
    }

    /// Pulls a pushed image from the masters, through a [`Relay`].
    async fn pull_pushed(&self, reference: &Reference) -> Result<Image, String> {
        let masters = self.masters.clone();
        let masters = masters.ok_or("a kubelet that runs alone has no pushed images")?;
        let mut relay = Relay::open(masters, reference).await.map_err(|error| error.to_string())?;
        relay.exempt_from_default_hosts(&self.remote.info().registry_config_dirs);

        let request = request(&relay.name.to_string(), Some(&relay.login));
        let pull = async move {
            tokio::select! {
                pulled = self.pull_image(request) => pulled,
                never = relay.serve() => match never {},
            }
        };
        let id = self.guarded(reference, None, Box::pin(pull)).await?;
        self.use_image(&id, reference).await?.ok_or_else(|| REMOVED.to_owned())
    }

    /// Runs `pull` under the check of layers, unless that is turned off.
    async fn guarded(
        &self,
        reference: &Reference,
        login: Option<&Login>,
        pull: BoxFuture<'_, Result<String, String>>,
    ) -> Result<String, String> {
        match &self.layers {
            Some(layers) => Box::pin(layers.pull(reference, login, pull)).await,
            None => pull.await,
        }
    }

    /// Has the runtime pull an image, and returns its id.
    async fn pull_image(&self, request: ImageRequest) -> Result<String, String> {
        let pulled: Id = self.client.within(PULL_TIMEOUT).call("PullImage", request).await?;
        Ok(pulled.id)
    }
}

#[async_trait]
impl ImageService for Images {
    async fn find(&self, reference: &Reference) -> Result<Option<Image>, String> {
        // The runtime's own name for a pushed image would give it to the pods of any namespace.
        if relay::real_name(reference).is_some() {
            return Ok(None);
        }
        if pushed::locate(reference).is_none() {
            return self.use_image(&reference.to_string(), reference).await;
        }

        // Each pull has used another port, so a tag may name several images.
        let is_wanted = |name: Reference| name == *reference && name.digest().is_some();
        match list(&self.client).await?.iter().find(|image| names(image).any(is_wanted)) {
            Some(image) => self.use_image(&image.id, reference).await,
            None => Ok(None),
        }
    }

    async fn pull(&self, reference: &Reference, logins: Vec<Login>) -> Result<Image, String> {
        // The runtime would list the result as a pushed image, whatever that port has sent.
        if let Some(real) = relay::real_name(reference) {
            return Err(format!(
                "{reference} is the runtime's name for a pushed image; use {real}"
            ));
        }

        let _turn = self.pulls.acquire().await;
        if pushed::locate(reference).is_some() {
            return self.pull_pushed(reference).await;
        }

        let mut outcome = self.pull_as(reference, logins.first()).await;
        for login in logins.iter().skip(1) {
            if outcome.is_err() {
                outcome = self.pull_as(reference, Some(login)).await;
            }
        }
        outcome
    }

    async fn list(&self) -> Result<BTreeMap<String, Image>, String> {
        // A runtime that hangs must not hold up the Node's status, which reports that.
        if !self.client.is_available() {
            return Err("the container runtime is down".to_owned());
        }

        let mut named = BTreeMap::new();
        for image in list(&self.client).await? {
            named.extend(names(&image).map(|name| (name.to_string(), describe(&image, &name))));
        }
        Ok(named)
    }

    async fn remove_unused(&self) -> Result<Vec<String>, String> {
        self.collect(0, None).await
    }

    fn folder(&self) -> PathBuf {
        self.remote.image_folder.lock().clone()
    }

    fn import_hint(&self) -> String {
        let record = self.remote.record();
        match record.name.as_str() {
            "cri-o" => "podman load -i FILE".to_owned(),
            _ => format!("ctr -a {} -n k8s.io images import FILE", record.socket.display()),
        }
    }
}

/// Asks the runtime for all its images.
pub(super) async fn list(client: &Client) -> Result<Vec<messages::Image>, CallError> {
    Ok(client.within(super::PATIENCE).call::<ListImagesResponse>("ListImages", ()).await?.images)
}

/// The fingerprint of a login that comes from a pod's Secret.
pub(super) fn secret_fingerprint(login: Option<&Login>) -> Option<String> {
    login.filter(|login| login.private).map(|login| login.credential.fingerprint())
}

/// Asks the runtime for the image with this name or id.
pub(super) async fn status(
    client: &Client,
    name: &str,
) -> Result<Option<messages::Image>, CallError> {
    Ok(client.call::<ImageStatusResponse>("ImageStatus", request(name, None)).await?.image)
}

fn request(name: &str, login: Option<&Login>) -> ImageRequest {
    let auth = login.map(|login| match login.credential.clone() {
        Credential::Basic { username, password } => {
            AuthConfig { username, password, ..Default::default() }
        }
        Credential::Identity(identity_token) => AuthConfig { identity_token, ..Default::default() },
    });
    ImageRequest { image: ImageSpec { image: name.to_owned(), ..Default::default() }, auth }
}

/// An image's tags and digests, without the relay's address in front of a pushed image.
pub(super) fn names(image: &messages::Image) -> impl Iterator<Item = Reference> {
    let names = image.repo_tags.iter().chain(&image.repo_digests);
    let names = names.filter_map(|name| Reference::parse(name).ok());
    names.map(|name| relay::real_name(&name).unwrap_or(name))
}

/// Converts the runtime's image to the kubelet's, with its digest in the repository of `reference`.
fn describe(image: &messages::Image, reference: &Reference) -> Image {
    let of_repository = names(image).filter(|name| name.name() == reference.name());
    let target = std::iter::once(reference.clone())
        .chain(of_repository)
        .find_map(|name| name.digest().map(str::to_owned));
    Image {
        manifest: image.id.clone(),
        config: image.id.clone(),
        size: image.size,
        target,
        ..Image::default()
    }
}

/// Whether an image is unused and can be pulled again. `used` has the ids or digests of the
/// containers' images.
fn is_spare(image: &messages::Image, used: &BTreeSet<String>, sandbox: Option<&Reference>) -> bool {
    !image.pinned
        && !image.repo_digests.iter().chain([&image.id]).any(|name| used.contains(name))
        && names(image).all(|name| Some(&name) != sandbox && describe(image, &name).is_pulled())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_unused_image_that_can_be_pulled_again_is_spare() {
        let image = |digest_of: &str| messages::Image {
            id: "sha256:1".into(),
            repo_tags: vec!["r.io/a:1".into()],
            repo_digests: vec![format!("{digest_of}@sha256:{}", "0".repeat(64))],
            ..Default::default()
        };
        let (pulled, none) = (image("r.io/a"), BTreeSet::new());
        assert!(is_spare(&pulled, &none, None));
        assert!(!is_spare(&image("import-2026-01-01"), &none, None));
        assert!(!is_spare(&pulled, &[pulled.id.clone()].into(), None));
        assert!(!is_spare(&pulled, &none, Reference::parse("r.io/a:1").ok().as_ref()));
        assert!(!is_spare(&messages::Image { pinned: true, ..pulled }, &none, None));
    }
}
