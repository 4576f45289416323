//! The pod worker: one task per pod that plans, executes the actions, writes the status, and waits.
//!
//! ```text
//!  pod object ─┐                         ┌─▶ sandbox: shim, network, files of the pod
//!  shim state ─┼─▶ plan ──▶ actions ─────┼─▶ start: image, environment, volumes, container
//!  probes     ─┤                         ├─▶ hooks: postStart, preStop
//!  hooks      ─┤                         └─▶ signal, forget, remove
//!  the clock  ─┘         └─▶ status ─────▶ the API
//! ```
//!
//! A worker owns its pod's directory and everything made for it. It begins by adopting the state in
//! that directory: a shim that outlived an earlier kubelet, or the records of a dead one. It ends
//! when everything of the pod is removed.

mod certificates;
mod clock;
mod config;
mod devices;
mod disk;
mod exits;
mod hooks;
mod image;
mod kept_logs;
mod links;
mod mirror;
mod offline;
mod probing;
mod resizing;
mod sandbox;
mod shutdown;
mod start;
mod status;
mod timing;
mod tokens;
mod termination;

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::{Container, Pod};
use serde_json::Value;
use tokio::sync::watch;

use super::admission::Rejection;
use super::configs::References;
use super::last_known::LastKnown;
use super::pod::desired::{DesiredPod, RestartPolicy, ephemeral};
use super::pod::oci::Qos;
use super::pod::plan::{
    Action, Observed, PlanState, PodFailure, StartFailure, any_running, exit_status, id,
    latest_attempt, plan,
};
use super::pod::stop::signal_number;
use super::pod::{references, resize, static_pod};
use super::probes::Target;
use super::{Shared, cgroup, volumes};
use api::kinds::POD;
use api::kinds::mirror_pod::is_mirror;
use api::lifecycle::{DeleteOptions, Preconditions};
use api::{Key, Object, Status, schema};
use clock::now_ms;
use controller_runtime::Severity;
use controller_runtime::clock::JumpDetector;
use disk::Measuring;
pub(super) use disk::remove_all;
use hooks::{HookType, Hooks};
use image::Images;
use probing::{ProbeContext, Probes};
use shim::{ContainerPhase, ContainerState, Shim, ShimError, State, Watch};

pub(super) use links::{links_dir, remove_links};
pub(super) use offline::RunningPod;
pub(super) use sandbox::{HISTORY_FILES, kill_shim, read_record};

/// The pause after a failed write doubles from the first to the second.
const WRITE_RETRY: Duration = Duration::from_millis(500);
const WRITE_RETRY_MAX: Duration = Duration::from_secs(4);
const SIGTERM: i32 = 15;
const SIGKILL: i32 = 9;

/// The input of a pod worker; only the latest update counts.
#[derive(Debug, Clone)]
pub(super) struct PodUpdate {
    /// The pod as the API has it, or a static pod as its file has it.
    pub(super) object: Arc<Object>,
    /// The pod was removed from the API: clean up, and write no status.
    pub(super) gone: bool,
    /// The node is shutting down and stops its pods.
    pub(super) stop: bool,
    /// The longest grace period that the node's shutdown allows.
    pub(super) grace_max_ms: Option<i64>,
    /// Set if admission rejected the pod, which is final.
    pub(super) rejection: Option<Rejection>,
}

impl PodUpdate {
    pub(super) fn new(object: Arc<Object>) -> Self {
        Self { object, gone: false, stop: false, grace_max_ms: None, rejection: None }
    }
}

/// How a worker ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WorkerExit {
    /// Nothing of the pod is left.
    Removed,
    /// The node is shutting down; the pod is stopped until the next start.
    Stopped,
    /// The update channel was closed; the pod is left as it is.
    Detached,
}

/// The worker of one pod.
pub(super) struct Worker {
    shared: Arc<Shared>,
    updates: watch::Receiver<PodUpdate>,
    object: Arc<Object>,
    key: Key,
    uid: String,
    /// The revision at which this worker first saw the pod.
    first_revision: i64,
    last_known: LastKnown,
    /// With the resources that are allocated to it.
    pod: Pod,
    ephemeral: Vec<Container>,
    resizing: resizing::Resizing,
    dir: PathBuf,
    cgroup: String,
    shim: Shim,
    desired_pod: DesiredPod,
    state: State,
    plan_state: PlanState,
    /// Since when the shim answers and the network is up.
    sandbox_ms: Option<i64>,
    address: Option<Ipv4Addr>,
    watch: Option<Watch>,
    probes: Probes,
    hooks: Hooks,
    measuring: Measuring,
    messages: BTreeMap<String, String>,
    images: Images,
    /// ConfigMaps and Secrets, from the first time a container is started.
    references: Option<References>,
    tokens: tokens::Tokens,
    certificates: certificates::Certificates,
    /// Notifies when trust bundles may have changed, if the pod mounts any.
    trust_bundles: Option<watch::Receiver<i64>>,
    /// Notifies a pod that waits for volumes when a CSI driver has published one.
    published: Option<watch::Receiver<()>>,
    nfs: volumes::nfs::Mounter,
    /// The last status that was written.
    written: Value,
    retry: bool,
    /// The writes that have failed in a row.
    failed_writes: u32,
    /// When volumes that could not be brought up to date are tried again.
    refresh_ms: Option<i64>,
    clock: JumpDetector,
    clock_jumps: watch::Receiver<()>,
    /// The containers, by id, whose logs have been linked.
    linked: BTreeSet<String>,
    /// Set for a static pod.
    mirror: Option<mirror::Mirror>,
    timing: timing::Timing,
}

impl Worker {
    /// Creates a pod's worker, with the resources of `allocated`. Fails if that does not decode as
    /// a Pod.
    pub(super) fn new(
        shared: Arc<Shared>,
        updates: watch::Receiver<PodUpdate>,
        allocated: &Object,
    ) -> Result<Self, serde_json::Error> {
        let PodUpdate { object, gone, stop, .. } = updates.borrow().clone();
        let pod: Pod = schema::typed(&POD.definition, allocated)?;
        let uid = object.uid().to_owned();
        let spec = pod.spec.clone().unwrap_or_default();
        let dir = shared.pod_dir(&uid);
        Ok(Self {
            key: object.key(),
            first_revision: object.resource_version().unwrap_or(1),
            last_known: LastKnown::new(shared.backend().clone()),
            cgroup: cgroup::of_pod(&shared.config.cgroup_root, Qos::of(&spec), &uid),
            shim: Shim::at(&dir),
            desired_pod: DesiredPod::of(&object, &pod, gone || stop),
            state: State::default(),
            ephemeral: Vec::new(),
            resizing: resizing::Resizing::default(),
            plan_state: PlanState::with_failure(failed(&object)),
            sandbox_ms: None,
            address: None,
            watch: None,
            probes: Probes::default(),
            hooks: Hooks::default(),
            measuring: Measuring::default(),
            messages: BTreeMap::new(),
            images: Images::default(),
            references: None,
            trust_bundles: None,
            published: None,
            nfs: volumes::nfs::Mounter::default(),
            tokens: tokens::Tokens::default(),
            certificates: certificates::Certificates::default(),
            written: object.get("/status").cloned().unwrap_or(Value::Null),
            retry: false,
            failed_writes: 0,
            refresh_ms: None,
            clock: JumpDetector::default(),
            clock_jumps: shared.config.context.clock_jumps(),
            linked: BTreeSet::new(),
            mirror: static_pod::is_static(&object).then(mirror::Mirror::default),
            timing: timing::Timing::new(!dir.exists()),
            shared,
            updates,
            object,
            uid,
            pod,
            dir,
        })
    }

    /// Runs until the pod is gone or the node stops.
    pub(super) async fn run(mut self) -> WorkerExit {
        self.apply_update();
        self.adopt().await;
        Box::pin(self.resume_eviction()).await;
        loop {
            let end = self.sync_pod().await;
            if let Some(end) = end {
                if end == WorkerExit::Removed {
                    self.end_sync(true);
                    self.shared.running.forget(&self.key, &self.uid);
                }
                return end;
            }
        }
    }

    /// One iteration: plans, executes the actions, writes the status, and waits.
    async fn sync_pod(&mut self) -> Option<WorkerExit> {
        if self.refresh_ms.is_some_and(|at| at <= now_ms()) {
            self.refresh().await;
        }
        if self.tokens.due_ms().is_some_and(|at| at <= now_ms()) {
            self.rotate_tokens().await;
        }
        let nothing_runs = self.state.containers.is_empty() && self.sandbox_ms.is_none();
        if nothing_runs && self.desired_pod.deleting.is_none() {
            if self.reject_if_unrunnable().await {
                let now = self.follow_clock();
                return self.wait(self.wake(None, now)).await;
            }
            Box::pin(self.recover_history()).await;
        }
        Box::pin(self.resize()).await;
        let now = self.follow_clock();
        let observed = self.observe();
        let planned = plan(&self.desired_pod, &self.state, &observed, &mut self.plan_state, now);
        let acted = !planned.actions.is_empty();
        for action in planned.actions {
            if let Some(end) = self.execute(action).await {
                return Some(end);
            }
        }
        self.sync_derived_state();
        if acted {
            return None;
        }
        let stopping = self.updates.borrow().stop;
        if stopping && !any_running(&self.state) {
            // The update may be newer than the plan.
            self.apply_update();
            return None;
        }
        if Box::pin(self.await_exit_report()).await {
            return None;
        }
        self.write_status().await;
        let wake = self.wake(planned.wake_ms, now);
        self.wait(wake).await
    }

    fn observe(&self) -> Observed {
        let ready = self
            .written
            .get("conditions")
            .and_then(Value::as_array)
            .into_iter()
            .flatten()
            .any(|one| one["type"] == "Ready" && one["status"] == "True");
        Observed {
            sandbox_ms: self.sandbox_ms,
            ready,
            started: self.probes.all_started(),
            hooked: self.hooks.hooked(),
            unhealthy: self
                .outdated()
                .chain(self.resizing.to_restart())
                .chain(self.probes.unhealthy())
                .chain(self.hooks.unhealthy())
                .collect(),
        }
    }

    /// When to sync again if no event arrives.
    fn wake(&self, planned: Option<i64>, now: i64) -> Option<i64> {
        let retry =
            self.retry.then(|| now + i64::try_from(self.write_pause().as_millis()).unwrap_or(0));
        let all = [planned, retry, self.refresh_ms, self.tokens.due_ms(), self.resizing.retry_ms()];
        let mirror = self.mirror.as_ref().and_then(|mirror| mirror.retry_ms);
        all.into_iter().flatten().chain(mirror).min()
    }

    /// Counts a failed write. Of a series only the second is a warning: a single one is a race with
    /// the pod's deletion or with a change of master.
    fn write_failed(&mut self, error: &Status, what: &str) {
        self.failed_writes = self.failed_writes.saturating_add(1);
        if self.failed_writes == 2 {
            logging::warn!(pod = %self.key, %error, "{what}");
        } else {
            logging::debug!(pod = %self.key, %error, "{what}");
        }
    }

    fn write_pause(&self) -> Duration {
        let factor = 2_u32.saturating_pow(self.failed_writes.saturating_sub(1));
        WRITE_RETRY.saturating_mul(factor).min(WRITE_RETRY_MAX)
    }

    async fn execute(&mut self, action: Action) -> Option<WorkerExit> {
        match action {
            Action::MakeSandbox => self.make_sandbox().await,
            Action::Start { name, attempt } => {
                Box::pin(self.publish_exit(&name)).await;
                if self.has_image(&name).await {
                    self.start(&name, attempt).await;
                    self.hook(&id(&name, attempt), HookType::PostStart);
                }
            }
            Action::BackOff { name } => self.report_back_off(&name),
            Action::Killing { name, why } => {
                self.container_event(&name, Severity::Normal, "Killing", why);
            }
            Action::PreStop { id } => self.hook(&id, HookType::PreStop),
            Action::Terminate { id } => {
                let name = self.state.containers.get(&id).map_or("", |one| one.name.as_str());
                let signal = stop_signal(self.container(name), &self.dir, &id);
                self.signal(&id, signal).await;
            }
            Action::Kill { id } => self.kill(&id).await,
            Action::Forget { id } => self.forget(&id).await,
            Action::ReleaseSandbox => {
                self.release_sandbox().await;
                self.reclaim_disk().await;
                // The logs may be gone.
                self.linked.clear();
            }
            Action::Remove => {
                let update = self.updates.borrow().clone();
                if update.stop && !update.gone && self.object.deletion_timestamp().is_none() {
                    Box::pin(self.stop_with_node()).await;
                    return Some(WorkerExit::Stopped);
                }
                return self.remove().await;
            }
        }
        None
    }

    async fn signal(&mut self, id: &str, signal: i32) {
        let (began, outcome) = (Instant::now(), self.shim.signal(id, signal).await);
        self.shared.metrics.runtime_operation("stop_container", began, outcome.is_ok());
        if let Err(error) = outcome {
            self.shim_failed(&error).await;
        }
    }

    /// Runs a hook of a container that runs, if it has one.
    fn hook(&mut self, id: &str, hook_type: HookType) {
        let running = |one: &&ContainerState| one.phase == ContainerPhase::Running;
        let Some(one) = self.state.containers.get(id).filter(running) else { return };
        let container = self.container(&one.name).cloned();
        let Some((container, address)) = container.zip(self.host_or_pod_address()) else { return };
        let target = Target { id: id.to_owned(), container, address, shim: self.shim.clone() };
        self.hooks.begin(target, hook_type);
    }

    async fn forget(&mut self, id: &str) {
        self.announce_logs();
        let (began, outcome) = (Instant::now(), self.shim.forget(id).await);
        self.shared.metrics.runtime_operation("remove_container", began, outcome.is_ok());
        let Some(container) = self.state.containers.remove(id) else { return };
        self.log_link(id, &container).remove();
        self.linked.remove(id);
        let bundle = self.dir.join("containers").join(id);
        let log = self.log_file(&container.name, container.attempt);
        let message = volumes::message_file(&self.dir, id);
        self.messages.remove(id);
        self.shared.logs.release(&log).await;
        run_blocking(move || {
            let _ = std::fs::remove_dir_all(bundle);
            let _ = std::fs::remove_file(message);
        })
        .await;
        if let Err(error) = outcome {
            self.shim_failed(&error).await;
        }
    }

    fn log_file(&self, container: &str, attempt: u32) -> PathBuf {
        self.shared.log_dir(&self.key, &self.uid).join(container).join(format!("{attempt}.log"))
    }

    /// Updates the state that derives from the containers' states: probes, hooks, disk measurement,
    /// links to logs, termination messages, and the view for the server.
    fn sync_derived_state(&mut self) {
        let context = ProbeContext {
            pod: &self.pod,
            counts: (&self.shared.running, &self.key),
            shim: &self.shim,
            state: &self.state,
            status: &self.written,
            address: self.host_or_pod_address(),
            stopping: self.desired_pod.deleting.is_some() || self.plan_state.failed.is_some(),
            starting: &|id| self.hooks.is_starting(id),
        };
        self.probes.follow(&context);
        self.hooks.follow(&self.state);
        self.measure_later();
        self.link_logs();
        self.announce_logs();
        for (id, container) in &self.state.containers {
            let Some((code, _)) = exit_status(&container.phase) else { continue };
            if self.messages.contains_key(id) {
                continue;
            }
            let text = self.termination_message(id, &container.name, container.attempt, code);
            self.messages.insert(id.clone(), text);
        }
        self.shared.running.publish(&self.object, &self.state);
    }

    fn host_or_pod_address(&self) -> Option<std::net::IpAddr> {
        if self.pod.spec.as_ref().and_then(|spec| spec.host_network) == Some(true) {
            return Some(self.shared.config.node_ip);
        }
        self.address.map(Into::into)
    }

    /// The spec of a container of any kind.
    fn container(&self, name: &str) -> Option<&Container> {
        let spec = self.pod.spec.as_ref()?;
        let mut all = super::pod::limits::containers(spec).chain(&self.ephemeral);
        all.find(|container| container.name == name)
    }

    /// Ends a sync, waits for a reason for the next one, and begins that.
    async fn wait(&mut self, wake: Option<i64>) -> Option<WorkerExit> {
        self.end_sync(false);
        let generation = self.generation();
        let exit = self.wait_for_change(wake).await;
        self.timing.begin_sync(if self.generation() == generation { "sync" } else { "update" });
        exit
    }

    /// Waits until something changed or `wake` came.
    async fn wait_for_change(&mut self, wake: Option<i64>) -> Option<WorkerExit> {
        let now = now_ms();
        let sleep = wake.map(|at| Duration::from_millis(u64::try_from(at - now).unwrap_or(0)));
        let shim = async {
            match &mut self.watch {
                Some(watch) => watch.next().await,
                None => std::future::pending().await,
            }
        };
        let clock = async {
            match sleep {
                Some(span) => tokio::time::sleep(span).await,
                None => std::future::pending().await,
            }
        };
        let certificates =
            async { self.certificates.request_changes.as_mut()?.changed().await.ok() };
        let trust_bundles = async { self.trust_bundles.as_mut()?.changed().await.ok() };
        let published = async { self.published.as_mut()?.changed().await.ok() };
        let room = async { self.resizing.room.as_mut()?.changed().await.ok() };
        let references = async {
            match &mut self.references {
                Some(references) => references.changed().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            changed = self.updates.changed() => {
                if changed.is_err() {
                    return Some(WorkerExit::Detached);
                }
                let before = self.pod.metadata.clone();
                self.apply_update();
                let now = &self.pod.metadata;
                if (&before.labels, &before.annotations) != (&now.labels, &now.annotations) {
                    self.refresh().await;
                }
            }
            // The container's start is retried, and picks up the pull's result.
            name = self.images.pulled() => drop(self.plan_state.waits.remove(&name)),
            () = references => self.refresh().await,
            Some(()) = certificates => self.refresh().await,
            Some(()) = trust_bundles => self.refresh().await,
            state = shim => self.update_state(state).await,
            Some(update) = self.probes.next() => self.report_probe(&update),
            Some(done) = self.hooks.next() => self.report_hook(&done),
            Some(usage) = self.measuring.join_next() => {
                // A measurement that was called off has no result.
                if let Ok(usage) = usage {
                    self.evict_if_over_limit(&usage);
                }
            }
            failure = self.shared.evictions.of(&self.uid), if self.plan_state.failed.is_none() => {
                Box::pin(self.evict(failure)).await;
            }
            Some(()) = room => {}
            Some(()) = published => self.refresh().await,
            Some(()) = self.nfs.next() => self.refresh().await,
            Ok(()) = self.clock_jumps.changed() => {}
            () = clock => {}
        }
        None
    }

    /// Takes the next item of the shim's watch, which ends with the shim.
    async fn update_state(&mut self, state: Option<State>) {
        match state {
            Some(state) if state.version > self.state.version => self.state = state,
            // Stale: a newer state was already fetched directly.
            Some(_) => {}
            None => self.handle_shim_loss().await,
        }
    }

    fn apply_update(&mut self) {
        let update = self.updates.borrow_and_update().clone();
        if let Some(mirror) = &mut self.mirror {
            // A static pod never changes, so the update is about its mirror pod.
            mirror.stale = true;
        } else if update.object.resource_version() >= self.object.resource_version() {
            self.object = update.object;
        }
        match schema::typed(&POD.definition, &self.object) {
            Ok(pod) => self.update_pod(pod),
            Err(error) => logging::error!(pod = %self.key, %error, "is no readable pod"),
        }
        self.update_desired_pod();
        // Another writer may have set the phase to Failed, which is final.
        self.plan_state.failed = self.plan_state.failed.take().or_else(|| failed(&self.object));
    }

    /// Applies a new version of the pod, except for its resources, which have to be allocated
    /// first.
    fn update_pod(&mut self, mut pod: Pod) {
        if let (Some(new), Some(old)) = (&mut pod.spec, &self.pod.spec) {
            self.shared.csi.root.redirect(new);
            let desired = new.clone();
            resize::copy(new, old);
            self.resizing.desired = (desired != *new).then_some(desired);
            self.ephemeral = ephemeral(new);
            if references::references(new) != references::references(old) {
                self.references = None;
                self.refresh_ms = Some(0);
            }
        }
        self.pod = pod;
    }

    /// The generation of the spec that is acted on. A status write may have returned a newer
    /// object.
    fn generation(&self) -> i64 {
        self.pod.metadata.generation.unwrap_or(0)
    }

    fn update_desired_pod(&mut self) {
        let update = self.updates.borrow();
        // A mirror pod gets a worker only if its static pod is gone, and only to be removed.
        let terminate = update.gone || update.stop || is_mirror(&self.object);
        self.desired_pod = DesiredPod::of(&self.object, &self.pod, terminate);
        if let Some((grace_ms, max_ms)) = self.desired_pod.deleting.zip(update.grace_max_ms) {
            self.desired_pod.deleting = Some(grace_ms.min(max_ms));
        }
        // A container stopped for a resize is restarted, whatever its exit code.
        for desired in &mut self.desired_pod.main {
            if latest_attempt(&self.state, &desired.name)
                .is_some_and(|(id, _)| self.resizing.restarting.contains(id))
            {
                desired.policy = RestartPolicy::Always;
            }
        }
    }

    /// Removes the pod's sandbox, volumes and files, then deletes its object.
    async fn remove(&mut self) -> Option<WorkerExit> {
        (self.probes, self.hooks) = (Probes::default(), Hooks::default());
        self.release_sandbox().await;
        // The final container states belong in the status, since others may keep the object. Write
        // it before removing the files: without them, the next kubelet would know less than the
        // status.
        if !self.state.containers.is_empty() {
            self.sync_derived_state();
            self.write_status().await;
        }
        // The pod holds its claims until drivers have unmounted them.
        if !self.shared.csi.release(|uid| uid == self.uid) && !self.updates.borrow().gone {
            tokio::time::sleep(WRITE_RETRY).await;
            return self.updates.borrow().stop.then_some(WorkerExit::Stopped);
        }
        if let Err(message) = self.remove_files().await {
            logging::warn!(pod = %self.key, message, "the pod cannot be removed yet");
            tokio::time::sleep(WRITE_RETRY).await;
            return None;
        }
        if self.updates.borrow().gone {
            return Some(WorkerExit::Removed);
        }
        let options = DeleteOptions {
            grace_period_seconds: Some(0),
            preconditions: Preconditions { uid: Some(self.uid.clone()), resource_version: None },
            ..DeleteOptions::default()
        };
        match self.shared.backend().delete(&self.shared.actor, &POD, &self.key, &options).await {
            Ok(_) => Some(WorkerExit::Removed),
            Err(error) if error.is_not_found() || error.is_conflict() => Some(WorkerExit::Removed),
            // A webhook may have stopped with the node. The next kubelet deletes the object.
            Err(_) if self.updates.borrow().stop => Some(WorkerExit::Stopped),
            Err(error) => {
                self.write_failed(&error, "the pod's end cannot be confirmed yet");
                tokio::time::sleep(self.write_pause()).await;
                None
            }
        }
    }

    /// Handles a failed request to the shim, which may be gone.
    async fn shim_failed(&mut self, error: &ShimError) {
        logging::warn!(pod = %self.key, %error, "the shim failed");
        if matches!(error, ShimError::Gone(_)) {
            self.handle_shim_loss().await;
        }
    }

    fn fail(&mut self, name: &str, reason: &'static str, message: String, retry_ms: i64) {
        let now = now_ms();
        let known = self.plan_state.waits.get(name);
        // The same failure as before: keep its time, and move only the retry.
        let failed_ms = known
            .filter(|wait| wait.reason == reason && wait.message == message)
            .map_or(now, |wait| wait.failed_ms);
        let wait = StartFailure { reason, message, failed_ms, until_ms: now + retry_ms };
        self.plan_state.waits.insert(name.to_owned(), wait);
    }
}

/// A container's stop signal: from the pod's spec, else from the image, else SIGTERM.
fn stop_signal(container: Option<&Container>, pod_dir: &Path, id: &str) -> i32 {
    let from_spec = container.and_then(|one| one.lifecycle.as_ref()?.stop_signal.clone());
    let named = from_spec.or_else(|| start::image_stop_signal(pod_dir, id));
    named.and_then(|name| signal_number(&name)).unwrap_or(SIGTERM)
}

/// The pod's failure, if its status already has the terminal phase Failed.
fn failed(object: &Object) -> Option<PodFailure> {
    let text = |name: &str| object.text(&format!("/status/{name}")).unwrap_or_default().to_owned();
    let failure =
        || PodFailure { reason: text("reason"), message: text("message"), grace_ms: None };
    (text("phase") == "Failed").then(failure)
}

/// Runs `work` on tokio's blocking pool.
pub(super) async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> T {
    match tokio::task::spawn_blocking(work).await {
        Ok(value) => value,
        // Propagate the panic.
        Err(error) => std::panic::resume_unwind(error.into_panic()),
    }
}

/// Marks the containers that ran under a dead shim as lost.
fn mark_lost(state: &mut State) {
    for container in state.containers.values_mut() {
        if exit_status(&container.phase).is_none() {
            container.phase = ContainerPhase::Lost { finished_ms: now_ms() };
        }
    }
}
