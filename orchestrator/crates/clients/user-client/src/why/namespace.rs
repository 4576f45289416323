//! Examines all that runs in a namespace or in the cluster, or a part of that.

use std::collections::VecDeque;
use std::time::Duration;

use jiff::Timestamp;
use object_model::{Key, Object};
use pod_health::why::related::Subject;
use pod_health::why::{Answer, Question, Survey};

use super::reader::{Reader, is_not_found, path};
use super::related::pod_labels;
use super::{Walk, check_name, gateway, reported};
use crate::rewind::Scope;
use crate::{Client, Error};

/// After this time a survey examines no further object, since other namespaces wait for theirs.
const SURVEY_TIME_MAX: Duration = Duration::from_secs(20);

/// Beside pods and routes. Causes mostly lie in workloads, so those come first.
pub(super) const RESOURCES: [&str; 12] = [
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
    let mut walk = Walk::new(client, question(Some(name), &Scope::Namespace)).await;
    follow(&mut walk, Some(name), &Scope::Namespace).await?;
    Ok(walk.finish())
}

pub(super) fn question(namespace: Option<&str>, scope: &Scope) -> Question {
    let place =
        namespace.map_or_else(|| "the cluster".to_owned(), |name| format!("namespace {name}"));
    Question::Group(scope.describe(&place))
}

/// Examines what the scope selects in a namespace, or with `None` in all.
#[tasks::boxed]
pub(super) async fn follow(
    walk: &mut Walk,
    namespace: Option<&str>,
    scope: &Scope,
) -> Result<(), Error> {
    namespace.map(check_name).transpose()?;
    let name = namespace.unwrap_or_default();
    let pods = walk.reader.try_list(path("pods", name)).await?;

    let mut roots = reported::roots(&mut walk.reader, namespace).await;
    roots.extend(read_roots(&mut walk.reader, name, &pods).await?);
    roots.retain(|root| is_selected(scope, root));
    walk.follow(roots).await;
    Ok(())
}

/// A selector also means the workloads whose pods it matches.
fn is_selected(scope: &Scope, object: &Object) -> bool {
    match scope {
        Scope::Namespace => true,
        Scope::Selector(selector) if selector.matches_labels(pod_labels(object)) => true,
        _ => scope.matches(object.namespace().unwrap_or_default(), object),
    }
}

/// The findings of [`explain_namespace`] as a list, for the present or a time in the past. It is
/// asked for often, so it leaves out the kinds without rules, which cost a request each.
#[tasks::boxed]
pub async fn survey_namespace(
    client: &Client,
    name: &str,
    at: Option<Timestamp>,
) -> Result<Survey, Error> {
    survey(client, name, at, Kinds::WithRules).await
}

/// Which objects a survey examines.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kinds {
    WithRules,
    /// Also those that only have conditions.
    All,
}

#[tasks::boxed]
pub(crate) async fn survey(
    client: &Client,
    name: &str,
    at: Option<Timestamp>,
    kinds: Kinds,
) -> Result<Survey, Error> {
    check_name(name)?;
    let mut walk = Walk::new(client, question(Some(name), &Scope::Namespace)).await;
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
    if kinds == Kinds::All {
        roots.extend(reported::roots(&mut walk.reader, Some(name)).await);
    }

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

        let explanation = walk.examine(&object, true).await;
        pending.extend(explanation.blockers.iter().chain(&explanation.callees).cloned());
        survey.add(object, explanation, walk.reader.now());
    }

    survey.is_incomplete = walk.reader.is_incomplete || walk.reader.is_cut_off;
    survey.gaps = walk.reader.gaps;
    Ok(survey)
}

/// The objects with which a walk through a namespace begins. The empty name stands for all.
async fn read_roots(
    reader: &mut Reader,
    name: &str,
    pods: &[Object],
) -> Result<Vec<Object>, Error> {
    let mut roots = Vec::new();
    if name.is_empty() {
        roots = reader.list_each(&["namespaces"], "").await;
    } else {
        match reader.try_get("namespaces", &Key::cluster(name)).await {
            Ok(namespace) => roots.push(namespace),
            Err(error) if is_not_found(&error) => return Err(error),
            Err(_) => {}
        }
    }
    roots.retain(Object::is_deleting);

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
