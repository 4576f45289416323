//! Writing the pod's status, and emitting events about it.

use std::collections::BTreeMap;
use std::sync::Arc;

use jiff::Timestamp;
use serde_json::{Value, json};

use super::super::admission::Rejection;
use super::super::eviction::LOW_ON_RESOURCE;
use super::super::pod::conditions::KUBELET_CONDITIONS;
use super::super::pod::plan::PodFailure;
use super::super::pod::resize::{IN_PROGRESS, PENDING};
use super::super::pod::status::{StatusInput, refused, status};
use super::super::pod::support::unsupported;
use super::super::probes::ProbeResult;
use super::exits::has_unreported_exit;
use super::hooks::{HookResult, HookType};
use super::probing::ProbeUpdate;
use super::{Worker, now_ms, shutdown};
use api::kinds::{POD, RUNTIME_CLASS};
use api::lifecycle::Subresource;
use api::validate::error::list;
use api::{Key, Object, Status, time};
use controller_runtime::view::ObjectRef;
use controller_runtime::{Severity, Source};

impl Worker {
    /// Writes the status if it differs from the last one written.
    pub(super) async fn write_status(&mut self) {
        if !self.updates.borrow().gone {
            let new = self.build_status();
            self.time_start(&new);
            self.commit_status(new).await;
        } else if self.mirror.is_some() {
            Box::pin(self.terminate_mirror()).await;
        }
    }

    /// The status of the pod. A container whose exit code is not known yet is at least not ready.
    pub(super) fn build_status(&self) -> Value {
        // One that was stopped for a new image stays ready until its successor runs.
        let exited = |id: &str| {
            self.state.containers.get(id).is_some_and(|container| {
                has_unreported_exit(container) && !self.image_changed(&container.name)
            })
        };
        let host_ip = self.shared.config.node_ip.to_string();
        let address = self.host_or_pod_address().map(|address| address.to_string());
        let spec = self.pod.spec.clone().unwrap_or_default();
        let name =
            format!("{}_{}", self.key.name, self.key.namespace.as_deref().unwrap_or_default());
        let messages: BTreeMap<String, String> = self
            .messages
            .iter()
            .filter(|(_, text)| !text.is_empty())
            .map(|(id, text)| (id.clone(), text.clone()))
            .collect();
        let input = StatusInput {
            uid: &self.uid,
            name: &name,
            spec: &spec,
            wish: &self.desired_pod,
            state: &self.state,
            memory: &self.plan_state,
            sandbox: self.sandbox_ms.is_some(),
            ready: &|id| self.probes.ready(id) && !exited(id),
            started: &|id| self.probes.started(id),
            starting: &|id| self.hooks.is_starting(id),
            messages: &messages,
            pod_ip: address.as_deref(),
            host_ip: &host_ip,
            generation: self.generation(),
            now_ms: now_ms(),
        };
        // Others write conditions too, readiness gates among them.
        let mut last = self.written.clone();
        last["conditions"] = self.object.items("/status/conditions").into();
        let mut status = status(&input, &last);
        self.describe_resize(&mut status);
        status
    }

    /// Returns whether the pod cannot run here, and reports why: rejection by admission fails it,
    /// unsupported fields keep it Pending.
    pub(super) async fn reject_if_unrunnable(&mut self) -> bool {
        let rejection = self.updates.borrow().rejection.clone();
        let spec = self.object.get("/spec").unwrap_or(&Value::Null);
        let mut unknown = unsupported(spec, self.shared.selinux);
        let runtime = self.unsupported_runtime().await;
        unknown.extend(runtime.clone().unwrap_or_else(|status| Some(status.message)));
        let (phase, prefix, rejection) = if let Some(rejection) = rejection {
            ("Failed", "Pod was rejected: ", rejection)
        } else if unknown.is_empty() {
            return false;
        } else {
            let message = format!("this node does not honour yet: {}", unknown.join(", "));
            ("Pending", "", Rejection { reason: "UnsupportedFields".to_owned(), message })
        };
        let message = format!("{prefix}{}", rejection.message);
        let generation = self.object.generation();
        let new = refused(&self.written, phase, &rejection.reason, &message, generation);
        if new != self.written && !self.retry {
            self.event(Severity::Warning, &rejection.reason, rejection.message);
        }
        self.shared.running.publish(&self.object, &self.state);
        self.commit_status(new).await;
        self.retry |= runtime.is_err_and(|status| status.is_retryable());
        true
    }

    /// The handler of the pod's RuntimeClass, unless it means plain Linux containers. A pod that
    /// asks for a sandboxed runtime must never run without one.
    async fn unsupported_runtime(&self) -> Result<Option<String>, Status> {
        let class = self.object.text("/spec/runtimeClassName");
        let Some(class) = class.filter(|_| POD.scheme().terminal_phase(&self.object).is_none())
        else {
            return Ok(None);
        };
        let class = self.last_known.get(&RUNTIME_CLASS, &Key::cluster(class)).await?;
        let handler = class.text("/handler").filter(|own| !["runc", "crun", "youki"].contains(own));
        Ok(handler.map(|handler| format!("the runtime handler {handler:?}")))
    }

    async fn commit_status(&mut self, new: Value) {
        self.retry = false;
        if self.mirror.is_some() {
            return Box::pin(self.commit_static_status(new)).await;
        }
        // The node controller marks the pods of an unresponsive node not ready, and only their
        // kubelet undoes that.
        let marked =
            self.object.condition("Ready").is_some_and(|it| it["reason"] == "NodeNotReady");
        if new == self.written && !marked {
            return;
        }
        let uid = self.uid.clone();
        let change = |object: &mut Object| {
            if object.uid() != uid {
                return Err(Status::not_found(&POD, object.name()));
            }
            merge_status(object, &new);
            mark_disruption(object, self.plan_state.failed.as_ref());
            Ok(())
        };
        let shared = Arc::clone(&self.shared);
        let backend = shared.backend();
        let written = tokio::select! {
            written = backend.modify(&shared.actor, &POD, &self.key, Subresource::Status, change) => written,
            () = shared.shutdown_write_timeout() => Err(Status::timeout("the node is shutting down")),
        };
        match written {
            Ok(object) => {
                (self.written, self.failed_writes) = (new, 0);
                // The write's result may be newer than the last update from the watch.
                if object.resource_version() > self.object.resource_version() {
                    self.object = Arc::new(object);
                }
            }
            // The pod was deleted meanwhile; the watch will report that.
            Err(error) if error.is_not_found() => self.written = new,
            Err(error) => {
                self.write_failed(&error, "the pod's status cannot be written");
                self.retry = true;
            }
        }
    }

    /// Emits an event for a probe result other than success.
    pub(super) fn report_probe(&self, update: &ProbeUpdate) {
        let probe = update.probe_type.text();
        let (reason, text) = match &update.result {
            ProbeResult::Success => return,
            ProbeResult::Warning(text) => {
                ("ProbeWarning", format!("{probe} probe warning: {text}"))
            }
            ProbeResult::Failure(text) => ("Unhealthy", format!("{probe} probe failed: {text}")),
            ProbeResult::Unknown(text) => (
                "Unhealthy",
                format!("{probe} probe errored and resulted in unknown state: {text}"),
            ),
        };
        self.container_event(self.name_of(&update.id), Severity::Warning, reason, text);
    }

    /// Emits an event for a failed hook or an HTTP fallback. The hook's output is only logged: it
    /// may hold data that must not appear in events.
    pub(super) fn report_hook(&self, done: &HookResult) {
        let (reason, text) = match (&done.outcome, done.hook_type) {
            (Ok(None), _) => return,
            (Ok(Some(notice)), _) => ("LifecycleHTTPFallback", notice.clone()),
            (Err(_), HookType::PostStart) => ("FailedPostStartHook", "PostStartHook failed".into()),
            (Err(_), HookType::PreStop) => ("FailedPreStopHook", "PreStopHook failed".into()),
        };
        if let Err(error) = &done.outcome {
            logging::info!(pod = %self.key, container = done.id, error, reason);
        }
        self.container_event(self.name_of(&done.id), Severity::Warning, reason, text);
    }

    /// Emits the `BackOff` event for a container that waits to be restarted.
    pub(super) fn report_back_off(&self, name: &str) {
        let namespace = self.key.namespace.as_deref().unwrap_or_default();
        let text = format!(
            "Back-off restarting failed container {name} in pod {}_{namespace}({})",
            self.key.name, self.uid
        );
        self.container_event(name, Severity::Warning, "BackOff", text);
    }

    fn name_of<'a>(&'a self, id: &'a str) -> &'a str {
        self.state.containers.get(id).map_or(id, |one| one.name.as_str())
    }

    /// An event about one container of the pod.
    pub(super) fn container_event(
        &self,
        container: &str,
        severity: Severity,
        reason: &str,
        message: String,
    ) {
        let init = self.desired_pod.init.iter().any(|desired| desired.name == container);
        let list = match self.desired_pod.find(container) {
            Some(_) if init => "initContainers",
            Some(_) => "containers",
            None => "ephemeralContainers",
        };
        self.event_at(&format!("spec.{list}{{{container}}}"), severity, reason, message);
    }

    /// An event about the pod as a whole.
    pub(super) fn event(&self, severity: Severity, reason: &str, message: String) {
        self.event_at("", severity, reason, message);
    }

    fn event_at(&self, field: &str, severity: Severity, reason: &str, message: String) {
        let about = ObjectRef {
            kind: POD.clone(),
            key: self.key.clone(),
            uid: self.uid.clone(),
            revision: self.object.resource_version().unwrap_or(0),
        };
        let source = Source { component: "kubelet", host: &self.shared.config.node_name, field };
        self.shared.config.context.events.report_from(source, &about, severity, reason, message);
    }
}

/// Sets the kubelet's fields of a pod's status, and leaves all others alone.
pub(super) fn merge_status(pod: &mut Object, new: &Value) {
    // Remove a reason and message that no longer apply.
    for stale in ["reason", "message"].into_iter().filter(|name| new.get(name).is_none()) {
        pod.remove(&format!("/status/{stale}"));
    }
    for (name, value) in new.as_object().into_iter().flatten() {
        if name == "conditions" {
            merge_conditions(pod, list(value));
        } else {
            pod.set(&format!("/status/{name}"), value.clone());
        }
    }
}

/// Sets `DisruptionTarget` if the pod fails for the node's pressure or shutdown. By it a Job's
/// failure policy tells these from the pod's own faults, such as exceeding its storage limit.
fn mark_disruption(pod: &mut Object, failure: Option<&PodFailure>) {
    let is_the_nodes = |why: &&str| why.starts_with(LOW_ON_RESOURCE) || *why == shutdown::MESSAGE;
    let Some(message) = failure.map(|it| it.message.as_str()).filter(is_the_nodes) else { return };
    if pod.condition("DisruptionTarget").is_none_or(|known| known["status"] != "True") {
        pod.set_condition(json!({
            "type": "DisruptionTarget", "status": "True", "reason": "TerminationByKubelet",
            "message": message, "observedGeneration": pod.generation(),
            "lastProbeTime": null, "lastTransitionTime": time::seconds(Timestamp::now()),
        }));
    }
}

/// Sets the kubelet's conditions to those in `new`, and leaves all others alone.
fn merge_conditions(pod: &mut Object, new: &[Value]) {
    for kind in KUBELET_CONDITIONS.into_iter().chain([PENDING, IN_PROGRESS]) {
        if let Some(condition) = new.iter().find(|one| one["type"] == kind) {
            pod.set_condition(condition.clone());
        } else if let Some(Value::Array(all)) = pod.as_value_mut().pointer_mut("/status/conditions")
        {
            all.retain(|one| one["type"] != kind);
        }
    }
}
