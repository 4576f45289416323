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

use k8s_openapi::api::core::v1::Container;
use tokio::task::JoinSet;

use controller_runtime::Severity;
use images::{Image, Login, Reference};
use object_model::image_name::{pushed, resolution};
use shim::{ContainerPhase, State};

use super::ManagedPod;
use super::clock::now_ms;
use super::pull_secrets::{logins, may_use};
use super::start_error::{CREATE_RETRY_MS, StartError, create_error};
use crate::pod::desired::RestartPolicy;
use crate::pod::plan::{PlanState, StartFailure, Unhealthy, next_backoff_ms};
use container_runtime::ImageService;
use pod_spec::container::latest_attempt;

/// How long `ErrImagePull` is shown before `ImagePullBackOff`.
const FAILURE_SHOWN_MS: i64 = 2_000;
/// Retry interval under `imagePullPolicy: Never`: the lookup is cheap, and the image may just have
/// been imported.
const NEVER_PULL_RETRY_MS: i64 = 3_000;

/// The images of one pod. Its pulls end with it, unless another pod wants the same.
#[derive(Default)]
pub(super) struct ImagePuller {
    /// By container and volume: the images of its `image` volumes for its next start.
    volumes: BTreeMap<String, BTreeMap<String, Image>>,
    pulls: JoinSet<PullResult>,
    /// By container: finished pulls that are not handled yet.
    ended: BTreeMap<String, PullResult>,
    /// By image: the wait after its last failed pull.
    backoffs: BTreeMap<String, Backoff>,
    /// By container that waits: the reason and the image of its last event.
    reported: BTreeMap<String, (&'static str, Option<String>)>,
    /// By container that waits for an image: its [`image_to_pull`].
    awaited: BTreeMap<String, String>,
    /// By container whose latest pull follows a failed one: the message of that back-off.
    retried: BTreeMap<String, String>,
}

struct PullResult {
    container: String,
    image: String,
    outcome: Result<Image, String>,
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
        let delay_ms = next_backoff_ms(previous.map_or(0, |previous| previous.delay_ms));
        Self { delay_ms, until_ms: now + delay_ms, message }
    }
}

impl ImagePuller {
    /// Takes the images of a container's volumes, by volume, that [`Self::ensure`] found.
    pub(super) fn take_volumes(&mut self, container: &str) -> BTreeMap<String, Image> {
        self.volumes.remove(container).unwrap_or_default()
    }

    /// Lets the container's next start have its own events.
    pub(super) fn started(&mut self, container: &str) {
        self.reported.remove(container);
    }

    /// Lets failed pulls be tried again at once.
    pub(super) fn end_backoffs(&mut self) {
        self.backoffs.values_mut().for_each(|backoff| backoff.until_ms = 0);
    }

    /// Ends the waits of the containers that are now to run another image.
    pub(super) fn follow_spec(&mut self, pod: &ManagedPod, plan_state: &mut PlanState) {
        let is_replaced = |name: &String, image: &mut String| {
            pod.container(name).is_some_and(|container| image_to_pull(pod, container) != image)
        };
        for (name, _) in self.awaited.extract_if(.., is_replaced) {
            plan_state.waits.remove(&name);
        }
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

    /// A container's image, if it is here with those of its volumes. If not, the container waits: for
    /// a pull that is under way, or for the next try.
    pub(super) async fn ensure(
        &mut self,
        pod: &ManagedPod,
        state: &State,
        plan_state: &mut PlanState,
        container: &Container,
    ) -> Option<(Reference, Image)> {
        let name = &container.name;
        let is_restart = latest_attempt(state, name).is_some() && !image_changed(pod, state, name);
        let ensured = Box::pin(self.ensure_images(pod, container, is_restart)).await;

        match ensured {
            Ok(Some(_)) => self.awaited.remove(name),
            _ => self.awaited.insert(name.clone(), image_to_pull(pod, container).to_owned()),
        };

        match ensured {
            Ok(Some(found)) => return Some(found),
            Ok(None) => {
                self.reported.remove(name);
                let initializing =
                    pod.spec().init_containers.as_ref().is_some_and(|all| !all.is_empty());
                let failure = self.retried.get(name).map(String::as_str);
                let (reason, message) = waiting_for_pull(failure, initializing);
                // This wait has no end time: the end of the pull removes it.
                let wait =
                    StartFailure { reason, message, failed_ms: now_ms(), until_ms: i64::MAX };
                plan_state.waits.insert(name.clone(), wait);
            }
            Err(failure) => {
                if plan_state.waits.get(name).is_none_or(|wait| wait.reason != failure.reason) {
                    let text = format!("Error: {}", failure.reason);
                    pod.container_event(name, Severity::Warning, "Failed", text);
                }
                failure.record(plan_state, name);
            }
        }
        None
    }

    /// The images of a container's volumes one after the other, then its own.
    async fn ensure_images(
        &mut self,
        pod: &ManagedPod,
        container: &Container,
        is_restart: bool,
    ) -> Result<Option<(Reference, Image)>, StartError> {
        for volume in pod.spec().volumes.iter().flatten() {
            let mounted =
                container.volume_mounts.iter().flatten().any(|mount| mount.name == volume.name);
            let found =
                self.volumes.get(&container.name).is_some_and(|all| all.contains_key(&volume.name));
            if !mounted || found {
                continue;
            }
            let Some(source) = volume.image.clone() else { continue };

            let written = source.reference.as_deref().unwrap_or_default();
            let image = resolve(pod, &resolution::volume_key(&volume.name), written);
            let desired = Container {
                image: Some(image.to_owned()),
                image_pull_policy: source.pull_policy,
                ..container.clone()
            };
            let images = Arc::clone(&pod.shared().own_images);
            let Some((_, image)) = self.ensure_image(images, pod, &desired, is_restart).await?
            else {
                return Ok(None);
            };
            self.volumes.entry(desired.name).or_default().insert(volume.name.clone(), image);
        }

        let image = Some(image_to_pull(pod, container).to_owned());
        let desired = Container { image, ..container.clone() };
        self.ensure_image(pod.shared().runtime.images(), pod, &desired, is_restart).await
    }

    /// Finds one image on the node, or starts to pull it. `None` while it is being pulled.
    async fn ensure_image(
        &mut self,
        images: Arc<dyn ImageService>,
        pod: &ManagedPod,
        container: &Container,
        is_restart: bool,
    ) -> Result<Option<(Reference, Image)>, StartError> {
        let text = container.image.as_deref().unwrap_or("");
        let reference = Reference::parse(text).map_err(|error| {
            let message = format!("Failed to apply default image tag \"{text}\": {error}");
            self.event_once(pod, container, Severity::Warning, "InspectFailed", &message);
            StartError { reason: "InvalidImageName", message, retry_ms: CREATE_RETRY_MS }
        })?;
        let policy = pull_policy(pod, container, &reference)?;

        let ended = self.ended.remove(&container.name);
        if let Some(pulled) = ended.filter(|pulled| pulled.image == text) {
            let image = self.finish_pull(pod, pulled)?;
            self.reported.insert(container.name.clone(), ("Pulled", container.image.clone()));
            return Ok(Some((reference, image)));
        }

        let began = Instant::now();
        let found = images.find(&reference).await;
        pod.shared().metrics.runtime_operation("image_status", began, found.is_ok());
        let found = found.map_err(create_error)?;
        // A site whose line is down reaches no registry, and an imported image is in none.
        let is_offline_restart = is_restart && pod.last_known().is_cut_off();
        let checks_registry = policy == Some("Always") && !is_offline_restart;
        let usable = found.filter(|image| !checks_registry || !image.is_pulled());
        if let Some(image) = usable
            && may_use(pod, &reference, &image).await
            && (is_restart || is_of_namespace(pod, &reference, &image).await)
        {
            let text = format!(
                "Container image \"{text}\" already present on machine and can be accessed by the pod"
            );
            self.event_once(pod, container, Severity::Normal, "Pulled", &text);
            return Ok(Some((reference, image)));
        }

        if policy == Some("Never") {
            let message = format!(
                "Container image \"{text}\" is not present with pull policy of Never; import it with: \
                 {}",
                images.import_hint()
            );
            self.event_once(pod, container, Severity::Warning, "ErrImageNeverPull", &message);
            return Err(StartError {
                reason: "ErrImageNeverPull",
                message,
                retry_ms: NEVER_PULL_RETRY_MS,
            });
        }
        self.pull(images, pod, container, text, reference).await.map(|()| None)
    }

    /// Starts a pull, unless the image is in backoff.
    async fn pull(
        &mut self,
        images: Arc<dyn ImageService>,
        pod: &ManagedPod,
        container: &Container,
        text: &str,
        reference: Reference,
    ) -> Result<(), StartError> {
        let now = now_ms();
        self.retried.remove(&container.name);
        if let Some(backoff) = self.backoffs.get(text) {
            let event = format!("Back-off pulling image \"{text}\"");
            let message = format!("{event}: ErrImagePull: {}", backoff.message);
            let retry_ms = backoff.until_ms - now;
            if retry_ms > 0 {
                self.event_once(pod, container, Severity::Normal, "BackOff", &event);
                return Err(StartError { reason: "ImagePullBackOff", message, retry_ms });
            }
            self.retried.insert(container.name.clone(), message);
        }

        let event = format!("Pulling image \"{text}\"");
        pod.container_event(&container.name, Severity::Normal, "Pulling", event);
        let begun = Instant::now();
        let mut logins = logins(pod, &reference).await;
        let container = container.name.clone();
        let image = text.to_owned();
        let shared = Arc::clone(pod.shared());
        self.pulls.spawn(async move {
            // Here, so that a slow provider does not hold up the pod's worker.
            for credential in shared.config.pods.credential_providers.lookup(&reference).await {
                logins.push(Login { credential, private: false });
            }
            let outcome = images.pull(&reference, logins).await;
            shared.metrics.runtime_operation("pull_image", begun, outcome.is_ok());
            PullResult { container, image, outcome, took: begun.elapsed() }
        });
        Ok(())
    }

    /// Emits an event, but not again while the container waits for the same image and reason.
    fn event_once(
        &mut self,
        pod: &ManagedPod,
        container: &Container,
        severity: Severity,
        reason: &'static str,
        message: &str,
    ) {
        let event = (reason, container.image.clone());
        if self.reported.get(&container.name) != Some(&event) {
            pod.container_event(&container.name, severity, reason, message.to_owned());
            self.reported.insert(container.name.clone(), event);
        }
    }

    /// Handles a finished pull: emits its event and updates the backoff.
    fn finish_pull(&mut self, pod: &ManagedPod, pulled: PullResult) -> Result<Image, StartError> {
        let PullResult { container, image: text, outcome, took } = pulled;
        match outcome {
            Ok(image) => {
                self.backoffs.remove(&text);
                pod.shared().node.image_pulled.notify_one();
                let took = base::duration::format(took);
                let size = image.size;
                let event = format!(
                    "Successfully pulled image \"{text}\" in {took} ({took} including waiting). Image \
                     size: {size} bytes."
                );
                pod.container_event(&container, Severity::Normal, "Pulled", event);
                Ok(image)
            }
            Err(message) => {
                let event = format!("Failed to pull image \"{text}\": {message}");
                pod.container_event(&container, Severity::Warning, "Failed", event);
                let previous = self.backoffs.get(&text);
                let backoff = Backoff::after(previous, now_ms(), message.clone());
                self.backoffs.insert(text, backoff);
                Err(StartError { reason: "ErrImagePull", message, retry_ms: FAILURE_SHOWN_MS })
            }
        }
    }
}

/// The reason and the message of a container whose image is being pulled. The last failure stays
/// until an attempt succeeds, as in the `ReasonCache` of Kubernetes' kubelet.
fn waiting_for_pull(last_failure: Option<&str>, is_initializing: bool) -> (&'static str, String) {
    match last_failure {
        Some(message) => ("ImagePullBackOff", message.to_owned()),
        None if is_initializing => ("PodInitializing", String::new()),
        None => ("ContainerCreating", String::new()),
    }
}

/// The name of a container's image: that in its spec, or the full one of a pushed image.
fn image_to_pull<'a>(pod: &'a ManagedPod, container: &'a Container) -> &'a str {
    resolve(pod, &container.name, container.image.as_deref().unwrap_or_default())
}

fn resolve<'a>(pod: &'a ManagedPod, key: &str, written: &'a str) -> &'a str {
    // The pod's latest version may be ahead of the spec that is acted on.
    let annotations = pod.allocated().metadata.annotations.as_ref();
    let annotation = annotations.and_then(|all| all.get(resolution::ANNOTATION));
    resolution::resolve(annotation.map(String::as_str), key, written)
}

/// Whether a pushed image on this node belongs to the pod's namespace, and not to an earlier one of
/// that name. Only the masters know. A restart does not ask, so it works while they are away.
async fn is_of_namespace(pod: &ManagedPod, reference: &Reference, image: &Image) -> bool {
    pushed::locate(reference).is_none_or(|(owner, _)| owner == pushed::PUBLIC_NAMESPACE)
        || pod.shared().own_images.is_still_pushed(reference, image).await
}

/// The container's pull policy. That of a pushed image differs: taking it from the masters is no pull
/// that `Never` forbids, and a digest cannot have changed.
fn pull_policy<'a>(
    pod: &ManagedPod,
    container: &'a Container,
    reference: &Reference,
) -> Result<Option<&'a str>, StartError> {
    let policy = container.image_pull_policy.as_deref();
    let Some((owner, _)) = pushed::locate(reference) else { return Ok(policy) };

    // The node may have the image for another pod.
    if !pushed::is_usable(owner, pod.key().namespace.as_deref().unwrap_or_default()) {
        let public = pushed::PUBLIC_NAMESPACE;
        let message = format!(
            "image {reference} belongs to namespace {owner}; a pod can use those of its own \
             namespace and of {public}"
        );
        return Err(StartError { reason: "InvalidImageName", message, retry_ms: CREATE_RETRY_MS });
    }
    Ok(policy.filter(|policy| *policy == "Always" && reference.digest().is_none()))
}

/// Running containers whose image differs from the spec's. Only those with restart policy
/// `Always`: stopping another might finish the pod.
pub(super) fn outdated(
    pod: &ManagedPod,
    state: &State,
) -> impl Iterator<Item = (String, Unhealthy)> {
    let sidecars = pod.desired().init.iter().filter(|desired| desired.sidecar);
    let lasting = pod.desired().main.iter().chain(sidecars);
    lasting.filter(|desired| desired.policy == RestartPolicy::Always).filter_map(move |desired| {
        let (id, latest) = latest_attempt(state, &desired.name)?;
        if latest.phase != ContainerPhase::Running || !image_changed(pod, state, &desired.name) {
            return None;
        }
        Some((id.clone(), Unhealthy { why: "definition changed".to_owned(), grace_ms: None }))
    })
}

/// Whether the spec names another image than the container last ran.
pub(super) fn image_changed(pod: &ManagedPod, state: &State, name: &str) -> bool {
    let Some((container, (_, last))) = pod.container(name).zip(latest_attempt(state, name)) else {
        return false;
    };
    let written = container.image.as_deref().unwrap_or_default();
    is_other_image(&last.image, &last.image_id, written, image_to_pull(pod, container))
}

/// Compares the `image` and `imageID` of an attempt with the names that its container has now.
fn is_other_image(image: &str, image_id: &str, written: &str, resolved: &str) -> bool {
    // A container that was started from a rewritten spec has the full name. It keeps running when
    // its author applies the short name again.
    if !differ(image, resolved) {
        return false;
    }
    differ(image, written) || (resolved.contains('@') && differ(image_id, resolved))
}

/// Whether two names are known to mean different images.
fn differ(one: &str, other: &str) -> bool {
    let names = Reference::parse(one).ok().zip(Reference::parse(other).ok());
    names.is_some_and(|(one, other)| one != other)
}

#[cfg(test)]
mod tests {
    use super::*;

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
    fn a_pushed_image_is_another_one_if_its_name_or_its_build_is() {
        let full = |version: &str| format!("{}/a/shop{version}", pushed::REGISTRY);
        let [first, second] = ["1", "2"].map(|digit| format!("@sha256:{}", digit.repeat(64)));
        let rewritten = full(&first);
        for (ran, written, version, other) in [
            ("shop:v1", "shop:v1", format!(":v1{first}"), false),
            ("shop:v1", "shop:v1", ":v1".to_owned(), false),
            (&rewritten, "shop:v1", format!(":v1{first}"), false),
            (&rewritten, "shop:v1", format!(":v1{second}"), true),
            ("shop", "shop:latest", format!(":latest{second}"), true),
            ("shop:v1", "shop:v2", format!(":v2{first}"), true),
        ] {
            let found = is_other_image(ran, &rewritten, written, &full(&version));
            assert_eq!(found, other, "{ran} {written} {version}");
        }
    }

    #[test]
    fn a_failed_pull_stays_the_reason_during_the_next_attempt() {
        assert_eq!(waiting_for_pull(None, false).0, "ContainerCreating");
        assert_eq!(waiting_for_pull(Some("404"), true), ("ImagePullBackOff", "404".to_owned()));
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
