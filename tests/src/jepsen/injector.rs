//! The store's nemesis and supervisor, for a run that has clients and checkers of its own.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::client::Setting;
use super::cluster::Cluster;
use super::history::{Failure, Record};
use super::nemesis::Nemesis;
use super::plan::{Step, Whom};
use super::recorder::Recorder;
use super::run::operator_client;
use super::supervisor::Supervisor;

/// Injects faults on request, and restarts members that end, until it is dropped.
pub struct Injector {
    nemesis: Nemesis,
    history: PathBuf,
    _running: (watch::Sender<bool>, JoinSet<()>),
}

impl Injector {
    /// Records its own calls and findings in `history`.
    pub fn start(cluster: Arc<dyn Cluster>, seed: u64, history: &Path) -> io::Result<Self> {
        let urls = Arc::new((1..=cluster.count()).map(|member| cluster.url(member)).collect());
        let (running, stop) = watch::channel(false);
        let setting = Setting { urls, recorder: Arc::new(Recorder::new(history)?), stop, seed };
        let supervisor = Arc::new(Supervisor::new(cluster));
        let task = JoinSet::from_iter([Arc::clone(&supervisor).run(setting.clone())]);
        let nemesis = Nemesis { supervisor: Some(supervisor), setting, start: Instant::now() };
        Ok(Self { nemesis, history: history.to_owned(), _running: (running, task) })
    }

    /// Begins a fault now, heals it when its time is over, and says what it was.
    pub async fn inject(&self, step: &Step) -> String {
        Box::pin(self.nemesis.inject(step, &mut operator_client(&self.nemesis.setting))).await
    }

    /// The store's leader, or any member if there is none.
    pub async fn leader(&self) -> usize {
        self.nemesis.find(Whom::Leader).await
    }

    /// Lets compactions go up to this revision.
    pub fn allow_compaction(&self, revision: i64) {
        self.nemesis.setting.recorder.observed.store(revision, Ordering::Relaxed);
    }

    /// What has gone wrong so far, such as a member that ended without a reason.
    pub fn failures(&self) -> io::Result<Vec<Failure>> {
        self.nemesis.setting.recorder.flush();
        let mut failures = Vec::new();
        for line in std::fs::read_to_string(&self.history)?.lines() {
            if let Record::Failure(failure) = serde_json::from_str(line)? {
                failures.push(failure);
            }
        }
        Ok(failures)
    }
}
