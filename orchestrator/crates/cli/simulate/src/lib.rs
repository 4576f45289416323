//! `orchestrator simulate`: nodes without containers, in a running cluster.
//!
//! `admin` does with the user's kubeconfig what a master does for a machine that joins: it makes
//! the Node from the `template`, and has a certificate issued. From then on each `node` acts as
//! `system:node:NAME` on a connection of its own, with the kubelet's client code. Its `pods` get
//! their status from `pod_status`. All nodes share one thread, and keep no pod that needs nothing.

mod admin;
mod args;
mod node;
mod pod_status;
mod pods;
mod progress;
mod single;
mod template;

use std::sync::Arc;

use anyhow::{Context as _, bail, ensure};
use futures_util::{StreamExt as _, stream};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::Semaphore;

use admin::Admin;
use args::Accept;
pub use args::Args;
use controller_runtime::view::Node;
use node::SimulatedNode;
use progress::{Progress, print};
pub use single::{Runtime, SingleNode};
use tasks::Tasks;
use template::Template;

/// How many nodes are added or removed at a time.
const NODES_AT_ONCE: usize = 32;
/// Writes of pods in flight, over all nodes.
const POD_WRITES_MAX: usize = 128;
/// Open files besides the nodes' connections.
const SPARE_FILES: u64 = 256;

/// What all nodes share.
struct Simulation {
    template: Template,
    progress: Progress,
    pod_writes: Semaphore,
    tasks: Tasks,
    runtime: Option<Arc<dyn Runtime>>,
}

impl Args {
    /// Runs the nodes until a signal ends the program, and removes them.
    pub fn run(self) -> anyhow::Result<()> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(async {
            let admin = Admin::connect(&self.connection, &self.prefix).await?;
            let Some(count) = self.nodes else { return admin.remove_all().await };
            raise_file_limit(count)?;
            let tasks = Tasks::new();
            tokio::select! {
                biased;
                aborted = stop_on_signal(&tasks) => aborted.context(admin.removal_hint()),
                done = Box::pin(simulate(self, count, &admin, &tasks)) => done,
            }
        })
    }
}

fn raise_file_limit(nodes: u16) -> anyhow::Result<()> {
    let (needed, (_, hard)) = (u64::from(nodes) + SPARE_FILES, getrlimit(Resource::RLIMIT_NOFILE)?);
    ensure!(
        needed <= hard,
        "--nodes {nodes} needs {needed} open files, and `ulimit -Hn` is {hard}"
    );
    Ok(setrlimit(Resource::RLIMIT_NOFILE, hard, hard)?)
}

/// Stops the tasks at the first signal, and fails at the second.
async fn stop_on_signal(tasks: &Tasks) -> anyhow::Result<()> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    for _ in 0..2 {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
        tasks.stop();
    }
    bail!("interrupted")
}

async fn simulate(args: Args, count: u16, admin: &Admin, tasks: &Tasks) -> anyhow::Result<()> {
    admin.require_ipv4().await?;
    let is_tainted = match args.accept {
        Some(accept) => accept == Accept::Tolerating,
        None => admin.has_real_nodes().await?,
    };
    let network = admin.claim_network().await?;
    print(&format!("Adding {count} nodes to {}. Ctrl-C removes them.", admin.cluster()));
    if is_tainted {
        let key = Node::SIMULATED_LABEL;
        print(&format!(
            "They take only pods with `tolerations: [{{key: {key}, operator: Exists}}]`."
        ));
    } else {
        print("They take any pod, and only pretend to run it.");
    }
    let simulation = Arc::new(Simulation {
        template: Template { args, network, is_tainted },
        progress: Progress::default(),
        pod_writes: Semaphore::new(POD_WRITES_MAX),
        tasks: tasks.clone(),
        runtime: None,
    });
    let report = tasks.token().run_until_cancelled_owned(simulation.progress.report(count.into()));
    let (added, _) = tokio::join!(add_nodes(&simulation, admin, count), report);
    let removed = admin.remove_all().await.context(admin.removal_hint());
    added?;
    tasks.take_failure_with_cause().map_or(removed, |first| Err(first.failure.into()))
}

/// Returns only when no Node is being created any more, so that the removal misses none.
async fn add_nodes(simulation: &Arc<Simulation>, admin: &Admin, count: u16) -> anyhow::Result<()> {
    let stop = simulation.tasks.token();
    let mut outcome = Ok(());
    let numbers = stream::iter((1..=count).take_while(|_| !stop.is_cancelled()));
    let mut added =
        numbers.map(|nth| add_node(simulation, admin, nth)).buffer_unordered(NODES_AT_ONCE);
    while let Some(one) = added.next().await {
        if one.is_err() && !stop.is_cancelled() {
            outcome = one;
            stop.cancel();
        }
    }
    outcome
}

async fn add_node(simulation: &Arc<Simulation>, admin: &Admin, nth: u16) -> anyhow::Result<()> {
    let tasks = &simulation.tasks;
    let object = admin.create_node(&simulation.template.node(nth)).await?;
    let start = async {
        let backend = admin.connect_as(&object, tasks).await?;
        let node = SimulatedNode::new(Arc::clone(simulation), nth, &object, backend);
        node.register(&object).await?;
        tasks.spawn("a simulated node", tasks, node.run());
        anyhow::Ok(())
    };
    let started = tasks.token().run_until_cancelled_owned(Box::pin(start)).await;
    started.unwrap_or(Ok(())).with_context(|| format!("node {}", object.name()))
}
