//! Starts, replaces and stops a member's continuous backup.

use std::sync::Arc;

use store_config::{BackupConfig, Config, StorageKind};
use store_server::rpc::Member;
use store_server::tasks::Tasks;
use store_tools::backup::{self, Home, Monitor, Owner, Request, Status};
use tokio::sync::Mutex;
use tokio_util::sync::CancellationToken;

/// The backup's task. It outlives the member's other tasks, to save what they apply last.
pub(super) struct Backup {
    member: Arc<backup::Member>,
    task: Mutex<Task>,
}

impl Backup {
    pub(super) fn start(member: &Member, config: &Config, monitor: Arc<Monitor>) -> Self {
        let cluster = member.ids.cluster;
        let history = Arc::clone(member.peers.history());
        let owner = move || {
            let record = history.record.borrow();
            Owner::new(
                cluster,
                record.peers.values().copied().chain([record.incarnation]).collect(),
            )
        };
        let is_on_disk = config.disk.storage == StorageKind::Disk && config.devices.is_none();
        let member = Arc::new(backup::Member {
            monitor,
            reader: member.reader.clone(),
            raft: member.raft.clone(),
            ready: member.ready.clone(),
            owner: Box::new(owner),
            home: Home(is_on_disk.then(|| config.disk.data_dir.join("member/db"))),
        });

        let request = match config.cluster.backup.clone() {
            Some(config) => Request::Use(config.into()),
            None if config.cluster.turns_backup_off => Request::TurnOff,
            None => Request::Follow,
        };
        Self { task: Mutex::new(Task::start(&member, request)), member }
    }

    pub(super) fn status(&self) -> Option<Status> {
        self.member.monitor.status_if_on()
    }

    pub(super) async fn replace(&self, config: Option<BackupConfig>) {
        let mut task = self.task.lock().await;
        task.stop().await;

        let Some(mut config) = config else {
            if self.status().is_some() {
                self.member.monitor.turn_off();
            } else {
                *task = Task::start(&self.member, Request::Wait);
            }
            return;
        };
        config.flags = None;
        self.member.monitor.turn_on(&config);
        *task = Task::start(&self.member, Request::Use(config.into()));
    }

    pub(super) async fn stop(self) {
        self.task.into_inner().stop().await;
    }
}

struct Task {
    stop: CancellationToken,
    tasks: Tasks,
}

impl Task {
    fn start(member: &Arc<backup::Member>, request: Request) -> Self {
        let task = Self { stop: CancellationToken::new(), tasks: Tasks::new() };
        task.tasks.spawn("backup", Arc::clone(member).run(request, task.stop.clone()));
        task
    }

    async fn stop(&self) {
        self.stop.cancel();
        self.tasks.finish().await;
    }
}
