//! One simulated node for a caller that creates the Node and brings the connection.

use std::net::Ipv4Addr;
use std::sync::Arc;

use clap::{Args as _, FromArgMatches as _};
use tokio::sync::Semaphore;

use crate::node::SimulatedNode;
use crate::progress::Progress;
use crate::template::{NETWORKS, Template};
use crate::{Args, POD_WRITES_MAX, Simulation};
use api::{Key, Object};
use controller_runtime::Backend;
use tasks::Tasks;

/// Is told when a node would start and stop containers. Either call may be repeated.
pub trait Runtime: Send + Sync {
    /// Before the pod is reported as running. It replaces an earlier pod of its name.
    fn start(&self, pod: &Object, address: Ipv4Addr);
    /// Before the pod is reported as ended, or when another has ended or removed it.
    fn stop(&self, pod: &Key);
}

/// The `nth` of the nodes that some flags describe.
pub struct SingleNode {
    template: Template,
    nth: u16,
}

impl SingleNode {
    /// Nodes are numbered from 1.
    pub fn new(args: Args, nth: u16) -> Self {
        Self { template: Template { args, network: *NETWORKS.start(), is_tainted: false }, nth }
    }

    /// A node of the default size, alone in its zone, on which a Job's pod takes a second.
    pub fn in_own_zone(nth: u16) -> Self {
        let grammar = Args::augment_args(clap::Command::default());
        let defaults = grammar.try_get_matches_from(["simulate", "--nodes=1"]);
        let defaults = defaults.and_then(|matches| Args::from_arg_matches(&matches));

        let mut args = defaults.expect("the other flags have defaults");
        args.zones = Some(nth);
        args.job_seconds = 1;
        Self::new(args, nth)
    }

    /// The Node to create.
    pub fn object(&self) -> Object {
        self.template.node(self.nth)
    }

    /// Acts for the `created` Node until it is dropped, or the server refuses it.
    #[tasks::boxed]
    pub async fn run(
        self,
        created: Object,
        backend: Backend,
        runtime: Option<Arc<dyn Runtime>>,
    ) -> anyhow::Result<()> {
        let simulation = Simulation {
            template: self.template,
            progress: Progress::default(),
            pod_writes: Semaphore::new(POD_WRITES_MAX),
            tasks: Tasks::new(),
            runtime,
        };
        let node = SimulatedNode::new(Arc::new(simulation), self.nth, &created, backend);
        node.register(&created).await?;
        node.run().await.map_err(anyhow::Error::msg)
    }
}
