//! The files in which a worker records its pod, for the next kubelet and the next shim.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::Path;

use k8s_openapi::api::core::v1::PodSpec;
use serde_json::json;

use super::ManagedPod;
use api::{Ips, Object};
use container_runtime::cri::IDS_FILE;
use pod_devices::DEVICES_FILE;
use shim::{STATE_FILE, State};
use tasks::run_blocking;

/// The pod as it was admitted, with the resources that are allocated to it.
const RECORD_FILE: &str = "pod.json";
/// The ids of the containers that ran in earlier sandboxes.
const INHERITED_FILE: &str = "inherited.json";
/// The entries of a pod's directory from which its status is built; `down` keeps them.
pub(crate) const HISTORY_FILES: [&str; 5] =
    [RECORD_FILE, STATE_FILE, IDS_FILE, DEVICES_FILE, "messages"];

/// Reads the pod recorded in a pod directory.
pub(crate) fn read_record(pod_dir: &Path) -> Option<Object> {
    let text = std::fs::read(pod_dir.join(RECORD_FILE)).ok()?;
    Object::from_value(serde_json::from_slice(&text).ok()?)
}

/// The node's address as the pod knew it when it was recorded.
pub(super) fn host_ip_of(record: &Object) -> Option<IpAddr> {
    record.text("/status/hostIP")?.parse().ok()
}

/// Records the pod with the resources of `spec`.
pub(super) async fn write_record(
    pod: &ManagedPod,
    spec: &PodSpec,
    host_ip: Ips,
) -> Result<(), String> {
    let mut record = Object::clone(pod.object());
    record.set("/spec", json!(spec));
    record.set("/status/hostIP", host_ip.primary().to_string());
    write_file(pod, RECORD_FILE, record.as_value().to_string()).await
}

/// Records a pod whose record was lost.
pub(super) async fn restore_record(pod: &ManagedPod, host_ip: Ips) {
    if let Err(error) = write_record(pod, pod.spec(), host_ip).await {
        logging::warn!(pod = %pod.key(), error, "the pod's history cannot be recorded");
    }
}

pub(super) fn read_inherited(pod: &ManagedPod) -> Option<BTreeSet<String>> {
    serde_json::from_slice(&std::fs::read(pod.dir().join(INHERITED_FILE)).ok()?).ok()
}

pub(super) async fn write_inherited(
    pod: &ManagedPod,
    ids: &BTreeSet<String>,
) -> Result<(), String> {
    write_file(pod, INHERITED_FILE, json!(ids).to_string()).await
}

/// Replaces the state that a dead shim has left.
pub(super) async fn write_state(pod: &ManagedPod, state: &State) -> Result<(), String> {
    write_file(pod, STATE_FILE, json!(state).to_string()).await
}

/// Replaces a file in the pod's directory. Only the record is synced: after a power cut the others
/// are rebuilt from the pod's status.
async fn write_file(pod: &ManagedPod, name: &'static str, text: String) -> Result<(), String> {
    let dir = pod.dir().to_owned();
    let written = run_blocking(move || {
        base::file::create_dir_synced(&dir, 0o755)?;
        if name == RECORD_FILE {
            return base::file::write_atomic(&dir.join(name), text.as_bytes(), 0o644);
        }
        base::file::write_unsynced(&dir.join(name), text.as_bytes(), 0o666)
    });
    written.await.map_err(|error| format!("{}: {error}", pod.dir().display()))
}
