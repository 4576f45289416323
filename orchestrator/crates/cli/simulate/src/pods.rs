//! The pods of one simulated node: their watch, their addresses and their writes.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};

use crate::node::{RETRY, SimulatedNode};
use crate::pod_status::{Host, Phase, Step, has_ended};
use api::kinds::POD;
use api::lifecycle::Subresource;
use api::{Key, Object, Status};
use controller_runtime::api::uid_precondition;
use controller_runtime::node_pods::{self, Change};

/// Looks after the node's pods, one write at a time, until it is dropped.
pub(crate) async fn run(node: &SimulatedNode) {
    let template = &node.simulation.template;
    let (sender, changes) = mpsc::channel(1);
    let host = Host {
        address: template.address(node.nth),
        is_tainted: template.is_tainted,
        job_duration: Duration::from_secs(template.args.job_seconds.into()),
    };
    let mut pods =
        Pods { node, host, addresses: Addresses::new(host.address), due: BTreeMap::new() };
    tokio::join!(
        node_pods::deliver(&node.backend, node.key.name.clone(), sender),
        pods.follow(changes)
    );
}

struct Pods<'a> {
    node: &'a SimulatedNode,
    host: Host,
    addresses: Addresses,
    /// The pods that need a write, and when.
    due: BTreeMap<Key, (Instant, Arc<Object>)>,
}

impl Pods<'_> {
    async fn follow(&mut self, mut changes: mpsc::Receiver<Change>) {
        let mut running = self.node.simulation.progress.running_pods.share();
        // No address is given before the first list has shown those in use.
        let mut is_synced = false;
        loop {
            let next =
                if is_synced { self.due.values().min_by_key(|(at, _)| *at).cloned() } else { None };
            let next = async {
                let (at, pod) = next?;
                sleep_until(at).await;
                Some(pod)
            };
            tokio::select! {
                change = changes.recv() => match change {
                    Some(Change::Now(pod)) => self.observe(pod),
                    Some(Change::Gone(key)) => {
                        self.stop_containers(&key);
                        self.due.remove(&key);
                        self.addresses.held.remove(&key);
                    }
                    Some(Change::Synced) => is_synced = true,
                    None => return,
                },
                Some(pod) = next => Box::pin(self.sync(pod)).await,
            }
            running.set(self.addresses.held.len());
        }
    }

    fn stop_containers(&self, pod: &Key) {
        self.node.simulation.runtime.iter().for_each(|runtime| runtime.stop(pod));
    }

    fn observe(&mut self, pod: Arc<Object>) {
        if has_ended(&pod) {
            self.stop_containers(&pod.key());
        }
        self.addresses.observe(&pod);
        match self.host.next_step(&pod, Timestamp::now()) {
            Some((pause, _)) => self.due.insert(pod.key(), (Instant::now() + pause, pod)),
            None => self.due.remove(&pod.key()),
        };
    }

    /// Takes the pod's next step. The watch shows the result, which leads to the step after it.
    async fn sync(&mut self, pod: Arc<Object>) {
        let node = self.node;
        let key = pod.key();
        self.due.remove(&key);
        let _permit = node.simulation.pod_writes.acquire().await;
        let done = match self.host.next_step(&pod, Timestamp::now()) {
            None => return,
            Some((_, Step::Report(phase))) => self.report(&pod, phase).await,
            Some((_, Step::Delete)) => {
                let mut options = uid_precondition(pod.uid());
                options.grace_period_seconds = Some(0);
                node.backend.delete(&node.actor, &POD, &key, &options).await.map(drop)
            }
        };
        if let Err(error) = done
            && !error.is_not_found()
        {
            node.failed(&error);
            self.due.insert(key, (Instant::now() + RETRY, pod));
        }
    }

    async fn report(&mut self, seen: &Object, phase: Phase) -> Result<(), Status> {
        let node = self.node;
        let host = self.host;
        let mut starts = false;
        let full = || Status::unavailable("it has no address left for a pod");
        let address = if phase == Phase::Running {
            let address = self.addresses.assign(seen).ok_or_else(full)?;
            node.simulation.runtime.iter().for_each(|runtime| runtime.start(seen, address));
            Some(address)
        } else {
            self.stop_containers(&seen.key());
            None
        };
        let change = |pod: &mut Object| {
            if pod.uid() != seen.uid() || has_ended(pod) {
                return Err(Status::not_found(&POD, pod.name()));
            }
            starts = phase == Phase::Running && pod.text("/status/phase") != Some("Running");
            host.set_status(pod, phase, address, Timestamp::now());
            Ok(())
        };
        node.backend
            .modify_seen(&node.actor, &POD, seen.clone(), Subresource::Status, change)
            .await?;
        node.simulation.progress.started_pods.add(starts.into());
        Ok(())
    }
}

/// The addresses of a node's running pods, from the /24 whose first address is the node's.
struct Addresses {
    node: Ipv4Addr,
    held: BTreeMap<Key, Ipv4Addr>,
    /// The last byte of the address given last. They are given in turn, so none is reused at once.
    last: u8,
}

impl Addresses {
    fn new(node: Ipv4Addr) -> Self {
        Self { node, held: BTreeMap::new(), last: 1 }
    }

    fn observe(&mut self, pod: &Object) {
        if has_ended(pod) {
            self.held.remove(&pod.key());
        } else if let Some(address) = pod.text("/status/podIP").and_then(|ip| ip.parse().ok()) {
            self.held.insert(pod.key(), address);
        }
    }

    fn assign(&mut self, pod: &Object) -> Option<Ipv4Addr> {
        let address = if pod.flag("/spec/hostNetwork") {
            self.node
        } else if let Some(&held) = self.held.get(&pod.key())
            && self.is_for_pods(held)
        {
            held
        } else {
            self.next_free()?
        };
        self.held.insert(pod.key(), address);
        Some(address)
    }

    fn is_for_pods(&self, address: Ipv4Addr) -> bool {
        address != self.node && address.octets()[..3] == self.node.octets()[..3]
    }

    fn next_free(&mut self) -> Option<Ipv4Addr> {
        let [a, b, c, _] = self.node.octets();
        for last in (self.last + 1..u8::MAX).chain(2..=self.last) {
            let address = Ipv4Addr::new(a, b, c, last);
            if self.held.values().all(|held| *held != address) {
                self.last = last;
                return Some(address);
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn no_two_running_pods_have_one_address() {
        let pod = |nth: u32| Object::new(&POD, &Key::namespaced("a", nth.to_string()));
        let (mut addresses, mut adopted) = (Addresses::new([240, 0, 1, 1].into()), pod(252));
        adopted.set("/status/podIP", "240.0.1.7");
        addresses.observe(&adopted);
        let given = BTreeSet::from_iter((0..253).filter_map(|nth| addresses.assign(&pod(nth))));
        assert_eq!(given, (2..=254).map(|last| Ipv4Addr::new(240, 0, 1, last)).collect());
        assert_eq!(addresses.assign(&pod(253)), None);
        adopted.set("/status/phase", "Succeeded");
        addresses.observe(&adopted);
        assert_eq!(addresses.assign(&pod(253)), Some([240, 0, 1, 7].into()));
    }
}
