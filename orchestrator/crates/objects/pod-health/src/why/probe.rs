//! Why a probe fails. Pure.

use object_model::Object;
use serde_json::json;

use super::Finding;
use super::remedy::{change_container, edit_pod};
use super::sockets::{Listening, port_number};
use crate::container::Container;
use crate::messages::kubelet::Probe;
use crate::{Facts, pod_family};

/// `message` is that of the probe's last failure, or empty.
pub(super) fn finding(
    cause: String,
    pod: &Object,
    facts: &Facts,
    container: &Container<'_>,
    probe: Probe,
    message: &str,
) -> Finding {
    let field = format!("{}Probe", probe.name());
    let spec = &container.spec[field.as_str()];
    let handlers = ["httpGet", "tcpSocket", "grpc"];
    let handler = handlers.into_iter().find(|name| spec[*name].is_object()).unwrap_or("exec");
    let port = port_number(pod, &spec[handler]["port"], "TCP");

    let mut details = vec![message.to_owned()];
    let listening =
        facts.sockets.as_deref().map(|sockets| Listening { pod, sockets, family: pod_family(pod) });
    if let Some((listening, port)) = listening.zip(port)
        && !listening.accepts("TCP", port)
    {
        details.push(format!("The probe goes to port {port}. {}", listening.sentence()));
        if let Some(remedy) = listening.wrong_address("TCP", port) {
            return Finding::new(cause, edit_pod(pod, &remedy)).with(details);
        }
        if let Some(other) = listening.only_port("TCP") {
            let what = format!("Probe port {other}");
            let value = json!({handler: {"port": other}});
            let remedy = change_container(pod, container.name(), &what, &field, &value);
            return Finding::new(cause, remedy).with(details);
        }
    }

    let mut guess = None;
    if message.contains("statuscode") {
        let path = spec["httpGet"]["path"].as_str().unwrap_or("/");
        details.push(format!("The probe asks for the path {path}, and needs a status below 400."));
    } else if ["deadline exceeded", "timed out", "timeout"].iter().any(|it| message.contains(it)) {
        guess = Some("the program works, but needs a higher timeoutSeconds.");
    } else if message.is_empty() {
        let delay = spec["initialDelaySeconds"].as_u64();
        details.extend(delay.map(|delay| format!("Its initialDelaySeconds is {delay}.")));
    } else if probe != Probe::Readiness && spec.is_object() {
        guess =
            Some("the program starts slowly, and needs a startupProbe that gives it more time.");
    }
    let remedy = edit_pod(pod, &format!("Correct the {field}, or what it checks"));
    Finding::new(cause, remedy).with(details).guessing(guess)
}
