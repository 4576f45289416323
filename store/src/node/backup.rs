//! Starts and stops a member's continuous backup.

use std::sync::Arc;

use tokio_util::sync::CancellationToken;

use crate::backup::{Monitor, Owner, Service};
use crate::config::Config;
use crate::random::Random;
use crate::rpc::Member;
use crate::tasks::Tasks;

/// The backup's task. It outlives the member's other tasks, to save what they apply last.
pub(super) struct Backup {
    pub(super) monitor: Arc<Monitor>,
    stop: CancellationToken,
    tasks: Tasks,
}

impl Backup {
    pub(super) fn start(
        member: &Arc<Member>,
        config: &Config,
        monitor: Option<Arc<Monitor>>,
    ) -> Option<Self> {
        let (config, monitor) = config.cluster.backup.clone().zip(monitor)?;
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
            monitor: Arc::clone(&monitor),
            reader: member.reader.clone(),
            raft: member.raft.clone(),
            owner: Box::new(owner),
            random: Random::from_system(),
        };
        let (stop, tasks) = (CancellationToken::new(), Tasks::new());
        tasks.spawn("backup", service.run(stop.clone()));
        Some(Self { monitor, stop, tasks })
    }

    pub(super) async fn stop(self) {
        self.stop.cancel();
        self.tasks.finish().await;
    }
}
