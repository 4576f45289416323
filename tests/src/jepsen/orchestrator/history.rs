//! What happened in a run on a whole cluster: one JSON object a line, written as it happens.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{LineWriter, Write as _};
use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::Mutex;
use std::time::Instant;

use serde::{Deserialize, Serialize};

pub use crate::jepsen::history::{Failure, Fault, Time};

/// A `resourceVersion`. Ours are the store's revisions, and so can be compared.
pub type Revision = u64;

/// One line.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Record {
    /// What ran; the first line.
    Cluster(Setup),
    /// A client has read a list and tried to append to it.
    Append(Append),
    /// A watcher was told of a change.
    Event(Event),
    /// A container's process has ended, or the run has.
    Process(Process),
    /// A client has seen that the controllers have acted on a new change.
    Reconcile(Time),
    /// Something was done to a machine.
    Fault(Fault),
    /// The run itself saw something that must not be.
    Failure(Failure),
    /// The cluster after healing.
    Final(Final),
}

/// What ran.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Setup {
    /// What the faults were drawn from.
    pub seed: u64,
    /// The names of masters and nodes.
    pub machines: Vec<String>,
    /// The pods that each workload asks for, by its label `app`.
    pub replicas: BTreeMap<String, usize>,
    /// The `minAvailable` of the workload [`GUARDED`].
    pub min_available: usize,
}

/// The Deployment that is rolled out all the time.
pub const ROLLING: &str = "rolling";
/// The StatefulSet, which is rolled out too, and whose pods are deleted.
pub const STATEFUL: &str = "stateful";
/// The Deployment with a disruption budget. Its pods go only by eviction.
pub const GUARDED: &str = "guarded";

/// A read of a list in a ConfigMap, and a conditional update that adds one value.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Append {
    /// When the read was sent.
    pub start: Time,
    /// When the update was answered, or given up.
    pub end: Time,
    /// The ConfigMap.
    pub list: String,
    /// The revision of what was read; 0 if there was no such object.
    pub read: Revision,
    /// No other call has it.
    pub value: u64,
    /// The revision of the update, if it was acknowledged.
    pub written: Option<Revision>,
}

/// A change of an object, as one watcher was told.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Event {
    /// When it was told.
    pub at: Time,
    /// Which watcher. Each follows one kind from the beginning of the run.
    pub watcher: usize,
    /// Of the change.
    pub revision: Revision,
    /// The object's name.
    pub name: String,
    /// None for a ConfigMap.
    pub pod: Option<Pod>,
}

/// What the checkers need of a Pod.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pod {
    /// Its uid.
    pub uid: String,
    /// Its workload.
    pub app: String,
    /// The node that it is bound to.
    pub node: Option<String>,
    /// Its condition Ready.
    pub is_ready: bool,
    /// It has a deletion timestamp, or is gone.
    pub is_deleted: bool,
    /// The reason of its condition `DisruptionTarget`, which says who evicts it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub disruption: Option<String>,
}

/// The process of a container, with one address of its network namespace.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Process {
    /// Its pod's name.
    pub pod: String,
    /// Its pod's uid.
    pub uid: String,
    /// The control group above all pods of its machine.
    pub machine: String,
    /// An address that it had.
    pub address: Ipv4Addr,
    /// It had begun by then.
    pub from: Time,
    /// It had not ended by then.
    pub to: Time,
}

/// The cluster after healing: as soon as it had converged, or when time was up.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Final {
    /// When it was read.
    pub at: Time,
    /// What each master answered; none if it did not.
    pub masters: BTreeMap<String, Option<View>>,
    /// The uids of the pods that have a process.
    pub running: BTreeSet<String>,
}

/// The objects, as one master lists them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct View {
    /// The values in each list.
    pub lists: BTreeMap<String, Vec<u64>>,
    /// The nodes that are Ready.
    pub ready_nodes: BTreeSet<String>,
    /// The pods by name.
    pub pods: BTreeMap<String, Pod>,
    /// The pods that were not made from their workload's last template.
    pub outdated: BTreeSet<String>,
}

/// All records of a run, each kind in the order of writing.
#[derive(Clone, Debug, Default)]
pub struct History {
    /// What ran.
    pub setup: Setup,
    /// See [`Append`].
    pub appends: Vec<Append>,
    /// See [`Event`].
    pub events: Vec<Event>,
    /// See [`Process`].
    pub processes: Vec<Process>,
    /// See [`Record::Reconcile`].
    pub reconciles: Vec<Time>,
    /// See [`Fault`].
    pub faults: Vec<Fault>,
    /// See [`Failure`].
    pub failures: Vec<Failure>,
    /// None if the run was cut short.
    pub end: Option<Final>,
}

impl History {
    /// Reads a file.
    ///
    /// # Errors
    /// When it is not the history of a whole cluster.
    pub fn read(path: &Path) -> Result<Self, String> {
        let wrong = |error: &dyn std::fmt::Display| format!("{}: {error}", path.display());
        let mut history = Self::default();
        for line in std::fs::read_to_string(path).map_err(|error| wrong(&error))?.lines() {
            match serde_json::from_str(line).map_err(|error| wrong(&error))? {
                Record::Cluster(setup) => history.setup = setup,
                Record::Append(append) => history.appends.push(append),
                Record::Event(event) => history.events.push(event),
                Record::Process(process) => history.processes.push(process),
                Record::Reconcile(at) => history.reconciles.push(at),
                Record::Fault(fault) => history.faults.push(fault),
                Record::Failure(failure) => history.failures.push(failure),
                Record::Final(end) => history.end = Some(end),
            }
        }
        Ok(history)
    }

    /// The changes of pods that any watcher was told of, once each and in the order of revisions.
    pub fn pod_changes(&self) -> impl Iterator<Item = (&Event, &Pod)> {
        let changes = self.events.iter().filter_map(|event| {
            Some(((event.revision, &event.name), (event, event.pod.as_ref()?)))
        });
        BTreeMap::from_iter(changes).into_values()
    }
}

/// The file, and the clock of the run.
pub struct Recorder {
    start: Instant,
    file: Mutex<LineWriter<File>>,
}

impl Recorder {
    pub fn new(path: &Path) -> std::io::Result<Self> {
        Ok(Self { start: Instant::now(), file: Mutex::new(LineWriter::new(File::create(path)?)) })
    }

    pub fn now(&self) -> Time {
        u64::try_from(self.start.elapsed().as_nanos()).expect("no run takes centuries")
    }

    pub fn write(&self, record: &Record) {
        let line = serde_json::to_string(record).expect("records are JSON") + "\n";
        let mut file = self.file.lock().expect("nobody panics while writing");
        file.write_all(line.as_bytes()).expect("the disk takes the history");
    }

    /// Notes something that must not be.
    pub fn failure(&self, what: String) {
        self.write(&Record::Failure(Failure { at: self.now(), what }));
    }
}
