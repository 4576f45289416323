//! Says what is wrong with the pods, Services, routes and autoscalers that a page holds. Pure.
//!
//! The page sends objects and events that it has read with the user's rights, and nothing else is
//! read. So the answer reveals nothing new, and is as good for a moment in the past.

use jiff::Timestamp;
use object_model::{Object, Status};
use pod_health::Facts;
use pod_health::card::{self, Answer};
use pod_health::why::Level;
use pod_health::why::related::{self, Related, Subject};
use serde_json::{Value, json};

const QUESTIONS_MAX: usize = 200;

/// For `{now, pods: [{pod, events}]}`, a list with `{finding, isSettled}` for each pod. `now` is in
/// milliseconds.
///
/// For `{now, objects: [{object, events, pods, services, slices}]}`, a list with the findings of
/// `orchestrator why` for each object. Only the pages of older versions ask so, and such a page may
/// stay open through an upgrade.
pub(crate) fn answer(mut request: Value) -> Result<Value, Status> {
    let now = request["now"].as_i64().and_then(|now| Timestamp::from_millisecond(now).ok());
    let (list, examine): (_, fn(&mut Value, Timestamp) -> Option<Value>) =
        if request["objects"].is_null() { ("pods", of_pod) } else { ("objects", of_object) };
    let questions = request.get_mut(list).and_then(Value::as_array_mut);
    let answers = match (now, questions) {
        (Some(now), Some(questions)) if questions.len() <= QUESTIONS_MAX => {
            questions.iter_mut().map(|question| examine(question, now)).collect()
        }
        _ => None,
    };
    answers.ok_or_else(|| {
        Status::bad_request(format!("expected a time and up to {QUESTIONS_MAX} {list}"))
    })
}

fn of_object(question: &mut Value, now: Timestamp) -> Option<Value> {
    let object = Object::from_value(question.get_mut("object")?.take())?;
    let [pods, services, slices] = ["pods", "services", "slices"].map(|name| {
        let list = std::mem::take(question.get_mut(name)?.as_array_mut()?);
        Some(Vec::from_iter(list.into_iter().filter_map(Object::from_value)))
    });
    let events = std::mem::take(question["events"].as_array_mut()?);
    let related = Related { events, pods, slices, services, ..Related::default() };

    let subject = Subject::of(object.api_version(), object.kind())?;
    let mut findings = related::explain(subject, &object, &related, now).findings;
    findings.retain(|finding| finding.level >= Level::Doubt);
    Some(Value::from_iter(findings.iter().map(|finding| {
        let remedy = finding.advice().into_iter().next();
        json!({"cause": finding.cause, "details": finding.details, "remedy": remedy})
    })))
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

    #[test]
    fn a_service_has_a_finding_only_if_it_selects_no_pod() {
        let service =
            json!({"apiVersion": "v1", "kind": "Service", "spec": {"selector": {"a": "b"}}});
        let question = |label: &str| {
            json!({
                "object": service,
                "events": [],
                "pods": [{"metadata": {"labels": {"a": label}}}],
            })
        };
        let ask = |questions: Value| answer(json!({"now": 0, "objects": questions}));
        let answers = ask(json!([question("b"), question("c")])).expect("answers");
        assert_eq!(answers[0], json!([]));
        assert_eq!(answers[1][0]["details"], json!(["Pods have a: c."]));
        assert!(answers[1][0]["remedy"].is_string());
        assert!(ask(json!([{"object": {"kind": "Secret"}, "events": []}])).is_err());
    }
}
