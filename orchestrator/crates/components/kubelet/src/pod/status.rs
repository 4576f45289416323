//! Builds a pod's `status` from its current state.
//!
//! Pure: the time is an input, and values that must persist (condition transition times, the start
//! time) are read from the previous status.

mod container;

use std::collections::BTreeMap;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Container, PodSpec};
use serde_json::{Map, Value, json};

use self::container::container_status;
use super::conditions::{ConditionInput, conditions};
use super::desired::{DesiredContainer, DesiredPod};
use super::plan::{PlanState, any_running, is_finished};
use api::quantity::Format;
use api::resources::PodResources;
use api::time;
use api::validate::error::list;
use pod_spec::container::{RUNTIME, container_id, ephemeral, exit_status, latest_attempt};
use pod_spec::oci::Qos;
use shim::{ContainerPhase, State};

/// The input from which a pod's status is built.
#[derive(Clone, Copy)]
pub struct StatusInput<'a> {
    /// The pod's uid.
    pub uid: &'a str,
    /// The pod as messages name it: `NAME_NAMESPACE`.
    pub name: &'a str,
    /// The pod's spec.
    pub spec: &'a PodSpec,
    /// The desired state derived from the spec. The field keeps its released name.
    pub wish: &'a DesiredPod,
    /// The shim's container states.
    pub state: &'a State,
    /// The planner's state.
    pub memory: &'a PlanState,
    /// The sandbox is ready.
    pub sandbox: bool,
    /// Running containers that pass their readiness probe, or have none.
    pub ready: &'a dyn Fn(&str) -> bool,
    /// Running containers that have passed their startup probe, or have none.
    pub started: &'a dyn Fn(&str) -> bool,
    /// Running containers whose `postStart` hook runs: they do not count as running yet.
    pub starting: &'a dyn Fn(&str) -> bool,
    /// Termination messages, by container id.
    pub messages: &'a BTreeMap<String, String>,
    /// The pod's addresses, once it has any: separated by a comma, the primary one first.
    pub pod_ip: Option<&'a str>,
    /// The node's addresses, in the same form.
    pub host_ip: &'a str,
    /// The generation of the spec, reported as `observedGeneration`.
    pub generation: i64,
    /// The time.
    pub now_ms: i64,
}

/// The whole status. `last` is the status before this one.
pub fn status(input: &StatusInput<'_>, last: &Value) -> Value {
    status_with_ids(input, &|id| container_id(input.uid, id), last)
}

/// Gives the `containerID` of an attempt.
type Ids<'a> = &'a dyn Fn(&str) -> String;

/// [`status`], with the `containerID`s of any runtime.
pub(crate) fn status_with_ids(input: &StatusInput<'_>, ids: Ids<'_>, last: &Value) -> Value {
    let list = |containers: &[Container], desired: &[DesiredContainer]| -> Vec<Value> {
        containers
            .iter()
            .zip(desired)
            .map(|(spec, desired)| container_status(input, ids, spec, desired))
            .collect()
    };
    let main = list(&input.spec.containers, &input.wish.main);
    let init = list(input.spec.init_containers.as_deref().unwrap_or_default(), &input.wish.init);

    let phase = match last.get("phase").and_then(Value::as_str) {
        // A terminal phase is final: controllers that saw it have replaced the pod.
        Some("Succeeded") => "Succeeded",
        Some("Failed") => "Failed",
        _ => phase(input, &init),
    };
    let now = time::seconds(timestamp(input.now_ms));
    let facts = ConditionInput {
        spec: input.spec,
        desired_pod: input.wish,
        init: &init,
        main: &main,
        phase,
        failing: input.memory.failed.is_some(),
        sandbox: input.sandbox,
        main_started: main_started(input),
        generation: input.generation,
        now: &now,
    };

    let mut status = Map::new();
    status.insert("phase".into(), phase.into());
    status.insert("observedGeneration".into(), input.generation.into());
    status.insert("conditions".into(), conditions(&facts, last).into());
    // The reason is reported with the Failed phase, which waits for the containers to exit.
    if let Some(failure) = &input.memory.failed
        && phase == "Failed"
    {
        for (name, text) in [("reason", &failure.reason), ("message", &failure.message)] {
            if !text.is_empty() {
                status.insert(name.into(), text.as_str().into());
            }
        }
    }

    for (field, addresses) in [("hostIP", Some(input.host_ip)), ("podIP", input.pod_ip)] {
        let Some(addresses) = addresses else { continue };
        let all = addresses.split(',').map(|ip| json!({"ip": ip}));
        status.insert(field.into(), pod_spec::fields::primary_ip(addresses).into());
        status.insert(format!("{field}s"), all.collect());
    }
    let start = last.get("startTime").and_then(Value::as_str).unwrap_or(&now);
    status.insert("startTime".into(), start.into());

    if !init.is_empty() {
        status.insert("initContainerStatuses".into(), init.into());
    }
    status.insert("containerStatuses".into(), main.into());
    let ephemeral = list(&ephemeral(input.spec), &input.wish.ephemeral);
    if !ephemeral.is_empty() {
        status.insert("ephemeralContainerStatuses".into(), ephemeral.into());
    }

    if let Some(resources) = &input.spec.resources {
        status.insert("resources".into(), json!(resources));
    }
    status.extend(allocated_resources(input.spec).map(|all| ("allocatedResources".into(), all)));
    // The class that the pod was created with cannot be changed.
    let class = last["qosClass"].as_str().unwrap_or_else(|| Qos::of(input.spec).text());
    status.insert("qosClass".into(), class.into());
    Value::Object(status)
}

/// The pod's `status.allocatedResources`; `None` if it requests nothing.
fn allocated_resources(spec: &PodSpec) -> Option<Value> {
    let mut all = Map::new();
    for (name, amount) in PodResources::from(spec).requests() {
        let is_binary = name != "cpu" && amount.units() % 1024 == 0;
        let format = if is_binary { Format::Binary } else { Format::Decimal };
        all.insert(name, amount.to_text(format).into());
    }
    if all.is_empty() { None } else { Some(Value::Object(all)) }
}

/// The status of a pod that this node rejects or cannot run, with the reason.
pub fn refused(last: &Value, phase: &str, reason: &str, message: &str, generation: i64) -> Value {
    let mut status = last.as_object().cloned().unwrap_or_default();
    status.insert("phase".into(), phase.into());
    status.insert("observedGeneration".into(), generation.into());
    status.insert("reason".into(), reason.into());
    status.insert("message".into(), message.into());
    Value::Object(status)
}

fn timestamp(ms: i64) -> Timestamp {
    Timestamp::from_millisecond(ms).unwrap_or(Timestamp::UNIX_EPOCH)
}

/// The pod's phase; upstream's counterpart is `getPhase`. `init` has the init containers' statuses.
fn phase(input: &StatusInput<'_>, init: &[Value]) -> &'static str {
    let desired_pod = input.wish;
    let state = input.state;

    // No terminal phase while a container runs: a replacement pod must not start yet.
    if !any_running(state) {
        if input.memory.failed.is_some() {
            return "Failed";
        }
        // A pod that is being deleted is not restarted, whatever its restart policy.
        let deleted = desired_pod.deleting.is_some()
            && desired_pod
                .main
                .iter()
                .all(|desired| latest_attempt(state, &desired.name).is_some());
        if deleted || is_finished(desired_pod, state) {
            let succeeded = |desired: &DesiredContainer| {
                let end = latest_attempt(state, &desired.name)
                    .and_then(|(_, latest)| exit_status(&latest.phase));
                end.is_some_and(|(code, _)| code == 0)
            };
            return if desired_pod.main.iter().all(succeeded) { "Succeeded" } else { "Failed" };
        }
    }

    let started = |desired: &DesiredContainer| {
        latest_attempt(state, &desired.name).is_some_and(|(id, latest)| {
            latest.attempt > 0
                || (latest.phase != ContainerPhase::Starting && !(input.starting)(id))
        })
    };
    let initialized = main_started(input)
        || init.iter().zip(&desired_pod.init).all(|(status, desired)| {
            status[if desired.sidecar { "started" } else { "ready" }] == true
        });
    if initialized && desired_pod.main.iter().all(started) { "Running" } else { "Pending" }
}

/// Whether any main container has ever started: the pod was initialized, whatever came later.
fn main_started(input: &StatusInput<'_>) -> bool {
    input.wish.main.iter().any(|desired| latest_attempt(input.state, &desired.name).is_some())
}

/// The `containerID` that older releases gave an attempt, if `status` has that.
pub(crate) fn former_container_id(status: &Value, uid: &str, id: &str) -> Option<String> {
    let former = format!("{RUNTIME}://{uid}/{id}");
    let mut all =
        list(&status["containerStatuses"]).iter().chain(list(&status["initContainerStatuses"]));
    all.any(|container| container["containerID"] == former).then_some(former)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pod::desired::RestartPolicy;
    use crate::pod::plan::{CrashBackoff, FAILED_MOUNT, PodFailure, StartFailure};
    use shim::ContainerState;

    struct Case {
        spec: PodSpec,
        desired_pod: DesiredPod,
        state: State,
        memory: PlanState,
    }

    fn case(restart: RestartPolicy, containers: &[(u32, ContainerPhase)]) -> Case {
        let spec = json!({"containers": [{"name": "a", "image": "testbox:v1"}]});
        Case {
            spec: serde_json::from_value(spec).expect("a spec"),
            desired_pod: DesiredPod {
                init: vec![],
                ephemeral: vec![],
                main: vec![DesiredContainer::plain("a", restart)],
                grace_ms: 0,
                deleting: None,
                active_until_ms: None,
            },
            state: state_of(containers),
            memory: PlanState::default(),
        }
    }

    fn state_of(containers: &[(u32, ContainerPhase)]) -> State {
        let mut state = State::default();
        for (attempt, phase) in containers {
            state.containers.insert(
                format!("a-{attempt}"),
                ContainerState {
                    name: "a".into(),
                    attempt: *attempt,
                    image: "testbox:v1".into(),
                    image_id: "sha256:0".into(),
                    pid: 1,
                    started_ms: 1000,
                    phase: phase.clone(),
                },
            );
        }
        state
    }

    fn run(case: &Case, now_ms: i64, last: &Value) -> Value {
        status(
            &StatusInput {
                uid: "u",
                name: "n_p",
                spec: &case.spec,
                wish: &case.desired_pod,
                state: &case.state,
                memory: &case.memory,
                sandbox: true,
                ready: &|_| true,
                started: &|_| true,
                starting: &|_| false,
                messages: &BTreeMap::from([("a-0".to_owned(), "bye".to_owned())]),
                pod_ip: Some("10.0.0.2,fd00::2"),
                host_ip: "192.0.2.1",
                generation: 3,
                now_ms,
            },
            last,
        )
    }

    #[test]
    fn a_deleted_pod_whose_containers_ended_has_a_last_phase() {
        for (containers, phase) in [
            (vec![(0, exited(0, false))], "Succeeded"),
            (vec![(0, exited(143, false))], "Failed"),
            (vec![(0, ContainerPhase::Running)], "Running"),
            (vec![], "Pending"),
        ] {
            let mut case = case(RestartPolicy::Always, &containers);
            case.desired_pod.deleting = Some(0);
            assert_eq!(run(&case, 5_000, &Value::Null)["phase"], phase, "{containers:?}");
        }
    }

    fn condition_of<'a>(status: &'a Value, kind: &str) -> &'a Value {
        status["conditions"]
            .as_array()
            .expect("a list")
            .iter()
            .find(|condition| condition["type"] == kind)
            .expect("is there")
    }

    fn exited(code: i32, oom: bool) -> ContainerPhase {
        ContainerPhase::Exited { code, signal: 0, oom, finished_ms: 2000 }
    }

    #[test]
    fn a_running_pod_is_ready_and_keeps_its_times() {
        let case = case(RestartPolicy::Always, &[(0, ContainerPhase::Running)]);
        let first = run(&case, 5_000, &Value::Null);
        assert_eq!(first["phase"], "Running");
        assert_eq!(first["podIP"], "10.0.0.2");
        assert_eq!(first["podIPs"], json!([{"ip": "10.0.0.2"}, {"ip": "fd00::2"}]));
        assert_eq!(condition_of(&first, "Ready")["status"], "True");
        assert_eq!(first["containerStatuses"][0]["ready"], true);
        assert_eq!(first["containerStatuses"][0]["containerID"], container_id("u", "a-0"));
        let observed =
            (&first["observedGeneration"], &condition_of(&first, "Ready")["observedGeneration"]);
        assert_eq!(observed, (&json!(3), &json!(3)));
        let second = run(&case, 60_000, &first);
        assert_eq!(second, first, "nothing changed, so nothing is written");
    }

    #[test]
    fn a_container_is_known_by_its_digest_or_by_the_id_of_an_older_release() {
        let new = "orchestrator://925c328450bdeaae0969e78b5a62a40781c40d18d160391999b0bd339d317969";
        for id in [new, "orchestrator://u/a-0"] {
            let status = json!({"initContainerStatuses": [{"containerID": id}]});
            assert_eq!(former_container_id(&status, "u", "a-0").as_deref().unwrap_or(new), id);
        }
        assert_eq!(container_id("u", "a-0"), new);
    }

    #[test]
    fn before_the_first_start_it_is_pending() {
        let case = case(RestartPolicy::Always, &[]);
        let status = run(&case, 0, &Value::Null);
        assert_eq!(status["phase"], "Pending");
        let state = &status["containerStatuses"][0]["state"];
        assert_eq!(state["waiting"]["reason"], "ContainerCreating");
        let ready = condition_of(&status, "Ready");
        assert_eq!(ready["message"], "containers with unready status: [a]");
    }

    #[test]
    fn a_crash_loop_says_so_and_why_it_ended() {
        let mut case =
            case(RestartPolicy::Always, &[(0, exited(1, false)), (1, exited(137, true))]);
        let crash = CrashBackoff { attempt: 1, delay_ms: 160_000, until_ms: 9_000_000 };
        case.memory.crashes.insert("a".into(), crash);
        let status = run(&case, 3_000, &Value::Null);
        let container = &status["containerStatuses"][0];
        assert_eq!(container["state"]["waiting"]["reason"], "CrashLoopBackOff");
        assert_eq!(
            container["state"]["waiting"]["message"],
            "back-off 2m40s restarting failed container=a pod=n_p(u)"
        );
        assert_eq!(container["lastState"]["terminated"]["reason"], "OOMKilled");
        assert_eq!(container["restartCount"], 1);
        assert_eq!(status["phase"], "Running");
    }

    #[test]
    fn ended_pods_are_succeeded_or_failed() {
        let done = case(RestartPolicy::Never, &[(0, exited(0, false))]);
        let status = run(&done, 3_000, &Value::Null);
        assert_eq!(status["phase"], "Succeeded");
        assert_eq!(condition_of(&status, "Ready")["reason"], "PodCompleted");
        let end = &status["containerStatuses"][0]["state"]["terminated"];
        assert_eq!((&end["reason"], &end["message"]), (&json!("Completed"), &json!("bye")));
        let failed = run(&case(RestartPolicy::Never, &[(0, exited(3, false))]), 0, &Value::Null);
        assert_eq!(failed["phase"], "Failed");
        let lost = ContainerPhase::Lost { finished_ms: 1 };
        let lost = run(&case(RestartPolicy::Never, &[(0, lost)]), 0, &Value::Null);
        let end = &lost["containerStatuses"][0]["state"]["terminated"];
        assert_eq!(end["reason"], "ContainerStatusUnknown");
    }

    #[test]
    fn a_pod_that_must_end_is_failed_only_when_nothing_runs() {
        let mut late = case(RestartPolicy::Always, &[(0, ContainerPhase::Running)]);
        late.memory.failed = Some(PodFailure {
            reason: "DeadlineExceeded".into(),
            message: "too long".into(),
            grace_ms: None,
        });
        let status = run(&late, 0, &Value::Null);
        assert_eq!((&status["phase"], status.get("reason")), (&json!("Running"), None));
        assert_eq!(condition_of(&status, "Ready")["reason"], "PodFailed");
        late.state = case(RestartPolicy::Always, &[(0, exited(0, false))]).state;
        let status = run(&late, 0, &Value::Null);
        assert_eq!(status["phase"], "Failed");
        assert_eq!(
            (&status["reason"], &status["message"]),
            (&json!("DeadlineExceeded"), &json!("too long"))
        );
    }

    #[test]
    fn no_phase_follows_a_last_one() {
        let running = case(RestartPolicy::Always, &[(0, ContainerPhase::Running)]);
        for last in ["Succeeded", "Failed"] {
            assert_eq!(run(&running, 0, &json!({"phase": last}))["phase"], last);
        }
    }

    #[test]
    fn a_waiting_container_says_why() {
        let mut case = case(RestartPolicy::Always, &[]);
        for message in ["no such image", ""] {
            let (failed_ms, until_ms) = (1000, 6000);
            let wait = StartFailure {
                reason: "ErrImagePull",
                message: message.into(),
                failed_ms,
                until_ms,
            };
            case.memory.waits.insert("a".into(), wait);
            let status = run(&case, 1000, &Value::Null);
            let waiting = &status["containerStatuses"][0]["state"]["waiting"];
            assert_eq!(waiting["reason"], "ErrImagePull");
            assert_eq!(waiting["message"].as_str().unwrap_or(""), message);
        }
    }

    #[test]
    fn a_failed_mount_hides_no_final_exit() {
        let unmounted = |code| {
            let mut case = case(RestartPolicy::OnFailure, &[(2, exited(code, false))]);
            let wait = StartFailure {
                reason: FAILED_MOUNT,
                message: "gone".into(),
                failed_ms: 0,
                until_ms: 0,
            };
            case.memory.waits.insert("a".into(), wait);
            case
        };
        let mut deleted = unmounted(1);
        deleted.desired_pod.deleting = Some(0);
        let mut done = unmounted(0);
        done.desired_pod.main.push(DesiredContainer::plain("b", RestartPolicy::OnFailure));
        for (case, phase, state) in [
            (unmounted(1), "Running", "waiting"),
            (deleted, "Failed", "terminated"),
            (done, "Pending", "terminated"),
        ] {
            let status = run(&case, 5_000, &Value::Null);
            let container = &status["containerStatuses"][0];
            assert!(status["phase"] == phase && container["state"][state].is_object(), "{status}");
            assert_eq!(container["restartCount"], 2);
        }
    }

    #[test]
    fn only_what_is_not_done_is_named_as_incomplete() {
        let mut case = case(RestartPolicy::Always, &[]);
        let names = ["done", "sidecar", "next"];
        let spec = json!({
            "initContainers": names.map(|name| json!({"name": name})), "containers": [{"name": "a"}],
        });
        case.spec = serde_json::from_value(spec).expect("a spec");
        case.desired_pod.init =
            names.map(|name| DesiredContainer::plain(name, RestartPolicy::Always)).into();
        case.desired_pod.init[1].sidecar = true;
        for (name, phase) in [("done", exited(0, false)), ("sidecar", ContainerPhase::Running)] {
            let mut one = state_of(&[(0, phase)]).containers.remove("a-0").expect("is there");
            one.name = name.into();
            case.state.containers.insert(format!("{name}-0"), one);
        }
        let status = run(&case, 0, &Value::Null);
        let initialized = condition_of(&status, "Initialized");
        assert_eq!(initialized["message"], "containers with incomplete status: [next]");
        let ready = condition_of(&status, "Ready");
        assert_eq!(ready["message"], "containers with unready status: [a]");
        assert_eq!(status["phase"], "Pending");
    }

    #[test]
    fn readiness_gates_hold_back_ready_alone() {
        let mut case = case(RestartPolicy::Always, &[(0, ContainerPhase::Running)]);
        let spec = json!({
            "containers": [{"name": "a"}], "readinessGates": [{"conditionType": "example.com/gate"}],
        });
        case.spec = serde_json::from_value(spec).expect("a spec");
        let gate = |status: &str| {
            let last = json!({"conditions": [{"type": "example.com/gate", "status": status}]});
            let status = run(&case, 0, &last);
            ["Ready", "ContainersReady"].map(|kind| condition_of(&status, kind)["status"].clone())
        };
        assert_eq!(gate("False"), ["False", "True"]);
        assert_eq!(gate("True"), ["True", "True"]);
    }

    #[test]
    fn conditions_of_others_stay() {
        let case = case(RestartPolicy::Always, &[]);
        let last = json!({"conditions": [{"type": "example.com/gate", "status": "True"}]});
        let status = run(&case, 0, &last);
        assert_eq!(condition_of(&status, "example.com/gate")["status"], "True");
    }
}
