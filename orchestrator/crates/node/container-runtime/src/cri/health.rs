//! Follows the runtime itself: whether it answers, and how it is configured.
//!
//! The runtime may be absent at the kubelet's start, and may come back in another version or with
//! other settings. It counts as available only once the node has adapted to those.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::client::CallError;
use super::info::{self, Info};
use super::{Cri, PATIENCE, monitor};
use pod_network::plugin::Installation;

/// How often the runtime is asked, as in upstream's PLEG.
const RELIST: Duration = Duration::from_secs(1);
/// How `status` names an outage.
const OUTAGE: &str = "cannot start or stop containers";

/// Polls the runtime, and makes the node NotReady if that keeps failing. Never returns.
pub(super) async fn follow(cri: &Cri) {
    let mut answered = cri.remote.client.is_available().then(Instant::now);
    loop {
        sleep(RELIST).await;
        match poll(cri).await {
            Ok(()) => {
                answered = Some(Instant::now());
                tasks::health::succeeded(OUTAGE);
            }
            // Containers outlive a restart of the runtime, so the node stays Ready, as in upstream.
            Err(why) if answered.is_some_and(|at| at.elapsed() < PATIENCE) => {
                tasks::health::urgent(OUTAGE, &why, RELIST);
            }
            Err(why) => publish_problem(cri, Some(why)),
        }
    }
}

/// Reads the runtime's settings and lists what runs. After a failure the runtime is unavailable.
pub(super) async fn poll(cri: &Cri) -> Result<(), String> {
    Box::pin(try_poll(cri)).await.inspect_err(|_| cri.remote.client.mark_unavailable())
}

async fn try_poll(cri: &Cri) -> Result<(), String> {
    let remote = &cri.remote;
    let socket = remote.record().socket;
    let down = |error: CallError| info::down_message(&socket, &error);

    let info = Arc::new(Info::ask(&remote.client).await.map_err(down)?);
    monitor::relist(remote).await.map_err(down)?;
    let has_changed = info != remote.info();
    if !has_changed && remote.client.is_available() {
        return Ok(());
    }

    let image_folder = info::image_folder(&remote.client).await.map_err(down)?;
    update_record(cri, &info)?;
    *remote.image_folder.lock() = image_folder;
    *remote.info.lock() = Arc::clone(&info);

    publish_problem(cri, info.problem.clone());
    if has_changed {
        // The Node also shows the runtime's version and features.
        cri.problem.send_modify(|_| ());
    }
    remote.client.mark_available();
    Ok(())
}

/// Puts our CNI plugin where the runtime looks for it now, and records that for `down`.
fn update_record(cri: &Cri, info: &Info) -> Result<(), String> {
    let config = &cri.node.config;
    let mut record = cri.remote.record();
    let former_plugin = record.plugin.take();

    record.name.clone_from(&info.name);
    if !cri.node.network.has_plugin() {
        record.plugin = Some(Installation {
            conf_dir: info.cni_conf_dir.clone(),
            bin_dir: info.cni_bin_dir.clone(),
            pods_dir: config.data_dir.join("pods"),
        });
    }

    if former_plugin != record.plugin
        && let Some(former) = former_plugin
    {
        former.remove().map_err(|error| error.to_string())?;
    }
    record.install_plugin(&config.program)?;
    record.write(&config.data_dir)?;
    *cri.remote.record.lock() = record;
    Ok(())
}

/// Sets why the node is not ready, and logs each new reason.
pub(super) fn publish_problem(cri: &Cri, problem: Option<String>) {
    if *cri.problem.borrow() == problem {
        return;
    }
    if let Some(why) = &problem {
        logging::warn!("{why}");
    }
    cri.problem.send_replace(problem);
}
