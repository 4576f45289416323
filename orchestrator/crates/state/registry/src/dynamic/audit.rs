//! The audit annotations about the call of a webhook.
//!
//! Their JSON is written by hand, to keep Kubernetes' order of fields: logs are searched as text.

use serde_json::{Value, json};

use crate::annotations::{PATCH_PREFIX, annotate};

/// The place of a webhook's call within a request.
#[derive(Clone, Copy)]
pub(super) struct Invocation {
    /// 1 for a reinvocation.
    pub(super) round: usize,
    /// Counts all mutating webhooks, or the validating ones that match the request.
    pub(super) index: usize,
}

impl Invocation {
    pub(super) fn note_failed_open(self, webhook: &str, mutating: bool) {
        let phase = if mutating { "mutation" } else { "validating" };
        self.note(&format!("failed-open.{phase}.webhook.admission.k8s.io/"), webhook);
    }

    pub(super) fn note_mutation(self, configuration: &str, webhook: &str, mutated: bool) {
        let names = name_fields(configuration, webhook);
        let value = format!(r#"{{{names},"mutated":{mutated}}}"#);
        self.note("mutation.webhook.admission.k8s.io/", &value);
    }

    pub(super) fn note_patch(self, configuration: &str, webhook: &str, operations: &[Value]) {
        let names = name_fields(configuration, webhook);
        let patch = json!(operations);
        self.note(PATCH_PREFIX, &format!(r#"{{{names},"patch":{patch},"patchType":"JSONPatch"}}"#));
    }

    fn note(self, prefix: &str, value: &str) {
        annotate(&format!("{prefix}round_{}_index_{}", self.round, self.index), value);
    }
}

fn name_fields(configuration: &str, webhook: &str) -> String {
    format!(r#""configuration":{},"webhook":{}"#, json!(configuration), json!(webhook))
}
