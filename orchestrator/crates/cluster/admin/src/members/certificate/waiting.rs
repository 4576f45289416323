//! Why a rotation waits for a machine or a member of a federation, and the remedy. Pure.

use std::time::Duration;

use api::Object;
use controller_runtime::view::Node;
use join::rotation::FAILED;
use pki::rotation::Scope;

/// Outlasts the deadlines at which a master cuts the connections of old credentials. A master of an
/// earlier release does not report when it has.
const UNREPORTED_DRAIN: Duration = Duration::from_secs(4);

/// The line for a master that may still have connections of old credentials, by its report and the
/// time since it has confirmed the last phase.
pub(super) fn draining_master(
    name: &str,
    is_draining: Option<bool>,
    elapsed: Duration,
) -> Option<String> {
    let is_draining = is_draining.unwrap_or(elapsed < UNREPORTED_DRAIN);
    is_draining.then(|| {
        format!(
            "the master {name}: it has not closed the connections of old credentials; \
             if it is down, start it, or run `{}`",
            advice::command!("node remove {}", name)
        )
    })
}

/// The line for a joined node that has not confirmed `step`. Its Lease may have the reason.
pub(super) fn unconfirmed_node(name: &str, lease: Option<&Object>, step: &str) -> String {
    match lease.and_then(|lease| lease.annotation(FAILED)?.split_once(' ')) {
        Some((failed_step, error)) if failed_step == step => {
            format!("the node {name}: {}; mend that", base::text::printable(error))
        }
        _ => silent("node", name),
    }
}

/// The line for a node or member that has reported nothing.
pub(super) fn silent(role: &str, name: &str) -> String {
    format!(
        "the {role} {name}: if it is down or runs an older release, start or upgrade it, or add \
         --skip {name}"
    )
}

/// What a rotation does to a node that `up` does not run. `None` if it loses nothing that matters.
pub(super) fn loss_of_unmanaged(node: &Object, scope: Scope) -> Option<&'static str> {
    if node.label(Node::SIMULATED_LABEL).is_some() {
        return None;
    }
    match scope {
        Scope::Ca => Some("is shut out until its kubelet gets the new CA and new certificates"),
        Scope::TokenKey => Some("has pods with invalid tokens until its kubelet is restarted"),
        Scope::Admin | Scope::FormerCa => None,
    }
}

/// The line for a node that `up` does not run, such as one with Kubernetes' kubelet.
pub(super) fn unmanaged_node(name: &str, loss: &str) -> String {
    format!(
        "the node {name}: `up` does not run it, so it cannot follow, and afterwards {loss}; to \
         accept that, add --skip {name}"
    )
}

#[cfg(test)]
mod tests {
    use api::Key;
    use api::kinds::{LEASE, NODE};

    use super::*;

    #[test]
    fn a_node_that_reports_its_failure_is_not_called_down() {
        let mut lease = Object::new(&LEASE, &Key::namespaced(api::NODE_LEASE_NAMESPACE, "n1"));
        lease.set_annotation(FAILED, "1f/Share failed calling webhook");

        let line = |step| unconfirmed_node("n1", Some(&lease), step);
        assert_eq!(line("1f/Share"), "the node n1: failed calling webhook; mend that");
        assert!(line("1f/Trust").ends_with("--skip n1"));
    }

    #[test]
    fn time_ends_the_drain_only_of_a_master_that_does_not_report_it() {
        let waits = |report, elapsed| draining_master("m1", report, elapsed).is_some();
        assert!(waits(Some(true), Duration::MAX) && !waits(Some(false), Duration::ZERO));
        assert!(waits(None, Duration::ZERO) && !waits(None, UNREPORTED_DRAIN));
    }

    #[test]
    fn a_master_that_is_lost_during_the_drain_has_a_remedy() {
        let line = draining_master("m1", Some(true), Duration::MAX).expect("it is awaited");
        assert!(line.contains("node remove m1"), "{line}");
    }

    #[test]
    fn another_kubelet_holds_up_a_rotation_and_a_simulated_one_does_not() {
        let mut node = Object::new(&NODE, &Key::cluster("n1"));
        let scopes = [Scope::Ca, Scope::TokenKey, Scope::Admin];
        let holds_up = scopes.map(|scope| loss_of_unmanaged(&node, scope).is_some());
        assert_eq!(holds_up, [true, true, false]);

        node.set_label(Node::SIMULATED_LABEL, "sim");
        assert_eq!(loss_of_unmanaged(&node, Scope::Ca), None);
    }
}
