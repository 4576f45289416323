//! Keeps a `ReadWriteOncePod` claim to one pod. The scheduler does so too, but a pod that names its
//! node bypasses the scheduler.

use std::collections::BTreeSet;

use parking_lot::Mutex;

use api::{Key, Object};
use controller_runtime::view::{self, View as _};

/// The claims that pods hold, each with the pod's uid.
#[derive(Default)]
pub struct ExclusiveClaims(Mutex<BTreeSet<(Key, String)>>);

impl ExclusiveClaims {
    /// Gives a claim to a pod. Fails if another pod holds the claim and this one does not.
    pub(crate) fn acquire(&self, claim: Key, pod: &str) -> Result<(), String> {
        let mut held = self.0.lock();
        let wanted = (claim, pod.to_owned());
        if !held.contains(&wanted) && held.iter().any(|(claim, _)| *claim == wanted.0) {
            let why = "volume uses the ReadWriteOncePod access mode and is already in use by \
                       another pod";
            return Err(why.to_owned());
        }
        held.insert(wanted);
        Ok(())
    }

    /// Gives a pod its claims if an earlier kubelet has started it, before any other pod asks.
    pub fn restore(&self, pod: &Object) {
        let is_initializing = pod.get("/status/initContainerStatuses/0/containerID").is_some();
        match pod.text("/status/phase") {
            Some("Running") => {}
            Some("Pending") if is_initializing => {}
            _ => return,
        }

        let view = view::Pod::from_stored_text(&pod.as_value().to_string()).unwrap_or_default();
        let claims =
            view.claims.iter().map(|used| Key::namespaced(&view.meta.namespace, &used.name));
        self.0.lock().extend(claims.map(|claim| (claim, pod.uid().to_owned())));
    }

    /// Frees the claims of a pod whose containers have ended for good.
    pub fn release(&self, pod: &str) {
        self.0.lock().retain(|(_, holder)| holder != pod);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_claim_stays_with_its_pod_until_that_ends_also_over_a_restart() {
        let claims = ExclusiveClaims::default();
        for (uid, phase) in [("waiting", "Pending"), ("done", "Succeeded"), ("first", "Running")] {
            let volume = json!({"name": "data", "persistentVolumeClaim": {"claimName": "db"}});
            let pod = json!({
                "metadata": {"namespace": "a", "name": uid, "uid": uid},
                "spec": {"volumes": [volume]}, "status": {"phase": phase},
            });
            claims.restore(&Object::from_value(pod).expect("an object"));
        }
        let gets = |namespace, pod| claims.acquire(Key::namespaced(namespace, "db"), pod).is_ok();
        assert!(!gets("a", "waiting") && gets("a", "first") && gets("b", "other"));
        claims.release("first");
        assert!(gets("a", "waiting") && !gets("a", "third"));
    }
}
