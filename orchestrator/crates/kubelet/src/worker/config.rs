//! The objects that a pod refers to, and the refresh of the volumes that project them.

use std::sync::Arc;
use std::time::Duration;

use super::super::pod::env::PodContext;
use super::super::pod::plan::FAILED_MOUNT;
use super::super::pod::references::{projections, references};
use super::super::pod::services;
use super::super::volumes::{self, VolumeError};
use super::start::CONFIG_ERROR;
use super::{Worker, now_ms, run_blocking};
use api::quantity::Quantity;
use api::{Key, Status};
use controller_runtime::Severity;
use controller_runtime::view::{ClusterTrustBundle, Service, Typed};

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

impl Worker {
    /// Collects the current data for this pod's environment variables and volumes.
    pub(super) async fn pod_context(&mut self) -> Result<PodContext, Status> {
        if self.references.is_none() {
            let spec = self.pod.spec.as_ref();
            let all = spec.map(references).unwrap_or_default();
            let namespace = self.key.namespace.as_deref().unwrap_or_default();
            self.references = Some(self.shared.configs.follow(namespace, all).await?);
        }
        self.renew_tokens().await;
        let certificates = self.renew_certificates().await;
        let trust_bundles = self.follow_trust_bundles().await?;
        let config = &self.shared.config;
        let allocatable = self.shared.allocatable();
        let of_node = |name: &str| allocatable.get(name).copied().unwrap_or(Quantity::ZERO);
        let mut context = PodContext {
            pod_ip: self.host_or_pod_address().map(|ip| ip.to_string()).unwrap_or_default(),
            host_ip: config.node_ip.to_string(),
            node_name: config.node_name.clone(),
            services: self.service_variables().await?,
            tokens: self.tokens.current(),
            certificates,
            trust_bundles,
            node_cpu_milli: of_node("cpu").milli(),
            node_memory: of_node("memory").units(),
            node_storage: of_node("ephemeral-storage").units(),
            ..PodContext::default()
        };
        if let Some(references) = &mut self.references {
            references.fill(&mut context);
        }
        Ok(context)
    }

    /// If the pod mounts ClusterTrustBundles: all of them, at least as recent as the pod.
    async fn follow_trust_bundles(&mut self) -> Result<Vec<Arc<ClusterTrustBundle>>, Status> {
        if self
            .pod
            .spec
            .iter()
            .flat_map(projections)
            .all(|part| part.cluster_trust_bundle.is_none())
        {
            return Ok(Vec::new());
        }
        let cache = self.shared.config.context.caches.get::<ClusterTrustBundle>();
        self.trust_bundles = Some(cache.revisions());
        let bundles = self.as_of_pod(None).await;
        bundles.ok_or_else(|| Status::unavailable("the ClusterTrustBundles have not been read yet"))
    }

    /// The objects of a namespace, or all, at least as recent as the pod. Without a master, those
    /// that are known; `None` if they were never read.
    async fn as_of_pod<T: Typed>(&self, namespace: Option<&str>) -> Option<Vec<Arc<T>>> {
        let caches = &self.shared.config.context.caches;
        let newest = Box::pin(caches.as_of(namespace, self.first_revision));
        match tokio::time::timeout(NEWEST_WAIT, newest).await {
            Ok(Ok(objects)) => Some(objects),
            _ if caches.get::<T>().revision() == 0 => None,
            _ => caches.as_of(namespace, 0).await.ok(),
        }
    }

    /// Variables of the Services that were made before the pod, and maybe of later ones.
    async fn service_variables(&self) -> Result<Vec<(String, String)>, Status> {
        let config = &self.shared.config;
        let cache = config.context.caches.get::<Service>();
        let links = self.pod.spec.as_ref().and_then(|spec| spec.enable_service_links);
        let namespace = self.key.namespace.as_deref().unwrap_or_default();
        let own = match links {
            Some(false) => Some(Vec::new()),
            _ => self.as_of_pod::<Service>(Some(namespace)).await,
        };
        // A static pod starts without a master.
        let mut visible =
            own.or_else(|| self.mirror.as_ref().map(|_| Vec::new())).ok_or_else(|| {
                let message =
                    "services have not yet been read at least once, cannot construct envvars";
                Status::unavailable(message)
            })?;
        let (home, name) = API_SERVICE;
        if !visible.iter().any(|service| service.meta.name == name) {
            let api = cache.get(&Key::namespaced(home, name));
            visible.push(api.unwrap_or_else(|| Arc::new(config.api_service())));
        }
        Ok(services::variables(visible.iter().map(AsRef::as_ref)).into_iter().collect())
    }

    /// Handles a change of an object that the pod refers to: retries the containers that wait for
    /// it, and updates the volumes.
    pub(super) async fn refresh(&mut self) {
        self.refresh_ms = None;
        let waits = self.plan_state.waits.values_mut();
        for wait in waits.filter(|wait| [FAILED_MOUNT, CONFIG_ERROR].contains(&wait.reason)) {
            wait.until_ms = 0;
        }
        if self.sandbox_ms.is_some() && self.desired_pod.deleting.is_none() {
            self.update_volumes().await;
        }
    }

    /// Updates the volumes of a running pod, or schedules a retry.
    pub(super) async fn update_volumes(&mut self) {
        let context = match self.pod_context().await {
            Ok(context) => context,
            Err(error) => {
                logging::warn!(pod = %self.key, %error, "the pod's volumes are not brought up to date");
                self.refresh_ms = Some(now_ms() + READ_RETRY_MS);
                return;
            }
        };
        if let Err(error) = self.set_up_volumes(&context).await {
            self.event(Severity::Warning, FAILED_MOUNT, error.to_string());
            self.refresh_ms = Some(now_ms() + SET_UP_RETRY_MS);
        }
    }

    /// Creates the pod's volumes and writes their content.
    pub(super) async fn set_up_volumes(&self, context: &PodContext) -> Result<(), VolumeError> {
        let (pod, dir, shim) = (self.pod.clone(), self.dir.clone(), self.state.pid);
        let (context, metrics) = (context.clone(), self.shared.volumes.clone());
        run_blocking(move || volumes::set_up(&pod, &dir, &context, shim, &metrics)).await
    }
}
