//! Runs a member's controllers while it has a credential, and keeps its Lease and certificate fresh.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use serde_json::json;
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};

use super::capacity::Tracker;
use super::credential::{Credential, REQUESTED, STOPPED};
use super::{REPORT_ANNOTATION, lease_key};
use crate::agent::{Agent, PodNetwork};
use crate::names::{LEASE, NAMESPACE, SECRET, SYSTEM_NAMESPACE, member_namespace};
use crate::reconcile::Runner;
use crate::{Api, Error};
use api::Key;
use controller_runtime::projection::Projection;
use tasks::Tasks;
use user_client::with_query;

const HEARTBEAT_RETRY: Duration = Duration::from_secs(1);
/// A large cluster lists its pods for longer, and renews its Lease without a report meanwhile.
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);
const RENEWAL_CHECK: Duration = Duration::from_secs(10);
const SESSION_RETRY: Duration = Duration::from_secs(5);

/// Runs the agent of the cluster `local` whenever that is a member, until it is dropped.
#[tasks::boxed]
pub async fn run(local: Api, network: Option<PodNetwork>, metrics: metrics::Registry) {
    let runner = Runner(metrics);
    let key = Credential::secret_key();
    let selector = format!("metadata.name={}", key.name);
    let path =
        with_query(&SECRET.list_path(Some(SYSTEM_NAMESPACE)), &[("fieldSelector", &selector)]);
    let secrets = local.project(path, |secret| Some(Credential::of(&secret)));
    let changed = changes(&secrets);
    let sessions = async {
        loop {
            let session = async {
                while let Some(credential) = secrets.get(&key)
                    && let Err(error) = Box::pin(serve(&local, network, &runner, &credential)).await
                {
                    let summary = format!("the federation's agent cannot run with Secret {key}");
                    tasks::retrying!(&summary, error, SESSION_RETRY);
                    sleep(SESSION_RETRY).await;
                }
                std::future::pending().await
            };
            tokio::select! {
                () = changed.notified() => {}
                () = session => {}
            }
        }
    };
    tokio::join!(secrets.run(), sessions);
}

fn changes<T: PartialEq + Send + Sync + 'static>(cache: &Projection<T>) -> Arc<Notify> {
    let changed = Arc::new(Notify::new());
    let notify = Arc::clone(&changed);
    cache.on_change(move |_, _, _| notify.notify_one());
    changed
}

async fn serve(
    local: &Api,
    network: Option<PodNetwork>,
    runner: &Runner,
    credential: &Credential,
) -> Result<(), Error> {
    if credential.leaving.as_deref() == Some(REQUESTED) {
        Credential::set_leaving(local, STOPPED).await?;
    }
    if credential.leaving.is_some() || !credential.has_joined() {
        return Ok(());
    }
    let tasks = Tasks::new();
    let _disconnect = tasks.token().drop_guard();
    let name = credential.name.clone();
    let hub = credential.connect(&tasks)?;
    logging::info!(name, hub = credential.server, "this cluster is a member of a federation");
    let namespace = member_namespace(&name);
    let agent = Agent {
        name,
        cluster_set: credential.cluster_set(),
        namespace,
        hub,
        local: local.clone(),
        network,
        runner: runner.clone(),
    };
    let capacity = Tracker::new(local);
    let (refusals, mut is_refused) = watch::channel(false);
    // A watch outlasts its permission, and would show a removed member its successor's objects.
    let controllers = async {
        while is_refused.wait_for(|refused| !refused).await.is_ok() {
            tokio::select! {
                () = async { _ = is_refused.wait_for(|refused| *refused).await } => {}
                () = agent.run() => {}
            }
        }
    };
    // The Lease goes when the member is removed, and a heartbeat then finds that out at once.
    let leases = agent.hub.project(LEASE.list_path(Some(&agent.namespace)), |_| Some(()));
    let wake = changes(&leases);
    tokio::join!(
        controllers,
        leases.run(),
        capacity.run(),
        send_heartbeats(&agent, credential, &capacity, &wake, &refusals),
        renew_certificate(&agent, credential),
    );
    Ok(())
}

async fn send_heartbeats(
    agent: &Agent,
    credential: &Credential,
    capacity: &Tracker,
    wake: &Notify,
    is_refused: &watch::Sender<bool>,
) {
    let mut has_failed = false;
    loop {
        let result = heartbeat(agent, credential, capacity).await;
        let failure = result.as_ref().err().map(Error::code);
        is_refused.send_replace(matches!(failure, Some(Some(401 | 403))));
        match &result {
            Ok(_) if has_failed => logging::info!("the Lease on the hub is renewed again"),
            Ok(_) => {}
            Err(error) => report_hub_failure("cannot renew the Lease", error, HEARTBEAT_RETRY),
        }
        has_failed = result.is_err();
        _ = timeout(result.unwrap_or(HEARTBEAT_RETRY), wake.notified()).await;
    }
}

/// Logs a failed request to the hub. For `status` it is a warning: a member works without its hub.
fn report_hub_failure(summary: &str, error: &Error, pause: Duration) {
    logging::warn!("{summary}: {}", explain(error));
    // `status` shows this text on other machines too.
    let cause = advice::with_placeholders(|| explain(error));
    tasks::health::warning(&format!("{summary} on the federation's hub"), &cause, pause);
}

/// The error of a member's request to its hub, with the remedy.
pub(crate) fn explain(error: &Error) -> String {
    let cause = match error.code() {
        Some(401) => "this cluster's certificate has expired, or the hub has rotated its CA",
        Some(403) => "the hub has removed this cluster, or does not know it",
        _ => return error.message(),
    };
    format!(
        "{cause}; run `{}` again, or `{}`",
        advice::command!("federation join"),
        advice::command!("federation leave")
    )
}

/// Renews the Lease if the member's own API works, and returns the time until the next renewal.
async fn heartbeat(
    agent: &Agent,
    credential: &Credential,
    capacity: &Tracker,
) -> Result<Duration, Error> {
    let own = |error| Error::Other(format!("this cluster's own API fails: {error}"));
    // Unlike the version, an object needs the cluster's store.
    agent.local.get(&NAMESPACE.path(&Key::cluster(SYSTEM_NAMESPACE))).await.map_err(own)?;
    let version = agent.local.get("/version").await.map_err(own)?;
    let version = version.as_ref().and_then(|info| info.text("/gitVersion")).unwrap_or_default();
    let mut patch = json!({"spec": {"renewTime": api::time::micros(Timestamp::now())}});
    patch["metadata"]["annotations"][join::rotation::MEMBER_ISSUER] =
        pki::rotation::issuer(&credential.certificate).into();
    if timeout(REPORT_TIMEOUT, capacity.synced()).await.is_ok() {
        let mut report = capacity.report();
        report.insert("version".to_owned(), version.to_owned());
        patch["metadata"]["annotations"][REPORT_ANNOTATION] = json!(report).to_string().into();
    }
    let lease = agent.hub.merge(&LEASE.path(&lease_key(&agent.name)), &patch).await?;
    let seconds = lease.int("/spec/leaseDurationSeconds").unwrap_or_default().clamp(1, 40);
    Ok(Duration::from_secs(seconds.unsigned_abs()) / 4)
}

/// Success changes the Secret, which starts a new session.
async fn renew_certificate(agent: &Agent, credential: &Credential) {
    loop {
        if credential.renew_at <= Timestamp::now() || credential.is_outdated(&agent.hub).await {
            match credential.renew(&agent.hub, &agent.local, &BTreeMap::new()).await {
                Ok(_) => return,
                Err(error) => {
                    report_hub_failure("cannot renew the certificate", &error, RENEWAL_CHECK)
                }
            }
        }
        sleep(RENEWAL_CHECK).await;
    }
}
