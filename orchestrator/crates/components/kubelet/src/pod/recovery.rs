//! The history of a pod's containers as its status gives it, for a node that has no record of them.

use std::collections::BTreeMap;

use jiff::Timestamp;
use serde_json::Value;

use api::validate::error::{list, text};
use pod_spec::container::{exit_status, id, latest_attempt};
use shim::{ContainerPhase, ContainerState, State};

/// The latest attempt of each container that has ever started. One whose exit the status does not
/// show counts as lost at `now_ms`.
pub(crate) fn state_of(status: &Value, now_ms: i64) -> State {
    let container = |(id, attempt, reported): (String, u32, &Value)| {
        let time = |state: &Value, field| {
            text(state, field).parse().map_or(now_ms, |at: Timestamp| at.as_millisecond())
        };
        let number = |value: &Value| value.as_i64().and_then(|number| i32::try_from(number).ok());

        let (started_ms, phase) = match termination(reported) {
            Some(end) => {
                let phase = ContainerPhase::Exited {
                    code: number(&end["exitCode"]).unwrap_or(0),
                    signal: number(&end["signal"]).unwrap_or(0),
                    oom: end["reason"] == "OOMKilled",
                    finished_ms: time(end, "finishedAt"),
                };
                (time(end, "startedAt"), phase)
            }
            None => {
                let lost = ContainerPhase::Lost { finished_ms: now_ms };
                (time(&reported["state"]["running"], "startedAt"), lost)
            }
        };

        let [name, image, image_id] =
            ["name", "image", "imageID"].map(|field| text(reported, field).to_owned());
        (id, ContainerState { name, attempt, image, image_id, pid: 0, started_ms, phase })
    };
    State { containers: started(status).map(container).collect(), ..State::default() }
}

/// Adds the attempts and exits that only the status knows: a power cut may leave an earlier version
/// of the shim's record, which is not synced.
pub(crate) fn catch_up(state: &mut State, status: &Value, now_ms: i64) {
    for (id, reported) in state_of(status, now_ms).containers {
        let recorded = latest_attempt(state, &reported.name);
        // A status gives a lost container the code 137, and that one stays lost.
        let has_exited = match reported.phase {
            ContainerPhase::Exited { code, oom, .. } => code != 137 || oom,
            _ => false,
        };

        if recorded.is_none_or(|(_, recorded)| recorded.attempt < reported.attempt) {
            state.containers.insert(id, reported);
        } else if has_exited
            && let Some(recorded) = state.containers.get_mut(&id)
            && exit_status(&recorded.phase).is_none()
        {
            recorded.phase = reported.phase;
        }
    }
}

/// The termination messages of the latest attempts, by id.
pub(crate) fn messages_of(status: &Value) -> BTreeMap<String, String> {
    let message =
        |(id, _, reported)| Some((id, text(termination(reported)?, "message").to_owned()));
    started(status).filter_map(message).collect()
}

/// The statuses of the containers that have started, with the id and number of the latest attempt.
fn started(status: &Value) -> impl Iterator<Item = (String, u32, &Value)> {
    let lists = ["initContainerStatuses", "containerStatuses", "ephemeralContainerStatuses"];
    let all = lists.into_iter().flat_map(|name| list(&status[name]));
    all.filter(|reported| !text(reported, "containerID").is_empty()).map(|reported| {
        let attempt = reported["restartCount"].as_u64().and_then(|count| u32::try_from(count).ok());
        let attempt = attempt.unwrap_or(0);
        (id(text(reported, "name"), attempt), attempt, reported)
    })
}

/// How the latest attempt ended. While a container waits to restart, that is its `lastState`.
fn termination(container: &Value) -> Option<&Value> {
    let last = container["lastState"].get("terminated");
    let last = last.filter(|end| end["containerID"] == container["containerID"]);
    container["state"].get("terminated").or(last)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn exits_and_restart_counts_are_kept_and_a_running_container_is_lost() {
        let end = |id: &str| {
            json!({"terminated": {
                "containerID": id, "exitCode": 3, "finishedAt": "1970-01-01T00:00:02Z", "message": "bye",
            }})
        };
        let status = json!({
            "initContainerStatuses": [{"name": "done", "containerID": "1", "state": end("1")}],
            "containerStatuses": [
                {"name": "runs", "containerID": "3", "restartCount": 4, "lastState": end("2")},
                {"name": "waits", "containerID": "4", "restartCount": 1, "lastState": end("4")},
                {"name": "new", "restartCount": 0},
            ],
        });
        let state = state_of(&status, 9000);
        let phases =
            state.containers.iter().map(|(id, container)| (id.as_str(), container.phase.clone()));
        let exited = ContainerPhase::Exited { code: 3, signal: 0, oom: false, finished_ms: 2000 };
        let lost = ContainerPhase::Lost { finished_ms: 9000 };
        assert_eq!(
            Vec::from_iter(phases),
            [("done-0", exited.clone()), ("runs-4", lost), ("waits-1", exited)]
        );
        assert_eq!(messages_of(&status)["done-0"], "bye");
        assert_eq!(state_of(&Value::Null, 0), State::default());
    }

    #[test]
    fn an_outdated_record_learns_that_its_container_has_finished() {
        for (code, learned) in [(0, Some((0, 5))), (137, None)] {
            let end = json!({"terminated": {"exitCode": code}});
            let status =
                json!({"containerStatuses": [{"name": "a", "containerID": "x", "state": end}]});
            let mut state = state_of(&status, 0);
            state.containers.get_mut("a-0").unwrap().phase = ContainerPhase::Running;
            catch_up(&mut state, &status, 5);
            assert_eq!(exit_status(&state.containers["a-0"].phase), learned);
        }
    }

    #[test]
    fn an_outdated_record_learns_only_later_attempts() {
        let status = |attempts: &[(&str, u32)]| {
            let all = attempts.iter().map(
                |(name, count)| json!({"name": name, "containerID": "x", "restartCount": count}),
            );
            json!({"containerStatuses": Vec::from_iter(all)})
        };
        let mut state = state_of(&status(&[("a", 0), ("b", 3)]), 0);
        catch_up(&mut state, &status(&[("a", 1), ("b", 2), ("c", 0)]), 0);
        assert_eq!(Vec::from_iter(state.containers.keys()), ["a-0", "a-1", "b-3", "c-0"]);
    }
}
