//! Starts and stops a member's continuous backup.

use std::sync::Arc;

use tokio::sync::Mutex;
use tokio_util::sync::CancellationToken;

use crate::backup::{Monitor, Owner, Service};
use crate::config::{BackupConfig, Config};
use crate::random::Random;
use crate::rpc::Member;
use crate::tasks::Tasks;

/// The backup's task. It outlives the member's other tasks, to save what they apply last.
pub(super) struct Backup {
    pub(super) monitor: Arc<Monitor>,
    task: Mutex<Task>,
}

impl Backup {
    pub(super) fn start(member: &Arc<Member>, config: &Config, monitor: Arc<Monitor>) -> Self {
        let task = Task::start(member, config.cluster.backup.clone(), &monitor);
        Self { monitor, task: Mutex::new(task) }
    }

    pub(super) async fn replace(&self, member: &Arc<Member>, config: Option<BackupConfig>) {
        let mut task = self.task.lock().await;
        task.stop().await;
        *task = Task::start(member, config, &self.monitor);
    }

    pub(super) async fn stop(self) {
        self.task.into_inner().stop().await;
    }
}

#[derive(Default)]
struct Task {
    stop: CancellationToken,
    tasks: Tasks,
}

impl Task {
    fn start(member: &Arc<Member>, config: Option<BackupConfig>, monitor: &Arc<Monitor>) -> Self {
        let Some(config) = config else {
            monitor.turn_off();
            return Self::default();
        };
        monitor.turn_on(config.buffer_bytes);
        let (cluster, history) = (member.ids.cluster, Arc::clone(member.peers.history()));
        let owner = move || {
            let record = history.record.borrow();
            Owner::new(
                cluster,
                record.peers.values().copied().chain([record.incarnation]).collect(),
            )
        };
        let service = Service {
            config,
            monitor: Arc::clone(monitor),
            reader: member.reader.clone(),
            raft: member.raft.clone(),
            owner: Box::new(owner),
            random: Random::from_system(),
        };
        let (stop, tasks) = (CancellationToken::new(), Tasks::new());
        tasks.spawn("backup", service.run(stop.clone()));
        Self { stop, tasks }
    }

    async fn stop(&self) {
        self.stop.cancel();
        self.tasks.finish().await;
    }
}
