//! The pods and the data of a machine that `node remove` retires.

use std::io::Write as _;
use std::time::Duration;

use anyhow::{bail, ensure};
use http::Method;
use serde_json::Value;
use tokio::time::{Instant, sleep};

use api::Object;
use user_client::drain::{Data, Drain, Eviction, LeftBehind, Progress, by_reason};
use user_client::{Client, JSON};

const POLL: Duration = Duration::from_secs(1);
/// How long the controllers of a Node's finalizers are waited for.
const DELETION_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) fn node_path(name: &str) -> String {
    format!("/api/v1/nodes/{name}")
}

/// The status of a Node's Ready condition.
pub(crate) fn is_ready(node: &Value) -> bool {
    let mut conditions = node["status"]["conditions"].as_array().into_iter().flatten();
    conditions.any(|condition| condition["type"] == "Ready" && condition["status"] == "True")
}

/// Fails if a claim has its volume on the node, or if that cannot be ruled out.
pub(crate) async fn ensure_no_bound_volumes(drain: &Drain<'_>) -> anyhow::Result<()> {
    let name = drain.node;
    let left = drain.left_behind().await;
    ensure!(
        left.unknown.is_empty() && !left.data.iter().any(|data| matches!(data, Data::Bound { .. })),
        "{name} is not removed, since claims would lose their volumes. Move them with `{}`. With \
         --abandon-volumes it is removed anyway, and {}",
        advice::command!("drain {} --ignore-daemonsets --move-volumes", name),
        left.describe(name).unwrap_or_default()
    );
    Ok(())
}

/// Cordons the node and evicts its pods. Returns when they are gone, or the node is no longer Ready
/// and so cannot end them.
pub(crate) async fn evict_pods(drain: &Drain<'_>, timeout: Duration) -> anyhow::Result<()> {
    drain.cordon().await?;
    let plan = drain.plan().await?;
    ensure!(plan.refusals.is_empty(), by_reason(plan.refusals).join("; "));

    let report = |pod: &Object, progress: Progress<'_>| {
        let _ = match progress {
            Progress::Evicting => writeln!(std::io::stdout(), "evicting pod {}", pod.key()),
            Progress::Deferred(error) => writeln!(std::io::stdout(), "  {}", error.message()),
            Progress::Overdue | Progress::Gone => Ok(()),
        };
    };
    let remaining = tokio::select! {
        remaining = drain.evict_all(plan.leaving, Some(timeout), &report) => remaining?,
        not_ready = await_not_ready(drain) => {
            not_ready?;
            warn(&format!("{} is no longer Ready, so its pods may still run", drain.node));
            return Ok(());
        }
    };

    // A refusal says more than a pod that is merely slow.
    let worst = remaining.iter().min_by_key(|one| matches!(one.eviction, Eviction::Accepted));
    let Some(worst) = worst else {
        if let Some(warning) = drain.arrivals().await? {
            warn(&warning);
        }
        return Ok(());
    };
    let why = match &worst.eviction {
        Eviction::Accepted => "it is still stopping".to_owned(),
        Eviction::Deferred(error) | Eviction::Failed(error) => error.message(),
    };
    bail!(
        "{} still has pods ({}; {}: {why}) and stays, cordoned; try again, or remove it with its \
         pods by --force",
        drain.node,
        remaining.len(),
        worst.pod.key()
    )
}

async fn await_not_ready(drain: &Drain<'_>) -> anyhow::Result<()> {
    while is_ready(&drain.client.get(&node_path(drain.node), JSON).await?) {
        sleep(POLL).await;
    }
    Ok(())
}

/// Deletes a Node, and waits until it is gone. The machine is out of the cluster by then, so a Node
/// that stays is only warned of.
pub(crate) async fn delete_node(api: &Client, name: &str) -> anyhow::Result<()> {
    let path = node_path(name);
    match api.json(Method::DELETE, &path, None).await {
        Err(error) if error.code() != Some(404) => bail!("cannot delete its Node: {error}"),
        _ => {}
    }

    let deadline = Instant::now() + DELETION_TIMEOUT;
    loop {
        let why = match api.get(&path, JSON).await {
            Err(error) if error.code() == Some(404) => return Ok(()),
            Err(error) => format!("may still exist: {}", error.message()),
            Ok(node) => why_it_stays(&node),
        };
        if Instant::now() >= deadline {
            warn(&format!("the Node {name} {why}"));
            return Ok(());
        }
        sleep(POLL).await;
    }
}

/// Why a Node exists after its deletion.
fn why_it_stays(node: &Value) -> String {
    let metadata = &node["metadata"];
    if metadata["deletionTimestamp"].is_null() {
        return "was registered again; stop its kubelet, and repeat this command".to_owned();
    }
    format!("stays until its finalizers are removed: {}", metadata["finalizers"])
}

fn warn(text: &str) {
    let _ = writeln!(std::io::stdout(), "warning: {text}");
}

/// What to do with the removed machine. Erasing is never advised: the files of a deleted
/// PersistentVolume may be there, of which the cluster knows nothing.
pub(crate) fn advice(name: &str, left: &LeftBehind, was_live: bool, was_master: bool) -> String {
    let caution = match left.describe(name) {
        Some(data) => data,
        // Its volumes may have been recovered elsewhere, from backups that lack the last writes.
        None if !was_live => "its disk may hold newer files than the cluster has.".to_owned(),
        None if was_master => "its data directory may hold snapshots and backups.".to_owned(),
        None => "storage/ in its data directory may hold files of former volumes.".to_owned(),
    };
    format!(
        "`{}` there stops it. Copy what you need before you erase it, as {caution}",
        advice::on_machine!(name, "down")
    )
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_node_that_outlives_its_deletion_is_explained() {
        let held = json!({"deletionTimestamp": "2026-01-01T00:00:00Z", "finalizers": ["a.io/b"]});
        assert!(why_it_stays(&json!({"metadata": held})).contains("a.io/b"));
        assert!(why_it_stays(&json!({"metadata": {}})).contains("registered again"));
    }
}
