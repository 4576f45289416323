//! Ensures that each container's image is on the node, pulling it if need be, with upstream's
//! events and reasons.
//!
//! ```text
//!  is it here? ──yes, and the policy allows it──▶ ready
//!      │ no
//!  backing off? ──yes──▶ ImagePullBackOff, until the back-off is over
//!      │ no
//!  pull (beside everything else the worker does) ──▶ ready, or ErrImagePull
//! ```

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::{
    Container, LocalObjectReference, PodSpec, Secret, ServiceAccount,
};
use tokio::task::JoinSet;

use super::super::pod::desired::RestartPolicy;
use super::super::pod::plan::{StartFailure, Unhealthy, latest_attempt};
use super::super::pod::static_pod::is_static;
use super::start::{CREATE_RETRY_MS, StartError, create_error};
use super::{Worker, now_ms, run_blocking};
use api::Key;
use api::kinds::{SECRET, SERVICE_ACCOUNT};
use controller_runtime::Severity;
use images::registry::Keyring;
use images::{Cause, Image, ImageError, Login, Progress, PullError, Reference};
use shim::ContainerPhase;

/// The first backoff after a failed pull; it doubles with each failure.
const BACKOFF_FIRST_MS: i64 = 10_000;
const BACKOFF_MAX_MS: i64 = 300_000;
/// How long `ErrImagePull` is shown before `ImagePullBackOff`.
const FAILURE_SHOWN_MS: i64 = 2_000;
/// Retry interval under `imagePullPolicy: Never`: the lookup is cheap, and the image may just have
/// been imported.
const NEVER_PULL_RETRY_MS: i64 = 3_000;

/// The images of one pod. Its pulls end with it, unless another pod wants the same.
#[derive(Default)]
pub(super) struct Images {
    /// By container: the image for its next start.
    ready: BTreeMap<String, (Reference, Image)>,
    /// By container and volume: the images of its `image` volumes for its next start.
    pub(super) volumes: BTreeMap<String, BTreeMap<String, Image>>,
    pulls: JoinSet<PullResult>,
    /// By container: finished pulls that are not handled yet.
    ended: BTreeMap<String, PullResult>,
    /// By image.
    backoffs: BTreeMap<String, Backoff>,
}

struct PullResult {
    container: String,
    image: String,
    outcome: Result<Image, PullError>,
    took: Duration,
}

/// The wait after a failed pull.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Backoff {
    delay_ms: i64,
    until_ms: i64,
    message: String,
}

impl Backoff {
    fn after(previous: Option<&Self>, now: i64, message: String) -> Self {
        let doubled = previous.map_or(BACKOFF_FIRST_MS, |one| one.delay_ms * 2);
        let delay_ms = doubled.min(BACKOFF_MAX_MS);
        Self { delay_ms, until_ms: now + delay_ms, message }
    }
}

impl Images {
    /// Takes the image that [`Worker::has_image`] found.
    pub(super) fn take(&mut self, container: &str) -> Result<(Reference, Image), StartError> {
        self.ready.remove(container).ok_or_else(|| create_error("the image was not looked for"))
    }

    /// Lets failed pulls be tried again at once.
    pub(super) fn end_backoffs(&mut self) {
        self.backoffs.values_mut().for_each(|backoff| backoff.until_ms = 0);
    }

    /// Waits for the next pull to end; names the container it was for.
    pub(super) async fn pulled(&mut self) -> String {
        match self.pulls.join_next().await {
            Some(Ok(pulled)) => {
                let container = pulled.container.clone();
                self.ended.insert(container.clone(), pulled);
                container
            }
            Some(Err(error)) => std::panic::resume_unwind(error.into_panic()),
            None => std::future::pending().await,
        }
    }
}

impl Worker {
    /// Running containers whose image differs from the spec's. Only those with restart policy
    /// `Always`: stopping another might finish the pod.
    pub(super) fn outdated(&self) -> impl Iterator<Item = (String, Unhealthy)> + '_ {
        let sidecars = self.desired_pod.init.iter().filter(|desired| desired.sidecar);
        let lasting = self.desired_pod.main.iter().chain(sidecars);
        lasting.filter(|desired| desired.policy == RestartPolicy::Always).filter_map(
            move |desired| {
                let (id, one) = latest_attempt(&self.state, &desired.name)?;
                let outdated =
                    one.phase == ContainerPhase::Running && self.image_changed(&desired.name);
                let why = || Unhealthy { why: "definition changed".to_owned(), grace_ms: None };
                outdated.then(|| (id.clone(), why()))
            },
        )
    }

    /// Whether the spec names another image than the container last ran.
    pub(super) fn image_changed(&self, name: &str) -> bool {
        let image = self.container(name).and_then(|container| container.image.as_deref());
        let last = latest_attempt(&self.state, name);
        image.zip(last).is_some_and(|(image, (_, last))| differ(&last.image, image))
    }

    /// Whether a container's image is here. If not, the container waits: for a pull that is under way,
    /// or for the next try.
    pub(super) async fn has_image(&mut self, name: &str) -> bool {
        let spec = self.pod.spec.clone().unwrap_or_default();
        let Some(container) = &self.container(name).cloned() else { return false };
        match Box::pin(self.ensure_images(&spec, container)).await {
            Ok(Some(found)) => {
                self.images.ready.insert(name.to_owned(), found);
                return true;
            }
            Ok(None) => {
                let initializing = spec.init_containers.is_some_and(|all| !all.is_empty());
                let reason = if initializing { "PodInitializing" } else { "ContainerCreating" };
                let (failed_ms, until_ms) = (now_ms(), i64::MAX);
                let wait = StartFailure { reason, message: String::new(), failed_ms, until_ms };
                self.plan_state.waits.insert(name.to_owned(), wait);
            }
            Err(failure) => {
                let known = self.plan_state.waits.get(name);
                if known.is_none_or(|wait| wait.reason != failure.reason) {
                    let text = format!("Error: {}", failure.reason);
                    self.container_event(name, Severity::Warning, "Failed", text);
                }
                self.fail(name, failure.reason, failure.message, failure.retry_ms);
            }
        }
        false
    }

    /// The images of a container's volumes one after the other, then its own.
    async fn ensure_images(
        &mut self,
        spec: &PodSpec,
        container: &Container,
    ) -> Result<Option<(Reference, Image)>, StartError> {
        for volume in spec.volumes.iter().flatten() {
            let mounted =
                container.volume_mounts.iter().flatten().any(|one| one.name == volume.name);
            let found = self
                .images
                .volumes
                .get(&container.name)
                .is_some_and(|all| all.contains_key(&volume.name));
            let Some(source) = volume.image.clone().filter(|_| mounted && !found) else { continue };
            let desired = Container {
                image: source.reference,
                image_pull_policy: source.pull_policy,
                ..container.clone()
            };
            let Some((_, image)) = self.ensure_image(&desired).await? else { return Ok(None) };
            self.images.volumes.entry(desired.name).or_default().insert(volume.name.clone(), image);
        }
        self.ensure_image(container).await
    }

    /// The image; `None` while it is being pulled.
    async fn ensure_image(
        &mut self,
        container: &Container,
    ) -> Result<Option<(Reference, Image)>, StartError> {
        let text = container.image.as_deref().unwrap_or("");
        let reference = Reference::parse(text).map_err(|error| {
            let message = format!("Failed to apply default image tag \"{text}\": {error}");
            self.event_once(&container.name, Severity::Warning, "InspectFailed", &message);
            StartError { reason: "InvalidImageName", message, retry_ms: CREATE_RETRY_MS }
        })?;
        let ended = self.images.ended.remove(&container.name);
        if let Some(pulled) = ended.filter(|pulled| pulled.image == text) {
            return self.finish_pull(pulled).map(|image| Some((reference, image)));
        }
        let (store, desired) = (self.shared.images.clone(), reference.clone());
        let find = move || {
            let found = store.find(&desired)?;
            found.iter().for_each(|image| store.touch(image));
            Ok::<_, ImageError>(found)
        };
        let (began, found) = (Instant::now(), run_blocking(find).await);
        self.shared.metrics.runtime_operation("image_status", began, found.is_ok());
        let found = found.map_err(create_error)?;
        let policy = container.image_pull_policy.as_deref();
        // An imported image has no newer version in any registry.
        let usable = found.filter(|image| policy != Some("Always") || !image.is_pulled());
        if let Some(image) = usable
            && self.may_use(&reference, &image).await
        {
            let text = format!(
                "Container image \"{text}\" already present on machine and can be accessed by the pod"
            );
            self.container_event(&container.name, Severity::Normal, "Pulled", text);
            return Ok(Some((reference, image)));
        }
        if policy == Some("Never") {
            let message = format!(
                "Container image \"{text}\" is not present with pull policy of Never; import it with: \
                 {}",
                self.shared.import_hint()
            );
            self.event_once(&container.name, Severity::Warning, "ErrImageNeverPull", &message);
            return Err(StartError {
                reason: "ErrImageNeverPull",
                message,
                retry_ms: NEVER_PULL_RETRY_MS,
            });
        }
        self.pull(container, text, reference).await.map(|()| None)
    }

    /// Starts a pull, unless the image is in backoff.
    async fn pull(
        &mut self,
        container: &Container,
        text: &str,
        reference: Reference,
    ) -> Result<(), StartError> {
        let now = now_ms();
        if let Some(backoff) = self.images.backoffs.get(text).filter(|one| one.until_ms > now) {
            let event = format!("Back-off pulling image \"{text}\"");
            let message = format!("{event}: ErrImagePull: {}", backoff.message);
            let retry_ms = backoff.until_ms - now;
            self.event_once(&container.name, Severity::Normal, "BackOff", &event);
            return Err(StartError { reason: "ImagePullBackOff", message, retry_ms });
        }
        let event = format!("Pulling image \"{text}\"");
        self.container_event(&container.name, Severity::Normal, "Pulling", event);
        let begun = Instant::now();
        let logins = self.logins(&reference).await;
        let pull = self.shared.puller.pull(&reference, logins, Arc::new(Progress::default()));
        let (container, image) = (container.name.clone(), text.to_owned());
        let shared = Arc::clone(&self.shared);
        self.images.pulls.spawn(async move {
            let outcome = pull.await;
            shared.metrics.runtime_operation("pull_image", begun, outcome.is_ok());
            PullResult { container, image, outcome, took: begun.elapsed() }
        });
        Ok(())
    }

    /// Handles a finished pull: emits its event and updates the backoff.
    fn finish_pull(&mut self, pulled: PullResult) -> Result<Image, StartError> {
        let PullResult { container, image: text, outcome, took } = pulled;
        match outcome {
            Ok(image) => {
                self.images.backoffs.remove(&text);
                let (took, size) = (duration(took), image.size);
                let event = format!(
                    "Successfully pulled image \"{text}\" in {took} ({took} including waiting). Image \
                     size: {size} bytes."
                );
                self.container_event(&container, Severity::Normal, "Pulled", event);
                Ok(image)
            }
            Err(error) => {
                let mut message = error.to_string();
                if error.cause() == Cause::Unreachable {
                    let hint = self.shared.import_hint();
                    message.push_str(&format!("; an image from a file needs no registry: {hint}"));
                }
                let event = format!("Failed to pull image \"{text}\": {message}");
                self.container_event(&container, Severity::Warning, "Failed", event);
                let previous = self.images.backoffs.get(&text);
                let backoff = Backoff::after(previous, now_ms(), message.clone());
                self.images.backoffs.insert(text, backoff);
                Err(StartError { reason: "ErrImagePull", message, retry_ms: FAILURE_SHOWN_MS })
            }
        }
    }

    /// An event that is not repeated while the container waits for the same reason.
    fn event_once(&self, container: &str, severity: Severity, reason: &str, message: &str) {
        let known = self.plan_state.waits.get(container);
        if known.is_none_or(|wait| !wait.message.starts_with(message)) {
            self.container_event(container, severity, reason, message.to_owned());
        }
    }

    /// Whether the pod could have pulled the image itself: an image pulled with one pod's Secret is
    /// not available to pods without it.
    async fn may_use(&self, reference: &Reference, image: &Image) -> bool {
        if image.private.is_empty() {
            return true;
        }
        let logins = self.logins(reference).await;
        logins.iter().any(|login| image.private.contains(&login.credential.fingerprint()))
    }

    /// The registry credentials to try: the pod's pull secrets, then the node's.
    async fn logins(&self, image: &Reference) -> Vec<Login> {
        let mut keyring = Keyring::default();
        let mut missing = Vec::new();
        for name in self.pull_secrets().await {
            if let Err(error) = self.add_secret(&mut keyring, &name).await {
                logging::info!(pod = %self.key, secret = name, error, "a pull secret is of no use");
                missing.push(name);
            }
        }
        if !missing.is_empty() {
            let text = format!(
                "Unable to retrieve some image pull secrets ({}); attempting to pull the image may \
                 not succeed.",
                missing.join(", ")
            );
            self.event(Severity::Warning, "FailedToRetrieveImagePullSecret", text);
        }
        let node = Keyring::of_user().unwrap_or_else(|error| {
            logging::warn!(error, "the node's own credentials cannot be read");
            Keyring::default()
        });
        let login = |private| move |credential| Login { credential, private };
        let own = keyring.lookup(image).into_iter().map(login(true));
        own.chain(node.lookup(image).into_iter().map(login(false))).collect()
    }

    /// The pod's pull secrets, or those of its service account.
    async fn pull_secrets(&self) -> Vec<String> {
        let names = |list: Option<Vec<LocalObjectReference>>| -> Vec<String> {
            let names = list.unwrap_or_default().into_iter().map(|one| one.name);
            names.filter(|name| !name.is_empty()).collect()
        };
        let spec = self.pod.spec.as_ref();
        let own = names(spec.and_then(|spec| spec.image_pull_secrets.clone()));
        // A static pod has no service account.
        if !own.is_empty() || is_static(&self.object) {
            return own;
        }
        let account = spec.and_then(|spec| spec.service_account_name.as_deref());
        let key = self.namespaced_key(account.unwrap_or("default"));
        match self.last_known.get(&SERVICE_ACCOUNT, &key).await {
            Ok(object) => {
                names(object.typed::<ServiceAccount>().ok().and_then(|one| one.image_pull_secrets))
            }
            Err(_) => Vec::new(),
        }
    }

    async fn add_secret(&self, keyring: &mut Keyring, name: &str) -> Result<(), String> {
        let object = self.last_known.get(&SECRET, &self.namespaced_key(name)).await;
        let object = object.map_err(|error| error.to_string())?;
        let secret: Secret = object.typed().map_err(|error| error.to_string())?;
        let data = secret.data.unwrap_or_default();
        match secret.type_.as_deref() {
            Some("kubernetes.io/dockerconfigjson") => {
                keyring.add_config(&data.get(".dockerconfigjson").ok_or("is empty")?.0)
            }
            Some("kubernetes.io/dockercfg") => {
                keyring.add_old_config(&data.get(".dockercfg").ok_or("is empty")?.0)
            }
            other => Err(format!("is of type {other:?}")),
        }
    }

    /// The key of an object in the pod's namespace.
    fn namespaced_key(&self, name: &str) -> Key {
        Key::namespaced(self.key.namespace.as_deref().unwrap_or_default(), name)
    }
}

/// Whether two names are known to mean different images.
fn differ(one: &str, other: &str) -> bool {
    let names = Reference::parse(one).ok().zip(Reference::parse(other).ok());
    names.is_some_and(|(one, other)| one != other)
}

/// A duration as Go prints it, to the millisecond: `823ms`, `1.2s`, `1m2.345s`.
fn duration(span: Duration) -> String {
    let millis = span.as_millis();
    if millis < 1000 {
        return format!("{millis}ms");
    }
    let (minutes, rest) = (millis / 60_000, millis % 60_000);
    let fraction = format!("{:03}", rest % 1000);
    let fraction = fraction.trim_end_matches('0');
    let dot = if fraction.is_empty() { "" } else { "." };
    let seconds = format!("{}{dot}{fraction}s", rest / 1000);
    match (minutes / 60, minutes % 60) {
        (0, 0) => seconds,
        (0, minutes) => format!("{minutes}m{seconds}"),
        (hours, minutes) => format!("{hours}h{minutes}m{seconds}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_those_of_go() {
        for (millis, text) in [
            (0, "0ms"),
            (823, "823ms"),
            (1200, "1.2s"),
            (2000, "2s"),
            (62_345, "1m2.345s"),
            (3_600_010, "1h0m0.01s"),
        ] {
            assert_eq!(duration(Duration::from_millis(millis)), text);
        }
    }

    #[test]
    fn an_image_is_another_one_only_if_its_full_name_is() {
        let digest = format!("a@sha256:{}", "0".repeat(64));
        for (ran, desired, other) in [
            ("docker.io/library/a:latest", "a", false),
            ("a:1", "docker.io/library/a:1", false),
            (digest.as_str(), digest.as_str(), false),
            ("", "a", false),
            ("a:1", "a:2", true),
            ("a:1", "registry.test/a:1", true),
        ] {
            assert_eq!(differ(ran, desired), other, "{ran} {desired}");
        }
    }

    #[test]
    fn the_back_off_doubles_up_to_five_minutes() {
        let mut backoff = None;
        let mut delays = Vec::new();
        for _ in 0..7 {
            let next = Backoff::after(backoff.as_ref(), 1_000, "no".to_owned());
            assert_eq!(next.until_ms, 1_000 + next.delay_ms);
            delays.push(next.delay_ms / 1000);
            backoff = Some(next);
        }
        assert_eq!(delays, [10, 20, 40, 80, 160, 300, 300]);
    }
}
