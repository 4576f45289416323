//! `orchestrator drain --ignore-daemonsets`, in steps that a page asks for.
//!
//! Nothing is kept between two requests, so a drain ends when its dialog is closed.
//!
//! | `step` | takes, besides `node` | answers with |
//! |---|---|---|
//! | `preview` | | the pods that need consent, and the data that stays |
//! | `cordon` | the consents `force` and `deleteEmptyDirData` | the uids of the pods to evict |
//! | `evict` | these `uids` | the state of each that is still there |

use jiff::Timestamp;
use object_model::{Object, Status};
use serde_json::{Value, json};
use user_client::drain::{Drain, Eviction, Filter, Plan, by_reason};
use user_client::{Client, Error};

pub(crate) async fn answer(client: &Client, request: &Value) -> Result<Value, Error> {
    let malformed = || Status::new(400, "BadRequest", "expected a node and a step");
    let node = request["node"].as_str().filter(|name| !name.is_empty()).ok_or_else(malformed)?;
    let filter = Filter {
        force: request["force"] == true,
        delete_emptydir_data: request["deleteEmptyDirData"] == true,
        ..Filter::PERMISSIVE
    };

    let drain = Drain::new(client, node, filter);
    match (request["step"].as_str(), request["uids"].as_array()) {
        (Some("preview"), _) => preview(&drain, node).await,
        (Some("cordon"), _) => cordon(&drain).await,
        (Some("evict"), Some(uids)) => evict(&drain, uids).await,
        _ => Err(malformed().into()),
    }
}

async fn preview(drain: &Drain<'_>, node: &str) -> Result<Value, Error> {
    let data = drain.left_behind().await.lines();
    let candidates = drain.candidates().await?;
    let now = Timestamp::now();
    let plan = Filter::PERMISSIVE.plan(&candidates, now);

    // No consent helps a pod that even the permissive filter refuses.
    let refused_by = |filter: Filter| {
        let mut refusals = filter.plan(&candidates, now).refusals;
        refusals.retain(|refusal| !plan.refusals.contains(refusal));
        Vec::from_iter(refusals.iter().map(|(_, pod)| pod.to_string()))
    };
    let needs = json!({
        "force": refused_by(Filter { force: false, ..Filter::PERMISSIVE }),
        "deleteEmptyDirData": refused_by(Filter { delete_emptydir_data: false, ..Filter::PERMISSIVE }),
    });
    Ok(json!({
        "leaving": plan.leaving.len(), "staying": plan.staying.len(), "needs": needs,
        "data": data, "moveCommand": move_command(node),
    }))
}

/// Like the dashboard's own drain, the command leaves the pods of DaemonSets.
fn move_command(node: &str) -> String {
    advice::command!("drain {} --ignore-daemonsets --move-volumes", node)
}

async fn cordon(drain: &Drain<'_>) -> Result<Value, Error> {
    unless_refused(drain.plan().await?)?;
    drain.cordon().await?;

    // Pods may have come until the cordon.
    let leaving = unless_refused(drain.plan().await?)?;
    Ok(leaving.iter().map(Object::uid).collect())
}

fn unless_refused(plan: Plan) -> Result<Vec<Object>, Error> {
    if plan.refusals.is_empty() {
        return Ok(plan.leaving);
    }
    Err(Status::new(409, "Conflict", by_reason(plan.refusals).join("; ")).into())
}

async fn evict(drain: &Drain<'_>, uids: &[Value]) -> Result<Value, Error> {
    let mut pods = drain.pods().await?;
    pods.retain(|pod| uids.iter().any(|uid| uid == pod.uid()));

    let mut remaining = Vec::new();
    for pod in pods {
        let eviction = if pod.is_deleting() { Eviction::Accepted } else { drain.evict(&pod).await };
        let (state, why) = match eviction {
            Eviction::Accepted => ("Terminating", None),
            Eviction::Deferred(error) => ("Waiting", Some(cause(&error))),
            Eviction::Failed(error) => ("Failed", Some(error.message())),
        };
        remaining.push(json!({"name": pod.key().to_string(), "state": state, "why": why}));
    }
    Ok(remaining.into())
}

/// Only the cause of a refusal names the disruption budget.
fn cause(error: &Error) -> String {
    let status = error.to_status();
    status["details"]["causes"][0]["message"]
        .as_str()
        .map_or_else(|| error.message(), str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_advised_drain_passes_daemon_sets_and_gives_up_no_data() {
        let command = advice::with_placeholders(|| move_command("n1"));
        assert_eq!(
            command,
            "orchestrator drain n1 --ignore-daemonsets --move-volumes --context CONTEXT"
        );
    }
}
