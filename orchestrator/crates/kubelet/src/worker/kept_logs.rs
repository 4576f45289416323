//! What the node's archive of logs learns from a pod's worker.

use super::Worker;
use crate::pod::owners::owners;
use crate::pod::plan::exit_status;
use log_archive::{Run, Source};

impl Worker {
    /// Tells the archive of each run of a container, with the pod's present labels.
    pub(super) fn announce_logs(&self) {
        let is_listed = !self.updates.borrow().gone;
        for container in self.state.containers.values() {
            let source = Source {
                namespace: self.key.namespace.clone().unwrap_or_default(),
                pod: self.key.name.clone(),
                uid: self.uid.clone(),
                labels: self.object.labels().collect(),
                owners: owners(&self.object),
                container: container.name.clone(),
                image: container.image.clone(),
                restart_count: container.attempt,
                ..Source::default()
            };
            let run = Run { source, ended: exit_status(&container.phase).is_some(), is_listed };
            self.shared.logs.announce(self.log_file(&container.name, container.attempt), run);
        }
    }

    /// Moves all logs of the pod into the archive.
    pub(super) async fn release_logs(&self) {
        self.announce_logs();
        self.shared.logs.release(&self.shared.log_dir(&self.key, &self.uid)).await;
    }
}
