//! What the node's archive of logs learns from a pod's worker.

use pod_logs::archive::{Run, Source};
use shim::State;

use super::ManagedPod;
use pod_spec::container::exit_status;
use pod_spec::owners::owners;

/// Tells the archive of each run of a container, with the pod's present labels.
pub(super) fn announce(pod: &ManagedPod, state: &State) {
    let is_listed = !pod.is_gone();
    for container in state.containers.values() {
        let source = Source {
            namespace: pod.namespace().to_owned(),
            pod: pod.key().name.clone(),
            uid: pod.uid().to_owned(),
            labels: pod.object().labels().collect(),
            owners: owners(pod.object()),
            container: container.name.clone(),
            image: container.image.clone(),
            restart_count: container.attempt,
            ..Source::default()
        };
        let run = Run { source, ended: exit_status(&container.phase).is_some(), is_listed };
        pod.shared().logs.announce(pod.log_file(&container.name, container.attempt), run);
    }
}

/// Moves all logs of the pod into the archive.
pub(super) async fn release(pod: &ManagedPod, state: &State) {
    announce(pod, state);
    pod.shared().logs.release(&pod.log_dir()).await;
}
