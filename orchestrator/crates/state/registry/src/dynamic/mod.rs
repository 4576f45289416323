//! Dynamic admission in the write path (see [`api::admission`]).
//!
//! A *hook* is a webhook or a policy with its binding. Admission is part of the registry, so hooks
//! see the writes of components as well as those of clients. Mutating hooks run one after another
//! before validation, and are reinvoked if they ask for it. Validating hooks run afterwards, the
//! webhooks among them concurrently. No hook sees policies and bindings, and only policies see the
//! configurations of webhooks, so a broken hook can always be removed.

mod audit;
mod call;
mod config;
mod policy;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::future::join_all;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::sync::OnceCell;

use self::audit::Invocation;
pub(super) use self::config::HookCache;
use self::config::Hooks;
use super::client_request::ClientRequest;
use super::write::Write;
use super::{Actor, DeleteOptions, Registry, Subresource, Warnings, WriteOptions};
use api::admission::{Action, Attributes, Hook, Pass};
use api::cel::Authorizer;
use api::kinds::{ADMISSION_GROUP, LEASE, NAMESPACE, NODE};
use api::{Key, Kind, Object, Status, lifecycle};

/// The admission of one request. Its objects are in the request's API version.
pub(super) struct Admission<'a> {
    registry: &'a Registry,
    actor: &'a Actor,
    hooks: Arc<Hooks>,
    attributes: Attributes<'a>,
    namespace: Option<&'a str>,
    /// `CreateOptions` and the like.
    options: Value,
    warnings: &'a Warnings,
    versions: Vec<Kind>,
    namespace_object: OnceCell<Object>,
    authorizer: Authorizer,
    /// For the audit log.
    failures: Mutex<Vec<Value>>,
}

/// The progress of a request through the two rounds of mutating hooks.
#[derive(Default)]
pub(super) struct Rounds {
    finished: usize,
    /// The hooks that allow reinvocation and have seen the current object.
    invoked: Vec<usize>,
    /// The hooks of the second round.
    again: BTreeSet<usize>,
}

impl Rounds {
    pub(super) fn has_next(&self) -> bool {
        self.finished == 0 || (self.finished == 1 && !self.again.is_empty())
    }

    /// Notes that a hook or a built-in plugin has changed the object.
    pub(super) fn note_change(&mut self) {
        self.again.extend(self.invoked.drain(..));
    }
}

/// Whether the kind's objects are policies, their bindings, or webhook configurations.
pub(super) fn configures_hooks(kind: &Kind) -> bool {
    kind.group == ADMISSION_GROUP
}

pub(super) fn is_policy_or_binding(kind: &Kind) -> bool {
    configures_hooks(kind) && !kind.kind.ends_with("WebhookConfiguration")
}

/// Patches and expressions count on Go's `resources: {}` and the like.
fn with_zero_values(mut object: Object) -> Object {
    crate::protobuf::as_go_writes(object.as_value_mut());
    object
}

fn is_conditional_policy(hook: &Hook) -> bool {
    matches!(&hook.action, Action::Policy(policy) if policy.spec["matchConditions"].is_array())
}

/// Whether a write passes although a policy or webhook cannot be decoded. The API server must get
/// through its start, or nobody could delete the damaged object, and nodes must not look dead.
fn keeps_cluster_running(actor: &Actor, kind: &Kind) -> bool {
    let is_heartbeat = actor.node().is_some() && (*kind == *NODE || *kind == *LEASE);
    is_heartbeat || actor.user == "system:apiserver" || configures_hooks(kind)
}

impl<'a> Write<'a> {
    /// Begins admission; `None` if no hook's rules can match, which is the cheap path of most
    /// writes.
    pub(super) async fn admission(
        &self,
        operation: &'static str,
        subresource: &'a str,
        key: &'a Key,
    ) -> Result<Option<Box<Admission<'a>>>, Status> {
        let Self { registry, actor, kind, options, .. } = *self;
        if is_policy_or_binding(kind) || !registry.calls_hooks {
            return Ok(None);
        }
        let hooks = registry.hooks().await?;
        if let Some(why) = &hooks.refusal
            && !keeps_cluster_running(actor, kind)
        {
            return Err(Status::internal(why));
        }

        let attributes = Attributes { kind, subresource, operation, name: &key.name };
        let mut all = hooks.mutating.iter().chain(&hooks.validating);
        Ok(all.any(|hook| hook.criteria[0].may_match(&attributes)).then(|| {
            Box::new(Admission {
                registry,
                actor,
                hooks,
                attributes,
                namespace: if *kind == *NAMESPACE {
                    Some(&key.name)
                } else {
                    key.namespace.as_deref()
                },
                options: describe(operation, options),
                warnings: &options.warnings,
                versions: registry.versions(kind),
                namespace_object: OnceCell::new(),
                authorizer: Authorizer::default(),
                failures: Mutex::default(),
            })
        }))
    }
}

impl Write<'_> {
    /// Refuses the deletion of a stored object if a hook does.
    pub(super) async fn admit_delete(
        &self,
        key: &Key,
        stored: &Object,
        options: &DeleteOptions,
    ) -> Result<(), Status> {
        let Some(mut admission) = self.admission("DELETE", "", key).await? else { return Ok(()) };
        let more = json!({
            "gracePeriodSeconds": options.grace_period_seconds,
            "propagationPolicy": options.propagation.map(|policy| format!("{policy:?}")),
        });
        json_patch::merge(&mut admission.options, &more);
        let old = self.registry.present(self.kind, stored.clone()).await?;
        admission.mutate(Some(&old), None).await?;
        admission.validate(Some(&old), None).await
    }
}

fn describe(operation: &str, options: &WriteOptions) -> Value {
    let kind = match operation {
        "CREATE" => "CreateOptions",
        "UPDATE" => "UpdateOptions",
        "DELETE" => "DeleteOptions",
        _ => return Value::Null,
    };
    let mut described = json!({"apiVersion": "meta.k8s.io/v1", "kind": kind});
    if options.dry_run {
        described["dryRun"] = json!(["All"]);
    }

    // The options of a client's write always name a manager: by default that of its `User-Agent`.
    let more = match ClientRequest::current() {
        Some(sent) if options.field_manager.is_some() => {
            json!({"fieldManager": sent.field_manager, "fieldValidation": sent.field_validation})
        }
        _ => json!({"fieldManager": options.field_manager}),
    };
    json_patch::merge(&mut described, &more);
    described
}

impl Registry {
    /// Runs admission on a sub-resource's object that is not stored: a Binding, an Eviction, the
    /// options of a connection.
    #[tasks::boxed]
    pub async fn admit_subresource(
        &self,
        actor: &Actor,
        kind: &Kind,
        key: &Key,
        subresource: &str,
        sent: Object,
        options: &WriteOptions,
    ) -> Result<Object, Status> {
        let write = Write { registry: self, actor, kind, subresource: Subresource::Main, options };
        let operation = if sent.kind().ends_with("Options") { "CONNECT" } else { "CREATE" };
        let Some(admission) = write.admission(operation, subresource, key).await? else {
            return Ok(sent);
        };
        let sent = admission.mutate(None, Some(&sent)).await?.unwrap_or(sent);
        admission.validate(None, Some(&sent)).await?;
        Ok(sent)
    }
}

impl Admission<'_> {
    /// Runs the mutating hooks; returns the new object if they changed it.
    pub(super) async fn mutate(
        &self,
        old: Option<&Object>,
        new: Option<&Object>,
    ) -> Result<Option<Object>, Status> {
        let mut mutated = None;
        let mut rounds = Rounds::default();
        while rounds.has_next() {
            let changed = self.mutate_round(&mut rounds, old, mutated.as_ref().or(new)).await?;
            mutated = changed.or(mutated);
        }
        Ok(mutated)
    }

    /// One round of [`Self::mutate`].
    pub(super) async fn mutate_round(
        &self,
        rounds: &mut Rounds,
        old: Option<&Object>,
        new: Option<&Object>,
    ) -> Result<Option<Object>, Status> {
        let round = rounds.finished;
        let first_webhook = self.hooks.mutating.len() - self.hooks.configuration_names.len();
        let mut mutated = None;
        let mut passes = BTreeMap::<Option<String>, Pass>::new();
        for (nth, hook) in self.hooks.mutating.iter().enumerate() {
            let is_skipped = round > 0 && !rounds.again.contains(&nth);
            if is_skipped && !is_conditional_policy(hook) {
                continue;
            }
            let current = mutated.as_ref().or(new);
            let Some(call) = Box::pin(self.call(hook, old, current)).await? else { continue };
            let pass = passes.entry(call.kind.map(|kind| kind.version.clone())).or_default();
            if is_skipped {
                Box::pin(call.skip(pass)).await;
                continue;
            }

            let invocation = Invocation { round, index: nth.saturating_sub(first_webhook) };
            if let Some(changed) = Box::pin(call.mutate(invocation, pass)).await? {
                mutated = Some(changed);
                rounds.note_change();
            }
            rounds.invoked.extend(hook.reinvoked.then_some(nth));
        }
        rounds.finished += 1;

        if let Some(warning) = mutated.as_mut().and_then(lifecycle::dedup_mutated_owner_references)
        {
            self.warnings.add(warning);
        }
        Ok(mutated)
    }

    /// Runs the validating hooks, and fails if one denies the request.
    pub(super) async fn validate(
        &self,
        old: Option<&Object>,
        new: Option<&Object>,
    ) -> Result<(), Status> {
        // Every policy warns and audits, also after another has refused.
        let mut webhooks = Vec::new();
        let mut verdict = Ok(());
        for hook in &self.hooks.validating {
            let Some(call) = Box::pin(self.call(hook, old, new)).await? else { continue };
            match &hook.action {
                Action::Policy(policy) => {
                    verdict = verdict.and(Box::pin(call.validate_by(policy)).await)
                }
                Action::Webhook(_) => {
                    let invocation = Invocation { round: 0, index: webhooks.len() };
                    webhooks.push(async move { call.review(false, invocation).await });
                }
            }
        }
        verdict?;
        join_all(webhooks).await.into_iter().try_for_each(|outcome| outcome.map(drop))
    }

    /// The version in which a hook wants to see this request, if its rules and selectors match.
    async fn matches(
        &self,
        hook: &Hook,
        old: Option<&Object>,
        new: Option<&Object>,
    ) -> Result<Option<&Kind>, Status> {
        if configures_hooks(self.attributes.kind) && matches!(hook.action, Action::Webhook(_)) {
            return Ok(None);
        }

        let mut first = None;
        for criteria in &hook.criteria {
            let selected = match self.attributes.operation {
                // The options of a connection cannot have labels.
                "CONNECT" => criteria.objects.is_everything(),
                _ => old.into_iter().chain(new).any(|object| criteria.objects.matches(object)),
            };
            if !selected {
                return Ok(None);
            }
            let Some(version) = criteria.version(&self.attributes, &self.versions) else {
                return Ok(None);
            };

            if !criteria.namespaces.is_everything() {
                let namespace = if *version == *NAMESPACE {
                    if self.attributes.subresource.is_empty() { new.or(old) } else { old }
                } else {
                    self.namespace_object().await?
                };
                if namespace.is_some_and(|namespace| !criteria.namespaces.matches(namespace)) {
                    return Ok(None);
                }
            }
            first.get_or_insert(version);
        }
        Ok(first)
    }

    async fn namespace_object(&self) -> Result<Option<&Object>, Status> {
        if !self.attributes.kind.namespaced {
            return Ok(None);
        }
        let Some(name) = self.namespace else { return Ok(None) };

        let key = Key::cluster(name);
        self.namespace_object
            .get_or_try_init(|| async {
                self.registry.get(&NAMESPACE, &key).await.map(with_zero_values)
            })
            .await
            .map(Some)
    }

    fn forbidden(&self, why: &str) -> Status {
        Status::forbidden(self.attributes.kind, self.attributes.name, why)
    }
}
