//! Sets up a pod's volumes, and keeps them up to date with the objects that they project.

use std::sync::Arc;
use std::time::Duration;

use jiff::SignedDuration;
use k8s_openapi::api::core::v1::PodSpec;
use tokio::sync::watch;

use super::certificates::Certificates;
use super::clock::now_ms;
use super::start_error::CONFIG_ERROR;
use super::tokens::Tokens;
use super::{ManagedPod, Sandbox};
use crate::configs::References;
use crate::pod::plan::{FAILED_MOUNT, PlanState};
use api::quantity::Quantity;
use api::{Key, Status};
use controller_runtime::Severity;
use controller_runtime::view::{ClusterTrustBundle, Service, Typed};
use pod_spec::env::PodContext;
use pod_spec::references::{projections, references};
use pod_spec::services;
use pod_volumes::persistent::{self, Claimed};
use pod_volumes::{MountNamespace, VolumeError, pod_folder};
use tasks::run_blocking;

/// The Service by which pods find the API, whatever their namespace.
const API_SERVICE: (&str, &str) = ("default", "kubernetes");
/// How long a container waits for the newest Services or trust bundles before it starts with those
/// that are known.
const NEWEST_WAIT: Duration = Duration::from_secs(2);
/// Retry interval after the objects that a running pod refers to could not be read.
const READ_RETRY_MS: i64 = 5_000;
/// Retry interval after a running pod's volumes could not be updated. A change of their sources
/// retries at once.
const SET_UP_RETRY_MS: i64 = 120_000;

/// The sources of one pod's volumes and environment variables.
#[derive(Default)]
pub(super) struct VolumeManager {
    /// ConfigMaps and Secrets, from the first time a container is started.
    references: Option<References>,
    tokens: Tokens,
    /// Notifies when another key signs tokens.
    token_key: Option<watch::Receiver<String>>,
    certificates: Certificates,
    /// Notifies when trust bundles may have changed, if the pod mounts any.
    trust_bundles: Option<watch::Receiver<i64>>,
    /// Notifies a pod that waits for volumes when a CSI driver has published one.
    published: Option<watch::Receiver<()>>,
    /// Notifies when the pod needs its folder for node agents.
    folder_wanted: Option<watch::Receiver<bool>>,
    /// The pod's folder in `/var/lib/kubelet/pods` shows all its volumes.
    has_folder: bool,
    /// When volumes that could not be brought up to date are tried again.
    refresh_ms: Option<i64>,
}

impl VolumeManager {
    /// Collects the current data for this pod's environment variables and volumes.
    pub(super) async fn pod_context(
        &mut self,
        pod: &ManagedPod,
        sandbox: &Sandbox,
    ) -> Result<PodContext, Status> {
        self.folder_wanted
            .get_or_insert_with(|| pod.shared().volumes.csi.folders_wanted.subscribe());
        if self.references.is_none() {
            let all = references(pod.spec());
            self.references =
                Some(pod.shared().cluster.configs.follow(pod.namespace(), all).await?);
        }

        self.token_key.get_or_insert_with(|| pod.shared().config.rotated.token_key.subscribe());
        self.tokens.renew(pod).await;
        let due_ms = self.certificates.renew(pod).await;
        self.refresh_ms = self.refresh_ms.into_iter().chain(due_ms).min();
        let trust_bundles = self.follow_trust_bundles(pod).await?;

        let config = &pod.shared().config;
        let allocatable = pod.shared().allocatable();
        let of_node = |name: &str| allocatable.get(name).copied().unwrap_or(Quantity::ZERO);
        let mut context = PodContext {
            pod_ip: sandbox.pod_ip(pod).map(|ip| ip.to_string()).unwrap_or_default(),
            host_ip: sandbox.host_ip(pod).to_string(),
            node_name: config.node_name.clone(),
            services: service_variables(pod).await?,
            tokens: self.tokens.current(),
            certificates: self.certificates.current(),
            trust_bundles,
            node_cpu_milli: of_node("cpu").milli(),
            node_memory: of_node("memory").units(),
            node_storage: of_node("ephemeral-storage").units(),
            ..PodContext::default()
        };
        if let Some(references) = &mut self.references {
            references.fill(&mut context, pod.is_terminating());
        }
        Ok(context)
    }

    /// If the pod mounts ClusterTrustBundles: all of them, at least as recent as the pod.
    async fn follow_trust_bundles(
        &mut self,
        pod: &ManagedPod,
    ) -> Result<Vec<Arc<ClusterTrustBundle>>, Status> {
        if projections(pod.spec()).all(|projection| projection.cluster_trust_bundle.is_none()) {
            return Ok(Vec::new());
        }

        let cache = pod.shared().cluster.context.caches.get::<ClusterTrustBundle>();
        self.trust_bundles = Some(cache.revisions());
        let bundles = as_of_pod(pod, None).await;
        bundles.ok_or_else(|| Status::unavailable("the ClusterTrustBundles have not been read yet"))
    }

    /// Mounts the pod's claims, and returns its spec with paths of the node in their place.
    pub(super) async fn mount_claims(
        &mut self,
        pod: &ManagedPod,
        sandbox: &mut Sandbox,
    ) -> Result<PodSpec, VolumeError> {
        // The subscription stays only if a volume is not ready: its driver then wakes the worker.
        self.published = Some(pod.shared().volumes.csi.changes());
        let claimed =
            persistent::resolve(&pod.shared().volumes, pod.last_known(), pod.object()).await?;
        self.published = None;

        sandbox.mount_shares(pod, persistent::shares(&claimed))?;
        self.has_folder = fill_folder(pod, sandbox.mounts(pod), &claimed).await;

        let spec = pod.spec().clone();
        let dir = pod.dir().to_owned();
        let uid = pod.uid().to_owned();
        let metrics = pod.shared().volumes.metrics.clone();
        let namespace = sandbox.mounts(pod);
        run_blocking(move || {
            let spec = persistent::substitute(spec, &claimed, &dir, &metrics)?;
            persistent::report_mounted(&claimed, &uid, &dir, namespace, &metrics);
            Ok(spec)
        })
        .await
    }

    /// Takes over the volumes of a pod that an earlier kubelet started.
    pub(super) async fn adopt(
        &mut self,
        pod: &ManagedPod,
        sandbox: &Sandbox,
        plan_state: &mut PlanState,
    ) {
        if let Err(error) = pod.shared().volumes.csi.prepare_for(pod.spec()) {
            logging::warn!(pod = %pod.key(), %error, "the kubelet's directory cannot be prepared");
        }

        // Drivers go on expanding and republishing. A failure shows when a container starts.
        let claimed = persistent::resolve(&pod.shared().volumes, pod.last_known(), pod.object());
        let claimed = claimed.await.unwrap_or_default();
        let namespace = sandbox.mounts(pod);
        persistent::report_mounted(
            &claimed,
            pod.uid(),
            pod.dir(),
            namespace,
            &pod.shared().volumes.metrics,
        );

        // ConfigMaps and Secrets may have changed while no kubelet ran.
        self.refresh(pod, sandbox, plan_state).await;
    }

    /// Waits for a reason to [`Self::refresh`]. Cancel safe.
    pub(super) async fn changed(&mut self) {
        let trust_bundles = async { self.trust_bundles.as_mut()?.changed().await.ok() };
        let published = async { self.published.as_mut()?.changed().await.ok() };
        let token_key = async { self.token_key.as_mut()?.changed().await.ok() };
        let folder_wanted = async { self.folder_wanted.as_mut()?.changed().await.ok() };
        let references = async {
            match &mut self.references {
                Some(references) => references.changed().await,
                None => std::future::pending().await,
            }
        };

        tokio::select! {
            () = references => {}
            Some(()) = self.certificates.changed() => {}
            Some(()) = trust_bundles => {}
            Some(()) = published => {}
            Some(()) = folder_wanted => {}
            Some(()) = token_key => self.tokens.make_all_due(),
        }
    }

    /// Makes a refresh due, which follows the objects that the spec names by then.
    pub(super) fn forget_references(&mut self) {
        self.references = None;
        self.refresh_ms = Some(0);
    }

    /// Makes retries and renewals due after a jump of the clock.
    pub(super) fn follow_clock(&mut self, jump: SignedDuration) {
        self.tokens.make_all_due();
        if jump.is_negative() {
            self.certificates.make_all_due();
        }
        if self.refresh_ms.is_some() {
            self.refresh_ms = Some(0);
        }
    }

    /// When [`Self::run_due`] has work.
    pub(super) fn due_ms(&self) -> Option<i64> {
        self.refresh_ms.into_iter().chain(self.tokens.due_ms()).min()
    }

    /// Runs the retries and renewals that are due.
    pub(super) async fn run_due(
        &mut self,
        pod: &ManagedPod,
        sandbox: &Sandbox,
        plan_state: &mut PlanState,
    ) {
        if self.refresh_ms.is_some_and(|at| at <= now_ms()) {
            self.refresh(pod, sandbox, plan_state).await;
        }
        if self.tokens.due_ms().is_some_and(|at| at <= now_ms()) {
            self.rotate_tokens(pod, sandbox).await;
        }
    }

    /// Replaces the tokens that are due in the volumes, also while the pod is terminating.
    async fn rotate_tokens(&mut self, pod: &ManagedPod, sandbox: &Sandbox) {
        if !sandbox.is_up() {
            self.tokens = Tokens::default();
            return;
        }

        let before = self.tokens.current();
        self.tokens.renew(pod).await;
        if self.tokens.current() != before {
            self.update(pod, sandbox).await;
        }
    }

    /// Handles a change of an object that the pod refers to: retries the containers that wait for
    /// it, and updates the volumes.
    pub(super) async fn refresh(
        &mut self,
        pod: &ManagedPod,
        sandbox: &Sandbox,
        plan_state: &mut PlanState,
    ) {
        self.refresh_ms = None;
        let waits = plan_state.waits.values_mut();
        for wait in waits.filter(|wait| [FAILED_MOUNT, CONFIG_ERROR].contains(&wait.reason)) {
            wait.until_ms = 0;
        }

        // A long grace period may span a rotation of the CA, so a terminating pod is updated too,
        // unless the masters may be stopping or no longer know the pod.
        if !sandbox.is_up() || pod.node_is_stopping() || pod.is_gone() {
            return;
        }
        self.update(pod, sandbox).await;
        if !pod.is_terminating() {
            Box::pin(self.catch_up_folder(pod, sandbox.mounts(pod))).await;
        }
    }

    /// Fills the folder in `/var/lib/kubelet/pods` of a pod that started before any node agent
    /// needed it.
    async fn catch_up_folder(&mut self, pod: &ManagedPod, namespace: MountNamespace) {
        if self.has_folder || !is_folder_wanted(pod) {
            return;
        }

        let claimed =
            persistent::resolve(&pod.shared().volumes, pod.last_known(), pod.object()).await;
        let is_filled = fill_folder(pod, namespace, claimed.as_deref().unwrap_or_default()).await;
        self.has_folder = is_filled && claimed.is_ok();
        if claimed.is_err() {
            self.refresh_ms = self.refresh_ms.into_iter().chain([now_ms() + READ_RETRY_MS]).min();
        }
    }

    /// Updates the volumes of a running pod, or schedules a retry.
    async fn update(&mut self, pod: &ManagedPod, sandbox: &Sandbox) {
        let context = match self.pod_context(pod, sandbox).await {
            Ok(context) => context,
            Err(error) => {
                logging::warn!(pod = %pod.key(), %error, "the pod's volumes are not brought up to date");
                self.refresh_ms = Some(now_ms() + READ_RETRY_MS);
                return;
            }
        };

        if let Err(error) = set_up(pod, sandbox, &context).await {
            // A pod's ConfigMaps and Secrets are often deleted together with it.
            if !pod.is_terminating() {
                pod.event(Severity::Warning, FAILED_MOUNT, error.to_string());
            }
            self.refresh_ms = Some(now_ms() + SET_UP_RETRY_MS);
        }
    }
}

/// Creates the pod's volumes and writes their content.
pub(super) async fn set_up(
    pod: &ManagedPod,
    sandbox: &Sandbox,
    context: &PodContext,
) -> Result<(), VolumeError> {
    let dir = pod.dir().to_owned();
    let metrics = pod.shared().volumes.metrics.clone();
    let namespace = sandbox.mounts(pod);
    let pod = pod.allocated().clone();
    let context = context.clone();
    run_blocking(move || pod_volumes::set_up(&pod, &dir, &context, namespace, &metrics)).await
}

fn is_folder_wanted(pod: &ManagedPod) -> bool {
    *pod.shared().volumes.csi.folders_wanted.borrow()
}

/// Shows the pod's volumes to node agents, if there are any. Returns whether it has. The pod runs
/// without that too.
async fn fill_folder(pod: &ManagedPod, namespace: MountNamespace, claimed: &[Claimed]) -> bool {
    if !is_folder_wanted(pod) {
        return false;
    }

    let mut entries = pod_folder::own_entries(pod.spec());
    entries.extend(persistent::entries(claimed));
    let folder = pod.shared().volumes.csi.root.pod_folder(pod.uid());
    let dir = pod.dir().to_owned();

    let _folders = pod.shared().volumes.csi.lock_to_fill().await;
    let filled = run_blocking(move || pod_folder::fill(&folder, &entries, &dir, namespace)).await;
    if let Err(error) = &filled {
        let text = format!("A volume is missing in /var/lib/kubelet/pods: {error}");
        pod.event(Severity::Warning, "FailedPodFolder", text);
    }
    filled.is_ok()
}

/// The objects of a namespace, or all, at least as recent as the pod. Without a master, those
/// that are known; `None` if they were never read.
async fn as_of_pod<T: Typed>(pod: &ManagedPod, namespace: Option<&str>) -> Option<Vec<Arc<T>>> {
    let caches = &pod.shared().cluster.context.caches;
    let newest = Box::pin(caches.as_of(namespace, pod.first_revision()));
    match tokio::time::timeout(NEWEST_WAIT, newest).await {
        Ok(Ok(objects)) => Some(objects),
        _ if caches.get::<T>().revision() == 0 => None,
        _ => caches.as_of(namespace, 0).await.ok(),
    }
}

/// Variables of the Services that were made before the pod, and maybe of later ones.
async fn service_variables(pod: &ManagedPod) -> Result<Vec<(String, String)>, Status> {
    let config = &pod.shared().config;
    let cache = pod.shared().cluster.context.caches.get::<Service>();
    let own = match pod.spec().enable_service_links {
        Some(false) => Some(Vec::new()),
        _ => as_of_pod::<Service>(pod, Some(pod.namespace())).await,
    };
    let mut visible = match own {
        Some(services) => services,
        // A static pod starts without a master.
        None if pod.is_static() => Vec::new(),
        None => {
            let message = "services have not yet been read at least once, cannot construct envvars";
            return Err(Status::unavailable(message));
        }
    };

    let (home, name) = API_SERVICE;
    if !visible.iter().any(|service| service.meta.name == name) {
        let api = cache.get(&Key::namespaced(home, name));
        visible.push(api.unwrap_or_else(|| Arc::new(config.api_service())));
    }
    Ok(services::variables(visible.iter().map(AsRef::as_ref)).into_iter().collect())
}
