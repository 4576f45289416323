//! Telling the world: the pod's status, and events about it.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::Value;

use super::super::admission::Refusal;
use super::super::pod::conditions::OURS;
use super::super::pod::resize::{IN_PROGRESS, PENDING};
use super::super::pod::status::{Known, refused, status};
use super::super::pod::support::unsupported;
use super::super::probes::Answer;
use super::exits::has_unreported_exit;
use super::hooks::{Done, Moment};
use super::probing::Verdict;
use super::{Worker, now_ms};
use api::kinds::{POD, RUNTIME_CLASS};
use api::validate::error::list;
use api::{Key, Object, Status};
use client::view::ObjectRef;
use client::{Severity, Source};
use registry::Part;

impl Worker {
    /// Writes the status if it differs from the last one written.
    pub(super) async fn tell(&mut self) {
        if !self.told.borrow().gone {
            let new = self.picture();
            self.write(new).await;
        }
    }

    /// The status of the pod. A container whose exit code is not known yet is at least not ready.
    fn picture(&self) -> Value {
        let exited = |id: &str| self.state.containers.get(id).is_some_and(has_unreported_exit);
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
        let known = Known {
            uid: &self.uid,
            name: &name,
            spec: &spec,
            wish: &self.wish,
            state: &self.state,
            memory: &self.memory,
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
        let mut status = status(&known, &last);
        self.describe_resize(&mut status);
        status
    }

    /// Says why this pod does not run here, if it does not: it does not fit, which ends it, or it uses
    /// what this node does not honour, for which it waits.
    pub(super) async fn refuse(&mut self) -> bool {
        let refusal = self.told.borrow().refusal.clone();
        let spec = self.object.get("/spec").unwrap_or(&Value::Null);
        let mut unknown = unsupported(spec, self.shared.selinux);
        let runtime = self.foreign_runtime().await;
        unknown.extend(runtime.clone().unwrap_or_else(|status| Some(status.message)));
        let (phase, prefix, refusal) = if let Some(refusal) = refusal {
            ("Failed", "Pod was rejected: ", refusal)
        } else if unknown.is_empty() {
            return false;
        } else {
            let message = format!("this node does not honour yet: {}", unknown.join(", "));
            ("Pending", "", Refusal { reason: "UnsupportedFields".to_owned(), message })
        };
        let message = format!("{prefix}{}", refusal.message);
        let generation = self.object.generation();
        let new = refused(&self.written, phase, &refusal.reason, &message, generation);
        if new != self.written && !self.retry {
            self.event(Severity::Warning, &refusal.reason, refusal.message);
        }
        self.shared.running.publish(&self.object, &self.state);
        self.write(new).await;
        self.retry |= runtime.is_err_and(|status| status.is_retryable());
        true
    }

    /// The handler that the pod's class asks for, unless that means plain Linux containers. A pod
    /// that asks for a sandbox must never run without one.
    async fn foreign_runtime(&self) -> Result<Option<String>, Status> {
        let class = self.object.text("/spec/runtimeClassName");
        let Some(class) = class.filter(|_| POD.strategy().ended(&self.object).is_none()) else {
            return Ok(None);
        };
        let class = self.shared.registry().get(&RUNTIME_CLASS, &Key::cluster(class)).await?;
        let handler = class.text("/handler").filter(|own| !["runc", "crun", "youki"].contains(own));
        Ok(handler.map(|handler| format!("the runtime handler {handler:?}")))
    }

    async fn write(&mut self, new: Value) {
        self.retry = false;
        // The node controller marks the pods of a silent node, and only their kubelet undoes that.
        let marked =
            self.object.condition("Ready").is_some_and(|it| it["reason"] == "NodeNotReady");
        if new == self.written && !marked {
            return;
        }
        let fields = new.as_object().cloned().unwrap_or_default();
        let uid = self.uid.clone();
        let change = |object: &mut Object| {
            if object.uid() != uid {
                return Err(Status::not_found(&POD, object.name()));
            }
            // What was said before and is not true any more.
            for stale in ["reason", "message"] {
                if !fields.contains_key(stale) {
                    object.remove(&format!("/status/{stale}"));
                }
            }
            for (name, value) in &fields {
                if name == "conditions" {
                    merge_conditions(object, list(value));
                } else {
                    object.set(&format!("/status/{name}"), value.clone());
                }
            }
            Ok(())
        };
        let shared = Arc::clone(&self.shared);
        match shared.registry().modify(&shared.actor, &POD, &self.key, Part::Status, change).await {
            Ok(object) => {
                self.written = new;
                // Newer than what the index told, or as new.
                if object.resource_version() > self.object.resource_version() {
                    self.object = Arc::new(object);
                }
            }
            // It was removed under our hands; the index will say so.
            Err(error) if error.is_not_found() => self.written = new,
            Err(error) => {
                logging::warn!(pod = %self.key, %error, "the pod's status cannot be written");
                self.retry = true;
            }
        }
    }

    /// Tells what a probe found, where it is worth telling.
    pub(super) fn judge(&self, verdict: &Verdict) {
        let probe = verdict.purpose.text();
        let (reason, text) = match &verdict.answer {
            Answer::Good => return,
            Answer::Doubtful(text) => ("ProbeWarning", format!("{probe} probe warning: {text}")),
            Answer::Bad(text) => ("Unhealthy", format!("{probe} probe failed: {text}")),
            Answer::Unasked(text) => (
                "Unhealthy",
                format!("{probe} probe errored and resulted in unknown state: {text}"),
            ),
        };
        self.event_of(self.name_of(&verdict.id), Severity::Warning, reason, text);
    }

    /// Tells how a hook ended, without its words: they may hold what events should not.
    pub(super) fn tell_hook(&self, done: &Done) {
        let (reason, text) = match (&done.outcome, done.moment) {
            (Ok(None), _) => return,
            (Ok(Some(notice)), _) => ("LifecycleHTTPFallback", notice.clone()),
            (Err(_), Moment::PostStart) => ("FailedPostStartHook", "PostStartHook failed".into()),
            (Err(_), Moment::PreStop) => ("FailedPreStopHook", "PreStopHook failed".into()),
        };
        if let Err(error) = &done.outcome {
            logging::info!(pod = %self.key, container = done.id, error, reason);
        }
        self.event_of(self.name_of(&done.id), Severity::Warning, reason, text);
    }

    /// Tells that a container waits before it starts again.
    pub(super) fn tell_back_off(&self, name: &str) {
        let namespace = self.key.namespace.as_deref().unwrap_or_default();
        let text = format!(
            "Back-off restarting failed container {name} in pod {}_{namespace}({})",
            self.key.name, self.uid
        );
        self.event_of(name, Severity::Warning, "BackOff", text);
    }

    fn name_of<'a>(&'a self, id: &'a str) -> &'a str {
        self.state.containers.get(id).map_or(id, |one| one.name.as_str())
    }

    /// An event about one container of the pod.
    pub(super) fn event_of(
        &self,
        container: &str,
        severity: Severity,
        reason: &str,
        message: String,
    ) {
        let init = self.wish.init.iter().any(|wanted| wanted.name == container);
        let list = match self.wish.find(container) {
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

/// Makes the node's own conditions as they are in `new`, and leaves those of others alone.
fn merge_conditions(pod: &mut Object, new: &[Value]) {
    for kind in OURS.into_iter().chain([PENDING, IN_PROGRESS]) {
        if let Some(condition) = new.iter().find(|one| one["type"] == kind) {
            pod.set_condition(condition.clone());
        } else if let Some(Value::Array(all)) = pod.as_value_mut().pointer_mut("/status/conditions")
        {
            all.retain(|one| one["type"] != kind);
        }
    }
}
