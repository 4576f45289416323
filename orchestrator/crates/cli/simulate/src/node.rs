//! One simulated node: its Lease and its status, at the kubelet's intervals.

use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use tokio::time::{Instant, sleep, timeout_at};

use crate::{Simulation, pods};
use api::kinds::NODE;
use api::lifecycle::Subresource;
use api::user::Actor;
use api::{Key, Object, Status};
use controller_runtime::Backend;
use controller_runtime::backend::{Record, Scope};
use controller_runtime::node_lease::{HEARTBEAT, NodeLease, STATUS_EVERY};

/// The pause after a failed write.
pub(crate) const RETRY: Duration = Duration::from_secs(2);

pub(crate) struct SimulatedNode {
    pub(crate) simulation: Arc<Simulation>,
    pub(crate) nth: u16,
    pub(crate) key: Key,
    uid: String,
    pub(crate) backend: Backend,
    pub(crate) actor: Actor,
}

impl SimulatedNode {
    pub(crate) fn new(
        simulation: Arc<Simulation>,
        nth: u16,
        node: &Object,
        backend: Backend,
    ) -> Self {
        let key = node.key();
        let uid = node.uid().to_owned();
        let actor = Actor::component("kubelet");
        Self { simulation, nth, key, uid, backend, actor }
    }

    /// Writes the first status. Fails if the server refuses it.
    pub(crate) async fn register(&self, node: &Object) -> Result<(), Status> {
        loop {
            let set = |node: &mut Object| self.set_status(node);
            match self
                .backend
                .modify_seen(&self.actor, &NODE, node.clone(), Subresource::Status, set)
                .await
            {
                Err(error) if matches!(error.code, 429 | 500..) => self.failed(&error),
                written => return written.map(drop),
            }
            sleep(RETRY).await;
        }
    }

    /// Runs until the simulation stops. Once its Node is deleted, it does nothing more.
    pub(crate) async fn run(self) -> Result<(), &'static str> {
        let tasks = &self.simulation.tasks;
        tokio::select! {
            () = tasks.stopping() => {}
            () = Box::pin(self.keep_status()) => {}
            () = Box::pin(pods::run(&self)) => {}
            () = Box::pin(self.keep_lease()) => return Err("its certificate is no longer accepted"),
        }
        tasks.stopping().await;
        Ok(())
    }

    pub(crate) fn failed(&self, error: &Status) {
        self.simulation.progress.failed(format!("{}: {error}", self.key.name));
    }

    /// Returns if the server does not know the node's certificate, as after it has expired.
    async fn keep_lease(&self) {
        let lease = NodeLease::new(&self.key.name);
        let mut was_renewed = false;
        loop {
            let renewed = lease.renew(&self.backend, &self.actor, Some(&self.uid)).await;
            let pause = match &renewed {
                Ok(()) if was_renewed => HEARTBEAT,
                // Nodes that start or come back together do not stay in step.
                Ok(()) => HEARTBEAT.mul_f64(rand::random_range(0.5..1.5)),
                Err(error) if error.code == 401 => return,
                Err(error) => {
                    self.failed(error);
                    RETRY
                }
            };
            was_renewed = renewed.is_ok();
            sleep(pause).await;
        }
    }

    /// Writes the status when it is due or the node was declared dead. Returns when the Node is gone.
    async fn keep_status(&self) {
        let progress = &self.simulation.progress;
        let mut reflector = self.backend.reflector(&NODE, Scope::Named(self.key.clone()));
        let mut due = Instant::now() + STATUS_EVERY.mul_f64(rand::random_range(0.1..1.1));
        let mut ready = progress.ready_nodes.share();
        let readiness = |record: Record| {
            let node = record.object()?.ok().filter(|node| node.uid() == self.uid)?;
            Some(node.condition("Ready").is_some_and(|ready| ready["status"] == "True"))
        };
        loop {
            match timeout_at(due, reflector.next(readiness)).await {
                Ok(Ok(update)) => match update.items.last() {
                    Some(Some(true)) => _ = ready.set(1),
                    Some(Some(false)) => {
                        progress.lapses.add(ready.set(0));
                        due = Instant::now();
                    }
                    None if !update.is_list => {}
                    None | Some(None) => return,
                },
                Ok(Err(failure)) if failure.status.is_expired() => {}
                Ok(Err(failure)) => self.failed(&failure.status),
                Err(_) => {
                    let set = |node: &mut Object| self.set_status(node);
                    let written = self.backend.modify(
                        &self.actor,
                        &NODE,
                        &self.key,
                        Subresource::Status,
                        set,
                    );
                    let written = written.await.inspect_err(|error| self.failed(error));
                    due = Instant::now() + if written.is_ok() { STATUS_EVERY } else { RETRY };
                }
            }
        }
    }

    fn set_status(&self, node: &mut Object) -> Result<(), Status> {
        if node.uid() != self.uid {
            return Err(Status::not_found(&NODE, node.name()));
        }
        self.simulation.template.set_status(node, self.nth, Timestamp::now());
        Ok(())
    }
}
