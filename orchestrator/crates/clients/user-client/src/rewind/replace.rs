//! Removes the claims and pods that stand in the way of earlier ones.
//!
//! A StatefulSet makes an empty claim as soon as a pod and its claim are gone. So the stopped pod is
//! kept by the finalizer [`HOLD`] until the earlier claim is back. The StatefulSet itself is not
//! written, so its other pods run on, and no operator scales it up again.

use std::collections::BTreeSet;
use std::time::Duration;

use http::Method;
use object_model::Object;
use object_model::storage::CLAIM_PROTECTION;
use serde_json::json;
use tokio::time::{Instant, sleep};

use crate::rewind::claims::used_by;
use crate::rewind::past::{Contents, Versions, list};
use crate::rewind::step::Action;
use crate::rewind::workloads::has_ended;
use crate::rewind::{steps, text};
use crate::{Client, Error, JSON, escape};

/// The finalizer of a pod whose claim is being replaced.
pub(crate) const HOLD: &str = pod_health::REWIND_FINALIZER;
/// How long the cluster may take for a step, beyond the grace period of pods.
const PATIENCE: Duration = Duration::from_secs(60);
const PAUSE: Duration = Duration::from_millis(250);

/// Deletes all claims that the plan replaces, and stops their pods. They go together, so that no pod
/// starts on an earlier claim beside a later one.
pub(crate) async fn remove_claims(client: &Client, contents: &Contents) -> Result<(), Error> {
    let replaced = steps(contents).into_iter().filter(|step| step.action == Action::Replace);
    let (claims, pods): (Vec<&Versions>, Vec<&Versions>) =
        replaced.map(|step| step.versions).partition(|versions| versions.is_claim());

    for pod in &pods {
        // A pod that is being deleted takes no further finalizer.
        edit_finalizers(client, &pod.path(), &|pod| {
            if !pod.is_deleting() {
                pod.add_finalizer(HOLD);
            }
        })
        .await?;
    }

    // From now on, no pod is scheduled or started with these claims.
    for claim in &claims {
        let Some(live) = &claim.live else { continue };
        delete(client, &claim.path(), live, false).await?;
    }
    let names = claims.iter().map(|claim| claim.name.as_str()).collect();
    stop_users(client, &contents.namespace, &names).await?;

    // The stopped pods would protect the claims for ever.
    for claim in &claims {
        edit_finalizers(client, &claim.path(), &|claim| {
            if claim.is_deleting() {
                claim.remove_finalizer(CLAIM_PROTECTION);
            }
        })
        .await?;
    }
    Ok(())
}

/// Deletes the pods that use these claims, and waits until their nodes have stopped them.
async fn stop_users(
    client: &Client,
    namespace: &str,
    claims: &BTreeSet<&str>,
) -> Result<(), Error> {
    let path = format!("/api/v1/namespaces/{}/pods", escape(namespace));
    let start = Instant::now();
    loop {
        let pods =
            list(client, &path, JSON, None).await?.into_iter().filter_map(Object::from_value);
        let mut users: Vec<Object> = pods.collect();
        users.retain(|pod| used_by(pod).any(|name| claims.contains(name)) && !has_stopped(pod));

        let Some(slowest) = users.iter().max_by_key(|pod| grace_period(pod)) else { return Ok(()) };
        if start.elapsed() > grace_period(slowest).saturating_add(PATIENCE) {
            let why = advice::command!("why pod/{} -n {}", slowest.name(), namespace);
            return Err(Error::Other(format!(
                "pod {} does not stop; see `{why}`, and then rewind again",
                slowest.name()
            )));
        }

        for pod in users.iter().filter(|pod| !pod.is_deleting()) {
            delete(client, &format!("{path}/{}", escape(pod.name())), pod, false).await?;
        }
        sleep(PAUSE).await;
    }
}

/// A kubelet ends the grace period of a deleted pod once it has released the pod's volumes.
fn has_stopped(pod: &Object) -> bool {
    if pod.is_deleting() {
        return pod.int("/metadata/deletionGracePeriodSeconds") == Some(0);
    }
    has_ended(pod) || (pod.text("/spec/nodeName").is_none() && !pod.has_finalizer(HOLD))
}

fn grace_period(pod: &Object) -> Duration {
    Duration::from_secs(pod.int("/spec/terminationGracePeriodSeconds").unwrap_or(0).unsigned_abs())
}

/// Has a pod's controller make it anew, from the template that the rewind has written.
pub(crate) async fn replace_pod(client: &Client, versions: &Versions) -> Result<(), Error> {
    let Some(pod) = &versions.live else { return Ok(()) };
    if let Some(owner) = pod.controller().filter(|owner| owner.kind == "StatefulSet") {
        let namespace = escape(&versions.namespace);
        let path =
            format!("/apis/apps/v1/namespaces/{namespace}/statefulsets/{}", escape(owner.name));
        wait_until_observed(client, &path).await;
    }

    let deleted = delete(client, &versions.path(), pod, false).await;
    edit_finalizers(client, &versions.path(), &|pod| _ = pod.remove_finalizer(HOLD)).await?;
    deleted
}

/// Waits until a workload's controller has seen its spec. A failure must not leave the pod held.
async fn wait_until_observed(client: &Client, path: &str) {
    let start = Instant::now();
    while start.elapsed() < PATIENCE
        && let Ok(workload) = client.get(path, JSON).await
        && workload["status"]["observedGeneration"].as_i64()
            < workload["metadata"]["generation"].as_i64()
    {
        sleep(PAUSE).await;
    }
}

/// Deletes this very object, unless it is gone already.
pub(crate) async fn delete(
    client: &Client,
    path: &str,
    object: &Object,
    is_dry_run: bool,
) -> Result<(), Error> {
    let options =
        json!({"preconditions": {"uid": object.uid()}, "dryRun": is_dry_run.then_some(["All"])});
    match client.json(Method::DELETE, path, Some(&options)).await {
        Err(error) if matches!(error.code(), Some(404 | 409)) => Ok(()),
        deleted => deleted.map(drop),
    }
}

/// Writes the finalizers that `edit` leaves an object with, if it exists.
async fn edit_finalizers(
    client: &Client,
    path: &str,
    edit: &(dyn Fn(&mut Object) + Sync),
) -> Result<(), Error> {
    let start = Instant::now();
    loop {
        let written = async {
            let Some(live) = Object::from_value(client.get(path, JSON).await?) else {
                return Ok(());
            };
            let mut edited = live.clone();
            edit(&mut edited);
            if edited.finalizers().eq(live.finalizers()) {
                return Ok(());
            }

            let patch = json!({"metadata": {
                "resourceVersion": text(&live["metadata"]["resourceVersion"]),
                "finalizers": edited.items("/metadata/finalizers"),
            }});
            client.patch(path, "application/merge-patch+json", &patch).await.map(drop)
        };
        match written.await {
            Err(error) if error.code() == Some(404) => return Ok(()),
            Err(error) if error.code() == Some(409) && start.elapsed() < PATIENCE => {}
            written => return written,
        }
    }
}
