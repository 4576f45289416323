//! The text of `orchestrator why`: each cause, and what would let the pod run. Pure.
//!
//! `unscheduled` explains a pod without a node, from the scheduler's message and the `nodes`, and
//! `bound` has the words for all other causes.

mod bound;
mod nodes;
#[cfg(test)]
mod tests;
mod unscheduled;

use jiff::Timestamp;
use object_model::Object;

pub use self::nodes::largest_first;
pub use self::unscheduled::claim_names;
pub use crate::messages::scheduler::{Reason, reasons};
use crate::rules::{Diagnosis, Stage};
use crate::{Facts, field, list};

/// The answer for one pod.
#[derive(Debug)]
pub struct Explanation {
    /// False for a pod that is ready or has ended.
    pub waits: bool,
    pub text: String,
}

/// One obstacle.
struct Finding {
    cause: String,
    details: Vec<String>,
    remedy: String,
}

impl Finding {
    fn new(cause: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { cause: cause.into(), details: Vec::new(), remedy: remedy.into() }
    }

    fn with(mut self, details: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.details.extend(details.into_iter().map(Into::into));
        self
    }
}

pub fn explain(pod: &Object, facts: &Facts, now: Timestamp) -> Explanation {
    let Diagnosis { stage, causes, .. } = Diagnosis::of(pod, facts, now);
    let node = field(pod, "/spec/nodeName");
    let state = match stage {
        Stage::Gated | Stage::Unscheduled => "waits for a node",
        Stage::Unready => &format!("is on node {node}, but is not ready"),
        Stage::Ready => &format!("runs on node {node} and is ready"),
        Stage::Completed => "has completed",
        Stage::Failed => "has failed and will not run again",
        Stage::Deleting => "is being deleted",
    };
    let findings = match stage {
        Stage::Gated | Stage::Unscheduled => unscheduled::findings(pod, facts),
        _ => causes.iter().filter_map(|cause| bound::finding(pod, cause)).collect(),
    };
    let mut text = format!("Pod {} {state}.\n", pod.key());
    for Finding { cause, details, remedy } in findings {
        text += &format!("\n{cause}\n");
        for line in details.iter().flat_map(|detail| detail.lines()) {
            text += &format!("  {line}\n");
        }
        text += &format!("  -> {remedy}\n");
    }
    let waits = !matches!(stage, Stage::Ready | Stage::Completed | Stage::Failed);
    if waits && !facts.gaps.is_empty() {
        text += &format!("\nDetails may be missing. Could not read: {}.\n", list(&facts.gaps));
    }
    Explanation { waits, text }
}

/// The pod as the arguments of a command.
fn arguments(pod: &Object) -> String {
    format!("{} -n {}", pod.name(), pod.namespace().unwrap_or_default())
}
