//! The containers of all nodes, as the history wants them. They outlast their node's pause.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::scheduler;
use crate::seeded::Bug;
use crate::volumes::Volumes;
use api::{Key, Object};
use tests::jepsen::orchestrator::history::{Process, Record, Recorder, Time};

pub(crate) struct Containers {
    /// By node and pod.
    running: Mutex<BTreeMap<(String, Key), Process>>,
    pub(crate) volumes: Volumes,
    log: Arc<Recorder>,
    bug: Option<Bug>,
}

/// True time: the clocks of a node may be wrong.
fn now() -> Time {
    scheduler::elapsed().as_nanos().try_into().unwrap()
}

impl Containers {
    pub(crate) fn new(log: Arc<Recorder>, bug: Option<Bug>) -> Self {
        Self { running: Mutex::default(), volumes: Volumes::default(), log, bug }
    }

    /// The uids of the pods that run in the namespace `default`.
    pub(crate) fn running(&self) -> BTreeSet<String> {
        let running = self.running.lock();
        let own =
            running.iter().filter(|((_, pod), _)| pod.namespace.as_deref() == Some("default"));
        own.map(|(_, process)| process.uid.clone()).collect()
    }

    pub(crate) fn stop_all(&self) {
        std::mem::take(&mut *self.running.lock()).into_values().for_each(|it| self.record(it));
    }

    fn record(&self, process: Process) {
        self.log.write(&Record::Process(Process { to: now(), ..process }));
    }
}

pub(crate) struct NodeRuntime {
    pub(crate) node: String,
    pub(crate) all: Arc<Containers>,
}

impl simulate::Runtime for NodeRuntime {
    fn start(&self, pod: &Object, mut address: Ipv4Addr) {
        if self.all.bug == Some(Bug::ShareAddresses) {
            address &= Ipv4Addr::new(255, 0, 0, 255);
        }
        self.all.volumes.write(&self.node, pod);
        let (name, uid, machine) = (pod.name().to_owned(), pod.uid().to_owned(), self.node.clone());
        let process = Process { pod: name, uid, machine, address, from: now(), to: 0 };
        let earlier = self.all.running.lock().insert((self.node.clone(), pod.key()), process);
        earlier.into_iter().for_each(|process| self.all.record(process));
    }

    fn stop(&self, pod: &Key) {
        let stopped = self.all.running.lock().remove(&(self.node.clone(), pod.clone()));
        stopped.into_iter().for_each(|process| self.all.record(process));
    }
}
