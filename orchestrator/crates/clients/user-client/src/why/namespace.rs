//! Examines all that runs in a namespace.

use std::collections::VecDeque;
use std::time::Duration;

use jiff::Timestamp;
use object_model::{Key, Object};
use pod_health::why::related::Subject;
use pod_health::why::{Answer, Question, Survey};

use super::reader::{Reader, is_not_found, path};
use super::{Walk, check_name, gateway};
use crate::{Client, Error};

/// After this time a survey examines no further object, since other namespaces wait for theirs.
const SURVEY_TIME_MAX: Duration = Duration::from_secs(20);

/// Beside pods and routes. Causes mostly lie in workloads, so those come first.
const RESOURCES: [&str; 12] = [
    "deployments",
    "statefulsets",
    "daemonsets",
    "replicasets",
    "replicationcontrollers",
    "cronjobs",
    "jobs",
    "persistentvolumeclaims",
    "horizontalpodautoscalers",
    "services",
    "gateways",
    "listenersets",
];

/// Says what does not work in a namespace. The user must be allowed to list its pods.
#[tasks::boxed]
pub async fn explain_namespace(client: &Client, name: &str) -> Result<Answer, Error> {
    check_name(name)?;
    let mut walk = Walk::new(client, Question::Namespace(name.to_owned())).await;
    let pods = walk.reader.try_list(path("pods", name)).await?;
    let roots = read_roots(&mut walk.reader, name, &pods).await?;
    walk.follow(roots).await;
    Ok(walk.finish())
}

/// The findings of [`explain_namespace`] as a list, for the present or a time in the past.
#[tasks::boxed]
pub async fn survey_namespace(
    client: &Client,
    name: &str,
    at: Option<Timestamp>,
) -> Result<Survey, Error> {
    check_name(name)?;
    let mut walk = Walk::new(client, Question::Namespace(name.to_owned())).await;
    walk.reader.at = at;
    walk.reader.is_survey = true;

    // Refused credentials, or a time before the history, would fail every other request too.
    if let Err(error) = walk.reader.try_list(path("pods", name)).await
        && matches!(error.code(), Some(401 | 410))
    {
        return Err(error);
    }

    let pods = walk.reader.list("pods", name).await;
    walk.reader.is_incomplete |= pods.is_none();
    let mut roots = read_roots(&mut walk.reader, name, &pods.unwrap_or_default()).await?;

    // Breadth first, with pods last: they cost the most, so a limit should leave out only them.
    roots.sort_by_key(|root| root.kind() == "Pod");
    let mut pending = VecDeque::from(roots);
    let mut survey = Survey::default();
    while let Some(object) = pending.pop_front() {
        let is_past_pod = object.kind() == "Pod" && !walk.reader.can_observe();
        if is_past_pod || !walk.visit(&object) {
            continue;
        }
        if walk.stop_at_limit(SURVEY_TIME_MAX, &format!("the objects of namespace {name}")) {
            break;
        }

        let explanation = walk.examine(&object).await;
        pending.extend(explanation.blockers.iter().chain(&explanation.callees).cloned());
        survey.add(object, explanation, walk.reader.now());
    }

    survey.is_incomplete = walk.reader.is_incomplete || walk.reader.is_cut_off;
    survey.gaps = walk.reader.gaps;
    Ok(survey)
}

/// The objects with which a walk through a namespace begins.
async fn read_roots(
    reader: &mut Reader,
    name: &str,
    pods: &[Object],
) -> Result<Vec<Object>, Error> {
    let mut roots = Vec::new();
    match reader.try_get("namespaces", &Key::cluster(name)).await {
        Ok(namespace) if namespace.is_deleting() => roots.push(namespace),
        Err(error) if is_not_found(&error) => return Err(error),
        _ => {}
    }

    let others = reader.list_each(&RESOURCES, name).await;
    let routes = reader.list_each(&gateway::ROUTES, name).await;
    // Pods are reached through their workloads, and sockets through Services.
    for resource in ["deployments", "statefulsets", "daemonsets", "cronjobs", "jobs", "services"] {
        let list = reader.list(resource, name).await;
        reader.is_incomplete |= list.is_none();
    }

    let now = reader.now();
    roots.extend(pods.iter().chain(&others).chain(&routes).filter(|it| is_root(it, now)).cloned());
    Ok(roots)
}

/// Whether an object is examined for its own sake, and not only if its controller leads to it.
fn is_root(object: &Object, now: Timestamp) -> bool {
    /// The time that a deletion may take beyond its grace period.
    const DELETION_SECONDS: i64 = 10;

    if let Some(deadline) = object.deletion_timestamp() {
        return now.duration_since(deadline).as_secs() > DELETION_SECONDS;
    }
    match object.controller() {
        // The controller of a roll-out keeps its old ReplicaSets.
        Some(_) if object.int("/spec/replicas") == Some(0) => false,
        Some(owner) => Subject::of(owner.api_version, owner.kind).is_none(),
        // The API server's Service is no application: `default` is empty with it.
        None => {
            object.kind() != "Service" || object.key() != Key::namespaced("default", "kubernetes")
        }
    }
}
