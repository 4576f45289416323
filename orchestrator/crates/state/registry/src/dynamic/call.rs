//! One request as one hook sees it, and the call of a webhook.

use serde_json::{Value, json};

use super::audit::Invocation;
use super::{Admission, with_zero_values};
use crate::client_request::ClientRequest;
use crate::protobuf;
use api::admission::{Action, Attributes, Hook, Input, Pass, review};
use api::managed::{MANAGED_FIELDS, Managers};
use api::patch::{self, Patch};
use api::{Kind, Object, Status, decode, schema};

/// One invocation of a webhook or a policy, with the objects in the version that it matched.
pub(super) struct HookCall<'a> {
    pub(super) admission: &'a Admission<'a>,
    pub(super) hook: &'a Hook,
    /// The version of the objects; `None` for those of another kind, such as a Scale.
    pub(super) kind: Option<&'a Kind>,
    pub(super) new: Option<Object>,
    old: Option<Object>,
    /// The new object before Go's zero values were added.
    sent: Option<Object>,
    /// The `AdmissionRequest` without its objects.
    request: Value,
}

impl Admission<'_> {
    /// `None` if the hook does not match.
    pub(super) async fn call<'a>(
        &'a self,
        hook: &'a Hook,
        old: Option<&Object>,
        new: Option<&Object>,
    ) -> Result<Option<HookCall<'a>>, Status> {
        let Some(version) = self.matches(hook, old, new).await? else { return Ok(None) };
        let own = self.attributes.kind;
        let sent = new.or(old).expect("a request has an object");
        let kind = (sent.kind() == own.kind).then_some(version);
        let mut objects = [None, None];
        for (seen, object) in objects.iter_mut().zip([old, new]) {
            if let Some(object) = object {
                *seen =
                    Some(self.registry.convert(own, kind.unwrap_or(own), object.clone()).await?);
            }
        }
        let original = objects[1].clone();
        let [old, new] = objects.map(|object| object.map(with_zero_values));
        let request = self.request(version, sent, new.as_ref().or(old.as_ref()).unwrap_or(sent));
        let call = HookCall { admission: self, hook, kind, new, old, sent: original, request };
        let Action::Webhook(conditions) = &hook.action else { return Ok(Some(call)) };
        match self.evaluate(|| conditions.matches(call.input())).await? {
            Err(why) if !hook.fails_open => Err(self.forbidden(&why)),
            hold => Ok((hold == Ok(true)).then_some(call)),
        }
    }

    fn request(&self, version: &Kind, sent: &Object, seen: &Object) -> Value {
        let Attributes { kind, subresource, operation, name } = self.attributes;
        let gvr =
            |of: &Kind| json!({"group": of.group, "version": of.version, "resource": of.plural});
        let gvk = |of: &Object| {
            let (group, version) =
                of.api_version().split_once('/').unwrap_or_else(|| ("", of.api_version()));
            json!({"group": group, "version": version, "kind": of.kind()})
        };
        let mut request = json!({
            "kind": gvk(seen), "resource": gvr(version),
            "requestKind": gvk(sent), "requestResource": gvr(kind),
            "operation": operation, "userInfo": self.actor,
            "dryRun": self.options.get("dryRun").is_some(), "options": self.options,
        });

        let is_unnamed = ClientRequest::current().is_some_and(|client| client.deletes_collection);
        let texts = [
            ("subResource", subresource),
            ("requestSubResource", subresource),
            ("name", if is_unnamed { "" } else { name }),
            ("namespace", self.namespace.unwrap_or("")),
        ];
        for (field, text) in texts.into_iter().filter(|(_, text)| !text.is_empty()) {
            request[field] = text.into();
        }
        request
    }
}

impl HookCall<'_> {
    pub(super) fn input(&self) -> Input<'_> {
        Input {
            request: &self.request,
            object: self.new.as_ref(),
            old: self.old.as_ref(),
            namespace: None,
            params: None,
            authorizer: &self.admission.authorizer,
        }
    }

    /// The new object in the writer's version, if the hook changes it.
    pub(super) async fn mutate(
        self,
        invocation: Invocation,
        pass: &mut Pass,
    ) -> Result<Option<Object>, Status> {
        let mutated = match &self.hook.action {
            Action::Policy(policy) => self.mutate_by(policy, pass).await?,
            Action::Webhook(_) => self.mutate_by_webhook(invocation).await?,
        };
        let Admission { registry, attributes, .. } = self.admission;
        match (mutated.filter(|mutated| Some(mutated) != self.new.as_ref()), self.kind) {
            (Some(mut mutated), Some(kind)) => {
                if let (Some(sent), Some(seen)) = (&self.sent, &self.new) {
                    undo_go_encoding(sent.as_value(), seen.as_value(), mutated.as_value_mut());
                }
                registry.convert(kind, attributes.kind, mutated).await.map(Some)
            }
            (mutated, _) => Ok(mutated),
        }
    }

    async fn mutate_by_webhook(&self, invocation: Invocation) -> Result<Option<Object>, Status> {
        let configuration = &self.admission.hooks.configuration_names[invocation.index];
        let webhook = &self.hook.name;
        // A call that fails or denies is audited too.
        invocation.note_mutation(configuration, webhook, false);

        let operations = self.review(true, invocation).await?;
        let patched = self.patched(operations.clone())?;
        if patched.is_some() {
            invocation.note_patch(configuration, webhook, &operations);
            invocation.note_mutation(configuration, webhook, patched != self.new);
        }
        Ok(patched)
    }

    fn patched(&self, operations: Vec<Value>) -> Result<Option<Object>, Status> {
        match &self.new {
            _ if operations.is_empty() => Ok(None),
            Some(new) => {
                let patched =
                    patch::apply("", &self.with_nulls(new), &Patch::Json(operations.into()));
                self.normalize_mutated(new, patched.map_err(Status::internal)?).map(Some)
            }
            None => Err(Status::internal(format!(
                "admission webhook {:?} attempted to modify the object, which is not supported for \
                 this operation",
                self.hook.name
            ))),
        }
    }

    /// An object as a webhook gets it. Only [`Self::normalize_mutated`] could take the nulls out
    /// again, so the body of a sub-resource gets none.
    fn with_nulls(&self, object: &Object) -> Object {
        let mut object = object.clone();
        if let Some(kind) = self.kind {
            protobuf::unset::fill(kind, &mut object);
        }
        object
    }

    /// Checks, prunes and defaults a hook's result, as if the writer had sent it.
    pub(super) fn normalize_mutated(
        &self,
        before: &Object,
        mut after: Object,
    ) -> Result<Object, Status> {
        for field in ["/apiVersion", "/kind", "/metadata/namespace"] {
            after.copy(before, field);
        }
        if decode::is_too_deep(after.as_value()) {
            return Err(Status::internal("the mutated object is nested too deeply"));
        }
        if Managers::read(&after).is_none() {
            self.admission.warnings.add(format!(
                ".metadata.managedFields was in an invalid state after admission; this could be \
                 caused by an outdated mutating admission controller; please fix your requests: \
                 {:?} left an entry that cannot be decoded",
                self.hook.name
            ));
            after.copy(before, MANAGED_FIELDS);
        }
        if let Some(kind) = self.kind {
            schema::unknown_fields_of(kind, after.as_value_mut()).map_err(Status::internal)?;
            kind.scheme().set_defaults(&mut after);
        }
        Ok(after)
    }

    /// Calls the webhook, and returns the operations of its patch.
    pub(super) async fn review(
        &self,
        mutating: bool,
        invocation: Invocation,
    ) -> Result<Vec<Value>, Status> {
        let name = &self.hook.name;
        let (response, patch) = match self.exchange(mutating).await {
            Ok(reply) => reply,
            Err(why) if self.hook.fails_open => {
                logging::warn!(webhook = name, "failed calling a webhook, failing open: {why}");
                invocation.note_failed_open(name, mutating);
                return Ok(Vec::new());
            }
            Err(why) => {
                return Err(Status::internal(format!("failed calling webhook {name:?}: {why}")));
            }
        };
        for (key, value) in response["auditAnnotations"].as_object().into_iter().flatten() {
            crate::annotations::annotate(&format!("{name}/{key}"), value.as_str().unwrap_or(""));
        }
        let warnings = response["warnings"].as_array().into_iter().flatten();
        warnings.filter_map(Value::as_str).for_each(|warning| self.admission.warnings.add(warning));
        if response["allowed"] == true {
            Ok(patch)
        } else {
            Err(review::denied_status(name, &response["status"]))
        }
    }

    async fn exchange(&self, mutating: bool) -> Result<(Value, Vec<Value>), String> {
        let spec = &self.hook.spec;
        let mut request = self.request.clone();
        request["uid"] = crate::new_uid().into();
        for (field, object) in [("object", &self.new), ("oldObject", &self.old)] {
            request[field] =
                object.as_ref().map(|object| self.with_nulls(object).into_value()).into();
        }
        let sent_review = review::new(
            "admission.k8s.io",
            "AdmissionReview",
            &spec["admissionReviewVersions"],
            request,
        );
        let seconds = spec["timeoutSeconds"].as_u64().unwrap_or(10);
        let reply =
            self.admission.registry.post(&spec["clientConfig"], seconds, &sent_review).await;
        let reply = reply.map_err(|why| format!("failed to call webhook: {why}"))?;
        let invalid = |why| format!("received invalid webhook response: {why}");
        let response = review::response(&sent_review, &reply).map_err(invalid)?;
        review::patch(&sent_review, &response, mutating)
            .map(|patch| (response, patch))
            .map_err(invalid)
    }
}

/// Restores `sent` wherever the hook left `seen` unchanged: an added empty struct would count as a
/// change of a template or of an immutable field.
fn undo_go_encoding(sent: &Value, seen: &Value, mutated: &mut Value) {
    match (sent, seen, mutated) {
        (Value::Object(sent), Value::Object(seen), Value::Object(mutated)) => {
            mutated.retain(|name, value| sent.contains_key(name) || seen.get(name) != Some(value));
            for (name, value) in sent {
                match (seen.get(name), mutated.get_mut(name)) {
                    (Some(seen), Some(mutated)) => undo_go_encoding(value, seen, mutated),
                    (None, None) => drop(mutated.insert(name.clone(), value.clone())),
                    _ => {}
                }
            }
        }
        (Value::Array(sent), Value::Array(seen), Value::Array(mutated)) => {
            // Items may have moved, but only zero values are undone: at worst those of another
            // item.
            for ((sent, seen), mutated) in sent.iter().zip(seen).zip(mutated) {
                undo_go_encoding(sent, seen, mutated);
            }
        }
        _ => {}
    }
}
