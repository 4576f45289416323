//! Keeps an image from getting another team's layer by merely listing it, which a CRI runtime
//! allows. Applies `layer_rights` around each pull, and keeps its records on disk.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use serde::Deserialize;
use tokio::sync::{Mutex, OwnedMutexGuard};
use tokio_util::sync::{CancellationToken, DropGuard};
use tonic::Code;

use images::{Login, Reference};
use object_model::image_name::{pushed, valid_digest};
use tasks::run_blocking;

use super::client::Client;
use super::image_service::{self, PULL_TIMEOUT};
use super::layer_rights::{Blobs, Contents, LayerRights, Observed, Right};
use super::messages::{ImageSpec, ImageStatusRequest, ImageStatusResponse};
use crate::builtin;

/// The file of the records, in the kubelet's folder. It outlasts `down`, as the images do.
pub const LAYERS_FILE: &str = "image-layers.json";
/// How long after the end of its call a pull may still add an image to the runtime's list.
const INTENT_LINGER: Duration = Duration::from_secs(60);
/// How long a pull waits to learn the layers of its rivals, before it downloads its new ones again.
const RIVALS_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a registry may take to list an image's layers.
const LISTING_TIMEOUT: Duration = Duration::from_secs(10);
/// The pull of an unchanged image usually ends within this time.
const UNCHANGED_PULL_TIME: Duration = Duration::from_secs(3);
/// Overlayfs stacks no more layers.
const LAYERS_MAX: usize = 500;
const OPT_OUT: &str = "--image-pull-credentials-verification-policy=NeverVerify";

pub(super) struct LayerGuard {
    /// The client of the `ImageService`.
    client: Client,
    /// Has the node's own client of registries.
    own_images: Arc<builtin::Images>,
    file: PathBuf,
    /// Held from a listing of the images until it is on disk, so that no pull begins in between.
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    is_loaded: bool,
    rights: LayerRights,
    /// The pulls whose images may be missing from `rights`.
    pulls: Vec<Arc<RunningPull>>,
    /// Since when each intent has had no pull.
    idle_since: BTreeMap<Right, Instant>,
}

struct RunningPull {
    right: Right,
    /// What the registry lists for the image of a private pull.
    reserved: OnceLock<Contents>,
    /// Cancelled once the pull's layers are reserved, or it has ended.
    layers_known: CancellationToken,
    ended: CancellationToken,
}

type Locked = OwnedMutexGuard<State>;

impl State {
    /// The pulls that may have brought unrecorded layers which are not for `right`.
    fn rivals(&self, right: &Right) -> Vec<CancellationToken> {
        let rivals = self.pulls.iter().filter(|pull| pull.right.excludes(right));
        rivals.map(|pull| pull.layers_known.clone()).collect()
    }

    /// Drops the pulls that have ended, and returns the intents that can bring no more images.
    fn expire(&mut self) -> BTreeSet<Right> {
        self.pulls.retain(|pull| !pull.ended.is_cancelled());
        self.idle_since.retain(|right, _| self.rights.intents.contains(right));

        let mut expired = BTreeSet::new();
        for right in &self.rights.intents {
            if self.pulls.iter().any(|pull| pull.right == *right) {
                continue;
            }
            let since = self.idle_since.entry(right.clone()).or_insert_with(Instant::now);
            if since.elapsed() >= INTENT_LINGER {
                expired.insert(right.clone());
            }
        }
        expired
    }
}

impl LayerGuard {
    pub(super) fn new(client: Client, own_images: Arc<builtin::Images>, folder: &Path) -> Self {
        Self { client, own_images, file: folder.join(LAYERS_FILE), state: Arc::default() }
    }

    /// Runs the runtime's `pull`, which yields an image's id, and checks that image's layers.
    pub(super) async fn pull(
        &self,
        reference: &Reference,
        login: Option<&Login>,
        mut pull: BoxFuture<'_, Result<String, String>>,
    ) -> Result<String, String> {
        let right = Right::new(reference, image_service::secret_fingerprint(login));
        let puller = &self.own_images.puller;
        let (running, end_on_drop) = self.begin(&right).await?;
        let mut reserve = Box::pin(self.reserve(reference, login, &running));
        let pulled = tokio::select! {
            pulled = &mut pull => {
                if pulled.is_err() {
                    reserve.as_mut().await;
                }
                pulled
            }
            () = &mut reserve => pull.await,
        };
        // An unfinished reservation may hold the lock.
        drop(reserve);
        drop(end_on_drop);
        let pulled = pulled?;

        // CRI-O may answer a pull with a name in place of the id.
        let image = image_service::status(&self.client, &pulled).await?;
        let id = image.ok_or(image_service::REMOVED)?.id;
        let mut blobs = Blobs::new();
        if pushed::locate(reference).is_some() {
            blobs = puller.pushed_blobs(reference).await?;
        }

        let unproven = self.unproven(&id, &right, &blobs).await?;
        if !unproven.is_empty() {
            let verify = puller.verify(reference, login, &unproven);
            match tokio::time::timeout(PULL_TIMEOUT, verify).await {
                Ok(verified) => verified.map_err(|cause| refusal(reference, &cause))?,
                Err(_) => return Err(refusal(reference, "the download timed out")),
            }
        }

        let state = self.lock().await?;
        let mut rights = state.rights.clone();
        rights.admit(&id, reference, &right, &blobs);
        self.save(state, rights).await?;
        Ok(id)
    }

    /// Whether pods may use an image of the runtime by this name, without a pull.
    pub(super) async fn allows(&self, id: &str, name: &Reference) -> Result<bool, String> {
        if self.lock().await?.rights.is_admitted(id, name) {
            return Ok(true);
        }

        // An image that was imported during a pull looks pulled, and may have no registry.
        let state = self.observe().await?;
        let right = Right::new(name, None);
        let has_rival = !state.rivals(&right).is_empty();
        let unproven = state.rights.unproven(id, &right, &Blobs::new(), has_rival);
        Ok(state.rights.is_admitted(id, name) || unproven.is_some_and(|parts| parts.is_empty()))
    }

    /// Drops the records of removed images and of ended pulls.
    pub(super) async fn prune(&self) -> Result<(), String> {
        self.observe().await.map(drop)
    }

    /// Records the intent of a pull, which counts as running until the guard is dropped.
    async fn begin(&self, right: &Right) -> Result<(Arc<RunningPull>, DropGuard), String> {
        let state = self.observe().await?;
        let mut rights = state.rights.clone();
        rights.intents.insert(right.clone());
        let mut state = self.save(state, rights).await?;

        let ended = CancellationToken::new();
        let running = Arc::new(RunningPull {
            right: right.clone(),
            reserved: OnceLock::new(),
            layers_known: ended.child_token(),
            ended: ended.clone(),
        });
        state.idle_since.remove(right);
        state.pulls.push(Arc::clone(&running));
        Ok((running, ended.drop_guard()))
    }

    /// Reserves the layers that the registry lists for a private pull. CRI shows neither those of
    /// a running pull, nor those that a failed one has left.
    async fn reserve(&self, reference: &Reference, login: Option<&Login>, running: &RunningPull) {
        if !running.right.is_private() {
            return;
        }
        // Registries count each manifest against a rate limit, which `Always` would soon reach.
        if let Ok(Some(_)) = image_service::status(&self.client, &reference.to_string()).await {
            tokio::time::sleep(UNCHANGED_PULL_TIME).await;
        }

        let listing = self.own_images.puller.listed_parts(reference, login);
        let Ok(Some((config, layers))) = tokio::time::timeout(LISTING_TIMEOUT, listing).await
        else {
            return;
        };
        let Some(contents) = valid_contents(config, &layers) else { return };

        let Ok(state) = self.lock().await else { return };
        let mut rights = state.rights.clone();
        rights.reserve(running.reserved.get_or_init(|| contents), &running.right);
        match self.save(state, rights).await {
            Ok(_) => running.layers_known.cancel(),
            Err(error) => logging::warn!(error, "cannot record the layers of a private pull"),
        }
    }

    /// The parts of a pulled image that the node has to download itself.
    async fn unproven(
        &self,
        id: &str,
        right: &Right,
        blobs: &Blobs,
    ) -> Result<BTreeSet<String>, String> {
        let mut state = self.observe().await?;
        let rivals = state.rivals(right);
        let mut has_rival = !rivals.is_empty();

        // Waiting to learn the rivals' layers usually saves the download.
        let without_rival = state.rights.unproven(id, right, blobs, false);
        if state.rights.unproven(id, right, blobs, has_rival) != without_rival {
            drop(state);
            let all_known = async {
                for rival in &rivals {
                    rival.cancelled().await;
                }
            };
            has_rival = tokio::time::timeout(RIVALS_TIMEOUT, all_known).await.is_err();
            state = self.observe().await?;
        }

        state.rights.unproven(id, right, blobs, has_rival).ok_or_else(|| {
            format!(
                "the container runtime reports no valid layers for image {id}, so the node cannot \
                 check that the pod may use them; the node's flag {OPT_OUT} turns the check off"
            )
        })
    }

    /// Brings the records up to date with the runtime's images.
    async fn observe(&self) -> Result<Locked, String> {
        let mut state = self.lock().await?;
        // Before the listing, which then has the image of each pull that is dropped here.
        let expired = state.expire();

        let mut images = Vec::new();
        for image in image_service::list(&self.client).await? {
            let contents = match state.rights.contents_of(&image.id) {
                Some(contents) => contents.clone(),
                None => self.ask_for_parts(&image.id).await?,
            };
            let names = image_service::names(&image).collect();
            images.push(Observed { id: image.id, names, contents });
        }

        let mut rights = state.rights.clone();
        rights.observe(images);
        // The limit on the parts of no image must not free those of a running pull.
        for pull in &state.pulls {
            if let Some(contents) = pull.reserved.get() {
                rights.reserve(contents, &pull.right);
            }
        }
        rights.intents.retain(|right| !expired.contains(right));
        self.save(state, rights).await
    }

    /// The parts of an image; empty if the runtime does not report them.
    async fn ask_for_parts(&self, id: &str) -> Result<Contents, String> {
        let image = ImageSpec { image: id.to_owned(), ..Default::default() };
        let request = ImageStatusRequest { image, verbose: true };
        match self.client.call::<ImageStatusResponse>("ImageStatus", request).await {
            Ok(status) => {
                let parts = status.info.get("info").and_then(|info| parse_parts(id, info));
                Ok(parts.unwrap_or_default())
            }
            Err(error) if error.is_disconnected || error.code == Code::DeadlineExceeded => {
                Err(error.into())
            }
            // One broken image must not stop the pulls of all others.
            Err(error) => {
                logging::warn!(image = id, %error, "cannot read the layers of an image");
                Ok(Contents::default())
            }
        }
    }

    async fn lock(&self) -> Result<Locked, String> {
        let mut state = Arc::clone(&self.state).lock_owned().await;
        if !state.is_loaded {
            let file = self.file.clone();
            state.rights = run_blocking(move || load(&file)).await?;
            state.is_loaded = true;
        }
        Ok(state)
    }

    /// Replaces the records, once they are on disk. The write keeps the lock if the caller is dropped.
    async fn save(&self, mut state: Locked, rights: LayerRights) -> Result<Locked, String> {
        if state.rights == rights {
            return Ok(state);
        }

        let file = self.file.clone();
        let write = move || -> Result<Locked, String> {
            persist(&file, &rights).map_err(|error| format!("{}: {error}", file.display()))?;
            state.rights = rights;
            Ok(state)
        };
        run_blocking(write).await
    }
}

/// Keeps the file only while it restricts anything, so that neither a full disk nor damage to it
/// stops a node with only public images.
fn persist(file: &Path, rights: &LayerRights) -> io::Result<()> {
    if rights.restricts_anything() {
        let text = serde_json::to_vec(rights).expect("all keys are strings");
        base::file::write_atomic(file, &text, 0o600)
    } else if file.exists() {
        std::fs::remove_file(file)
    } else {
        Ok(())
    }
}

fn load(file: &Path) -> Result<LayerRights, String> {
    let path = file.display();
    match std::fs::read(file) {
        Ok(text) => serde_json::from_slice(&text).map_err(|_| {
            format!(
                "{path} is damaged; remove it, which frees the node's present layers for all pods"
            )
        }),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(LayerRights::default()),
        Err(error) => Err(format!("{path}: {error}")),
    }
}

/// The digests of an image's configuration and layers, from the `info` of a verbose status.
fn parse_parts(id: &str, info: &str) -> Option<Contents> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Info {
        image_spec: Config,
    }
    #[derive(Deserialize)]
    struct Config {
        rootfs: RootFs,
    }
    #[derive(Deserialize)]
    struct RootFs {
        diff_ids: Option<Vec<String>>,
    }

    let info: Info = serde_json::from_str(info).ok()?;
    let layers = info.image_spec.rootfs.diff_ids.unwrap_or_default();
    // CRI-O's ids lack the algorithm.
    let config = format!("sha256:{}", id.trim_start_matches("sha256:"));
    valid_contents(config, &layers)
}

fn valid_contents(config: String, layers: &[String]) -> Option<Contents> {
    if layers.len() > LAYERS_MAX || !layers.iter().all(|layer| valid_digest(layer)) {
        return None;
    }
    Some(Contents::new(config, layers))
}

fn refusal(reference: &Reference, cause: &str) -> String {
    format!(
        "image {reference} lists layers that the node may hold only for another pull secret or \
         namespace, and the node cannot download them from the image's own repository: {cause}; push \
         the image with all its layers. If only the container runtime knows the registry's mirror, \
         CA or login, add them to the node's registries.yaml, or turn the check off with {OPT_OUT}"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_private_pulls_need_the_file_and_a_damaged_one_refuses() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join(LAYERS_FILE);
        let name = Reference::parse("a").unwrap();
        let mut rights = LayerRights::default();
        rights.intents.insert(Right::new(&name, None));
        persist(&file, &rights).unwrap();
        assert!(!file.exists());

        rights.intents.insert(Right::new(&name, Some("secret".into())));
        persist(&file, &rights).unwrap();
        assert_eq!(load(&file), Ok(rights));

        std::fs::write(&file, "{").unwrap();
        assert!(load(&file).unwrap_err().contains("remove it"));
    }

    #[test]
    fn the_parts_of_an_image_are_its_configuration_and_its_well_formed_layers() {
        let parse = |diff_id: &str| {
            let info = serde_json::json!({"imageSpec": {"rootfs": {"diff_ids": [diff_id]}}});
            parse_parts("1", &info.to_string())
        };
        let layer = format!("sha256:{}", "0".repeat(64));
        assert_eq!(
            parse(&layer),
            Some(Contents::new("sha256:1".into(), std::slice::from_ref(&layer)))
        );
        assert_eq!(parse(&format!("{layer} {layer}")), None);
        assert_eq!(parse_parts("1", "{}"), None);
    }
}
