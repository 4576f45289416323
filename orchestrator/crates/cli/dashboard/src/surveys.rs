//! The findings of `orchestrator why` in a namespace, for the overview.
//!
//! All is read with the viewer's rights, and nothing is kept, so no viewer sees another's facts.

use jiff::Timestamp;
use object_model::Status;
use pod_health::why::{Level, Problem};
use serde_json::{Value, json};
use user_client::why::survey_namespace;
use user_client::{Client, Error};

/// Answers `{namespace}`, or `{namespace, at}` for a time in the past.
pub(crate) async fn answer(client: &Client, request: &Value) -> Result<Value, Error> {
    let namespace = request["namespace"].as_str().unwrap_or_default();
    let at = request["at"].as_str().map(str::parse::<Timestamp>).transpose();
    let at = at.map_err(|error| Status::bad_request(format!("`at` is not a time: {error}")))?;

    let survey = survey_namespace(client, namespace, at).await?;
    Ok(json!({
        "problems": Value::from_iter(survey.problems.iter().map(describe)),
        "unchecked": survey.unchecked,
        "gaps": survey.gaps,
        "isIncomplete": survey.is_incomplete,
    }))
}

fn describe(problem: &Problem) -> Value {
    let object = &problem.object;
    let metadata = json!({
        "namespace": object.namespace(),
        "name": object.name(),
        "labels": object.get("/metadata/labels"),
        "ownerReferences": object.items("/metadata/ownerReferences"),
    });
    let findings = problem.findings.iter().map(|finding| {
        json!({"cause": finding.cause, "details": finding.details, "remedies": finding.advice()})
    });

    json!({
        "source": {"apiVersion": object.api_version(), "kind": object.kind(), "metadata": metadata},
        "findings": Value::from_iter(findings),
        "text": problem.text,
        "isFault": problem.findings.iter().any(|finding| finding.level == Level::Fault),
        "isPodDown": problem.is_pod_down,
    })
}
