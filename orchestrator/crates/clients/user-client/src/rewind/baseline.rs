//! What worked at the earlier time. A rewind waits only for that, since it cannot mend the rest.

use std::collections::{BTreeMap, BTreeSet};

use jiff::{SignedDuration, Timestamp};
use object_model::{Object, time};
use pod_health::Facts;
use pod_health::summary::{Summary, summarize};
use pod_health::why::Survey;
use serde_json::Value;

use crate::rewind::past::{Contents, list};
use crate::why::{Kinds, Level, survey};
use crate::{Client, Error, JSON, escape};

/// A container that has run no longer than this since a crash may be about to crash again.
const RECOVERY: SignedDuration = SignedDuration::from_secs(10);

#[derive(Debug, Default)]
pub struct Baseline {
    /// The kinds and names of the objects that had a fault, and of their controllers.
    faulty: BTreeSet<(String, String)>,
    /// The names of the custom resources that were ready, by the path of their list.
    ready: BTreeMap<String, BTreeSet<String>>,
}

impl Baseline {
    #[tasks::boxed]
    pub async fn read(client: &Client, contents: &Contents) -> Result<Self, Error> {
        // The faults of an operation of Helm that the rewind has avoided are no excuse.
        let at = contents.settled.last().map_or(contents.at, |(_, time)| *time);
        let client = client.with_backups_at(at, contents.from.as_deref());
        let survey = survey(&client, &contents.namespace, Some(at), Kinds::All).await?;

        // A survey of the past leaves out the pods.
        let path = format!("/api/v1/namespaces/{}/pods", escape(&contents.namespace));
        let pods = list(&client, &path, JSON, Some(at)).await?;
        let pods: Vec<Object> = pods.into_iter().filter_map(Object::from_value).collect();
        let failing = pods.iter().filter(|pod| was_failing(pod, at));
        Ok(Self { ready: ready_resources(contents), ..Self::of(faulty(&survey).chain(failing)) })
    }

    pub(crate) fn of<'a>(objects: impl IntoIterator<Item = &'a Object>) -> Self {
        Self { faulty: objects.into_iter().flat_map(lineage).collect(), ..Self::default() }
    }

    /// The custom resources that were ready then, and that their operators have not yet reported
    /// ready again. To `why`, a status that is missing or out of date is no certain fault.
    #[tasks::boxed]
    pub async fn unready(&self, client: &Client) -> Result<Vec<Object>, Error> {
        let mut unready = Vec::new();
        for (path, names) in &self.ready {
            let live = match list(client, path, JSON, None).await {
                // The plan has said that their CRD stays deleted.
                Err(error) if error.code() == Some(404) => continue,
                live => live?,
            };
            let live = live.into_iter().filter_map(Object::from_value);
            unready.extend(live.filter(|it| names.contains(it.name()) && !is_ready(it)));
        }
        Ok(unready)
    }

    /// Whether the object, or its workload, had a fault then.
    pub fn excuses(&self, object: &Object) -> bool {
        lineage(object).iter().any(|name| self.faulty.contains(name))
    }

    /// Whether the namespace has faults now, and had each of them then.
    #[tasks::boxed]
    pub async fn excuses_all(&self, client: &Client, namespace: &str) -> Result<bool, Error> {
        let survey = survey(client, namespace, None, Kinds::All).await?;
        let mut faulty = faulty(&survey).peekable();
        Ok(!survey.is_incomplete && faulty.peek().is_some() && faulty.all(|it| self.excuses(it)))
    }
}

fn ready_resources(contents: &Contents) -> BTreeMap<String, BTreeSet<String>> {
    let mut ready = BTreeMap::<String, BTreeSet<String>>::new();
    for versions in &contents.objects {
        let is_custom = versions.kind().is_empty() && versions.namespace == contents.namespace;
        if is_custom && versions.past.as_ref().is_some_and(is_ready) {
            let path = versions.resource.path(Some(&contents.namespace), None);
            ready.entry(path).or_default().insert(versions.name.clone());
        }
    }
    ready
}

/// Whether an operator has found the object's present spec ready.
fn is_ready(object: &Object) -> bool {
    object.condition("Ready").is_some_and(|ready| {
        let seen = ready["observedGeneration"].as_i64();
        let seen = seen.or_else(|| object.int("/status/observedGeneration"));
        ready["status"] == "True" && seen.is_none_or(|seen| seen >= object.generation())
    })
}

fn faulty(survey: &Survey) -> impl Iterator<Item = &Object> {
    let problems = survey.problems.iter();
    problems
        .filter(|problem| problem.findings.iter().any(|finding| finding.level == Level::Fault))
        .map(|problem| &problem.object)
}

/// A pod that was merely starting does not count. One that was between two crashes does.
fn was_failing(pod: &Object, at: Timestamp) -> bool {
    let had_just_crashed = |status: &Value| {
        let code = status["lastState"]["terminated"]["exitCode"].as_i64();
        let started = status["state"]["running"]["startedAt"].as_str().and_then(time::parse);
        code.is_some_and(|code| code != 0)
            && started.is_none_or(|started| at.duration_since(started) <= RECOVERY)
    };
    matches!(summarize(pod, &Facts::default(), at), Summary::Failing(_) | Summary::Lost(_))
        || (pod.text("/status/phase") == Some("Running")
            && pod.items("/status/containerStatuses").iter().any(had_just_crashed))
}

/// The kinds and names of an object and its controllers. ReplicaSets and Jobs come and go, and are
/// named after the workload that has made them.
fn lineage(object: &Object) -> Vec<(String, String)> {
    let mut names = vec![(object.kind(), object.name())];
    if let Some(owner) = object.controller() {
        names.push((owner.kind, owner.name));
        match (owner.kind, owner.name.rsplit_once('-')) {
            ("ReplicaSet", Some((name, _))) => names.push(("Deployment", name)),
            ("Job", Some((name, minute))) if minute.parse::<u64>().is_ok() => {
                names.push(("CronJob", name));
            }
            _ => {}
        }
    }
    names.into_iter().map(|(kind, name)| (kind.to_owned(), name.to_owned())).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_container_between_two_crashes_was_failing() {
        let status = json!({
            "name": "web", "ready": true, "restartCount": 1,
            "state": {"running": {"startedAt": "2030-01-01T00:00:00Z"}},
            "lastState": {"terminated": {"exitCode": 1, "finishedAt": "2030-01-01T00:00:00Z"}},
        });
        let pod = Object::from_value(json!({
            "apiVersion": "v1", "kind": "Pod", "metadata": {"name": "web"},
            "spec": {"nodeName": "n1", "containers": [{"name": "web"}]},
            "status": {
                "phase": "Running", "containerStatuses": [status],
                "conditions": [{"type": "Ready", "status": "True"}],
            },
        }))
        .unwrap();

        assert!(was_failing(&pod, "2030-01-01T00:00:01Z".parse().unwrap()));
        assert!(!was_failing(&pod, "2030-01-01T00:01:00Z".parse().unwrap()));
    }
}
