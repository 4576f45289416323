//! Says what is wrong with the pods that a page holds. Pure.
//!
//! The page sends pods and events that it has read with the user's rights, and nothing else is
//! read. So the answer reveals nothing new, and is as good for a moment in the past.

use jiff::Timestamp;
use object_model::{Object, Status};
use pod_health::Facts;
use pod_health::card::{self, Answer};
use serde_json::{Value, json};

const QUESTIONS_MAX: usize = 200;

/// For `{now, pods: [{pod, events}]}`, a list with `{finding, isSettled}` for each pod. `now` is in
/// milliseconds.
pub(crate) fn answer(mut request: Value) -> Result<Value, Status> {
    let now = request["now"].as_i64().and_then(|now| Timestamp::from_millisecond(now).ok());
    let questions = request.get_mut("pods").and_then(Value::as_array_mut);
    let answers = match (now, questions) {
        (Some(now), Some(questions)) if questions.len() <= QUESTIONS_MAX => {
            questions.iter_mut().map(|question| of_pod(question, now)).collect()
        }
        _ => None,
    };
    answers.ok_or_else(|| {
        Status::bad_request(format!("expected a time and up to {QUESTIONS_MAX} pods"))
    })
}

fn of_pod(question: &mut Value, now: Timestamp) -> Option<Value> {
    let pod = Object::from_value(question.get_mut("pod")?.take())?;
    let mut facts = Facts::default();
    for event in question["events"].as_array()? {
        facts.warnings.add(event);
    }
    let Answer { card, is_settled } = card::describe(&pod, &facts, now);
    let finding = card.map(|card| {
        let mut finding = json!({
            "tone": if card.is_severe { "bad" } else { "warn" },
            "reason": card.reason,
            "why": card.why,
        });
        for (name, text) in [("message", card.message), ("hint", &card.hint)] {
            if !text.is_empty() {
                finding[name] = text.into();
            }
        }
        if let Some(container) = card.container {
            finding["container"] = container.into();
            finding["previous"] = card.previous.into();
        }
        finding
    });
    Some(json!({"finding": finding, "isSettled": is_settled}))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_pod_of_a_bounded_request_gets_its_finding() {
        let container = json!({
            "name": "web", "restartCount": 1,
            "state": {"waiting": {"reason": "CrashLoopBackOff"}},
            "lastState": {"terminated": {"exitCode": 3}},
        });
        let status = json!({"phase": "Running", "containerStatuses": [container]});
        let crashing = json!({"pod": {"status": status}, "events": []});
        let finding = json!({
            "tone": "bad", "reason": "CrashLoopBackOff", "container": "web", "previous": true,
            "why": "Container web exited with code 3 and has restarted once.",
        });
        let ask = |questions: Value| answer(json!({"now": 0, "pods": questions}));
        assert_eq!(
            ask(json!([crashing, {"pod": {}, "events": [1]}])).expect("an answer"),
            json!([{"finding": finding, "isSettled": true}, {"finding": null, "isSettled": false}])
        );
        for bad in
            [json!(1), json!([1]), json!([{"pod": 1}]), vec![crashing; QUESTIONS_MAX + 1].into()]
        {
            assert!(ask(bad).is_err());
        }
    }
}
