//! The desired state of a pod, as the planner needs it: its containers in order, and their restart
//! rules.

use k8s_openapi::api::core::v1::{Container, ContainerRestartRule, Pod, PodSpec};

use api::Object;
use pod_spec::container::ephemeral;

/// When an exited container is restarted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RestartPolicy {
    /// Whatever its exit code.
    Always,
    /// If it failed.
    OnFailure,
    /// Not at all.
    Never,
}

impl RestartPolicy {
    fn of(text: Option<&str>) -> Option<Self> {
        match text {
            Some("Always") => Some(Self::Always),
            Some("OnFailure") => Some(Self::OnFailure),
            Some("Never") => Some(Self::Never),
            _ => None,
        }
    }
}

/// The action after a container's exit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RestartAction {
    /// The container stays terminated.
    NoRestart,
    /// The container is restarted.
    Restart,
    /// Every container of the pod runs again, from the first init container on.
    RestartAllContainers,
}

/// One of `restartPolicyRules`, which take precedence over the restart policy.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Rule {
    action: RestartAction,
    /// Whether the code must be among `codes`, or must not.
    within: bool,
    codes: Vec<i32>,
}

/// The desired state of one container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DesiredContainer {
    /// The container's name.
    pub name: String,
    /// An init container that goes on running beside the main containers.
    pub sidecar: bool,
    /// The container has a `postStart` hook: later containers wait until the hook is done.
    pub post_start: bool,
    /// The container has a `preStop` hook.
    pub pre_stop: bool,
    /// The restart policy, which applies when no rule matches.
    pub policy: RestartPolicy,
    rules: Vec<Rule>,
}

impl DesiredContainer {
    /// A container without hooks and rules.
    #[cfg(test)]
    pub fn plain(name: &str, policy: RestartPolicy) -> Self {
        Self {
            name: name.to_owned(),
            sidecar: false,
            post_start: false,
            pre_stop: false,
            policy,
            rules: Vec::new(),
        }
    }

    fn of(container: &Container, pod: RestartPolicy, init: bool) -> Self {
        let own = RestartPolicy::of(container.restart_policy.as_deref());
        let hooks = container.lifecycle.as_ref();
        Self {
            name: container.name.clone(),
            sidecar: init && own == Some(RestartPolicy::Always),
            post_start: hooks.is_some_and(|hooks| hooks.post_start.is_some()),
            pre_stop: hooks.is_some_and(|hooks| hooks.pre_stop.is_some()),
            policy: own.unwrap_or(pod),
            rules: container.restart_policy_rules.iter().flatten().filter_map(rule).collect(),
        }
    }

    /// The action after an exit with this code.
    pub fn restart_action(&self, code: i32) -> RestartAction {
        let rule = self.rules.iter().find(|rule| rule.codes.contains(&code) == rule.within);
        if let Some(rule) = rule {
            return rule.action;
        }
        match self.policy {
            RestartPolicy::Always => RestartAction::Restart,
            RestartPolicy::OnFailure if code != 0 => RestartAction::Restart,
            RestartPolicy::OnFailure | RestartPolicy::Never => RestartAction::NoRestart,
        }
    }
}

fn rule(rule: &ContainerRestartRule) -> Option<Rule> {
    let codes = rule.exit_codes.as_ref()?;
    let action = match rule.action.as_str() {
        "Restart" => RestartAction::Restart,
        "RestartAllContainers" => RestartAction::RestartAllContainers,
        _ => return None,
    };
    let within = codes.operator == "In";
    Some(Rule { action, within, codes: codes.values.clone().unwrap_or_default() })
}

/// Converts a grace period to milliseconds. Capped at 68 years, so that adding it to a time cannot
/// overflow.
pub fn millis(seconds: i64) -> i64 {
    seconds.clamp(0, i64::from(i32::MAX)) * 1000
}

/// The desired state of a pod.
#[derive(Debug, Clone)]
pub struct DesiredPod {
    /// Init containers, in order.
    pub init: Vec<DesiredContainer>,
    /// Main containers, in order.
    pub main: Vec<DesiredContainer>,
    /// Ephemeral containers, which run once.
    pub ephemeral: Vec<DesiredContainer>,
    /// `terminationGracePeriodSeconds`, for stops that the kubelet initiates.
    pub grace_ms: i64,
    /// The grace period in milliseconds, if the pod is being deleted or stops with its node.
    pub deleting: Option<i64>,
    /// The end of `activeDeadlineSeconds`.
    pub active_until_ms: Option<i64>,
}

impl DesiredPod {
    /// Derives the desired state from a pod. `terminate` stops it even without a deletion
    /// timestamp.
    pub fn of(object: &Object, pod: &Pod, terminate: bool) -> Self {
        let nothing = PodSpec::default();
        let spec = pod.spec.as_ref().unwrap_or(&nothing);
        let grace_ms = millis(spec.termination_grace_period_seconds.unwrap_or(30));
        let policy =
            RestartPolicy::of(spec.restart_policy.as_deref()).unwrap_or(RestartPolicy::Always);

        let deleting = if object.deletion_timestamp().is_some() {
            // As upstream, a forced deletion still sends the stop signal before it kills.
            let asked = object.int("/metadata/deletionGracePeriodSeconds").unwrap_or(30);
            Some(millis(asked).max(grace_ms.min(1000)))
        } else if terminate {
            Some(grace_ms)
        } else {
            None
        };

        let begun = pod.status.as_ref().and_then(|status| status.start_time.as_ref());
        let list = |containers: &[Container], init| {
            containers
                .iter()
                .map(|container| DesiredContainer::of(container, policy, init))
                .collect()
        };
        Self {
            init: list(spec.init_containers.as_deref().unwrap_or_default(), true),
            main: list(&spec.containers, false),
            ephemeral: ephemeral(spec)
                .iter()
                .map(|container| DesiredContainer::of(container, RestartPolicy::Never, false))
                .collect(),
            grace_ms,
            deleting,
            active_until_ms: spec.active_deadline_seconds.zip(begun).map(|(seconds, begun)| {
                begun.0.as_millisecond().saturating_add(seconds.saturating_mul(1000))
            }),
        }
    }

    /// Init and main containers.
    pub fn all(&self) -> impl Iterator<Item = &DesiredContainer> {
        self.init.iter().chain(&self.main)
    }

    /// The init or main container of this name.
    pub fn find(&self, name: &str) -> Option<&DesiredContainer> {
        self.all().find(|desired| desired.name == name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn desired_pod(spec: Value) -> DesiredPod {
        let object = Object::from_value(json!({"metadata": {"name": "p"}, "spec": spec}))
            .expect("an object");
        let pod = object.typed().expect("a pod");
        DesiredPod::of(&object, &pod, false)
    }

    #[test]
    fn a_forced_deletion_leaves_time_for_the_stop_signal() {
        for (asked, own, wanted_ms) in [(0, 30, 1000), (5, 30, 5000), (0, 0, 0)] {
            let metadata = json!({
                "deletionTimestamp": "2026-01-01T00:00:00Z", "deletionGracePeriodSeconds": asked,
            });
            let spec = json!({"containers": [], "terminationGracePeriodSeconds": own});
            let object = Object::from_value(json!({"metadata": metadata, "spec": spec}));
            let object = object.expect("an object");
            let desired_pod = DesiredPod::of(&object, &object.typed().expect("a pod"), true);
            assert_eq!(desired_pod.deleting, Some(wanted_ms), "{asked} {own}");
        }
    }

    #[test]
    fn policies_decide_who_runs_again() {
        for (policy, code, action) in [
            ("Always", 0, RestartAction::Restart),
            ("OnFailure", 0, RestartAction::NoRestart),
            ("OnFailure", 1, RestartAction::Restart),
            ("Never", 1, RestartAction::NoRestart),
        ] {
            let desired_pod =
                desired_pod(json!({"restartPolicy": policy, "containers": [{"name": "a"}]}));
            assert_eq!(desired_pod.main[0].restart_action(code), action, "{policy} {code}");
        }
    }

    #[test]
    fn the_first_rule_that_fits_wins_over_the_policies() {
        let rule = |action: &str, operator: &str, codes: &[i32]| {
            json!({
                "action": action, "exitCodes": {"operator": operator, "values": codes},
            })
        };
        let desired_pod = desired_pod(json!({"restartPolicy": "Always", "containers": [{
            "name": "a", "restartPolicy": "Never",
            "restartPolicyRules": [
                rule("Restart", "In", &[42]), rule("RestartAllContainers", "NotIn", &[0, 1, 42])],
        }]}));
        let action = [0, 1, 42, 2].map(|code| desired_pod.main[0].restart_action(code));
        assert_eq!(
            action,
            [
                RestartAction::NoRestart,
                RestartAction::NoRestart,
                RestartAction::Restart,
                RestartAction::RestartAllContainers
            ]
        );
    }

    #[test]
    fn only_init_containers_become_sidecars() {
        let always = json!({"name": "a", "restartPolicy": "Always"});
        let desired_pod = desired_pod(json!({"initContainers": [always], "containers": [always]}));
        assert_eq!((desired_pod.init[0].sidecar, desired_pod.main[0].sidecar), (true, false));
    }
}
