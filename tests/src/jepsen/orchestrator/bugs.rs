//! Seeded bugs, one for each guarantee. Most are faults in the running cluster, made behind the
//! clients' backs; the product has no code for them. The others change the recorded history.

use std::process::Command;

use super::history::{Append, GUARDED, History, STATEFUL};
use super::{api, processes};
use crate::machines::Machines;
use crate::process::eventually;
use crate::world::run;

/// What is done wrong on purpose.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Bug {
    /// A list loses its values
    LoseWrite,
    /// In the recorded history, a read misses the write before it
    StaleRead,
    /// A watcher passes over an event
    SkipEvents,
    /// In the recorded history, a watcher is told of a change twice
    RepeatEvent,
    /// In the recorded history, a pod changes its node; the API refuses to do that
    Rebind,
    /// A pod's network namespace gets another pod's address
    ShareAddress,
    /// A StatefulSet's pod is deleted by force while its kubelet is frozen
    ForceDelete,
    /// The guarded pods are deleted without an eviction
    IgnoreBudget,
    /// The pods of a machine are deleted, and its `up` stays frozen
    StayFrozen,
}

impl Bug {
    /// The guarantee that it breaks.
    pub fn guarantee(self) -> &'static str {
        use super::check::{budget, convergence, pods, watches, writes};
        match self {
            Self::LoseWrite => writes::DURABLE,
            Self::StaleRead => writes::FRESH,
            Self::SkipEvents => watches::COMPLETE,
            Self::RepeatEvent => watches::ORDERED,
            Self::Rebind => pods::ONE_NODE,
            Self::ShareAddress => pods::ONE_ADDRESS,
            Self::ForceDelete => pods::ONE_PER_ORDINAL,
            Self::IgnoreBudget => budget::KEPT,
            Self::StayFrozen => convergence::CONVERGES,
        }
    }

    /// Does it to the cluster, if it is done there, once the clients have stopped.
    pub(super) fn inflict(self, cluster: &Machines, marker: &str) {
        match self {
            Self::LoseWrite => {
                _ = cluster.kubectl(r#"patch cm list-0-0 -p {"data":{"values":""}}"#)
            }
            Self::ShareAddress => {
                let mut running = processes::scan(marker);
                let [one, other] = [running.pop_first(), running.pop_last()].map(Option::unwrap);
                let mut ip = Command::new("nsenter");
                ip.arg(format!("--net=/proc/{}/ns/net", one.pid)).args(["ip", "address", "add"]);
                run(ip.args([&other.address.to_string(), "dev", "lo"]));
            }
            Self::ForceDelete => force_delete(cluster, marker),
            Self::IgnoreBudget => {
                cluster.kubectl(&format!("delete pods -l app={GUARDED} --wait=false"));
            }
            Self::StayFrozen => {
                let node = cluster.kubectl("get pods -o jsonpath={.items[*].spec.nodeName}");
                let node = node.split(' ').max().expect("there are pods");
                cluster.named(node).freeze();
                let selector = format!("--field-selector=spec.nodeName={node}");
                cluster.try_kubectl(&format!(
                    "delete pods {selector} --wait=false --request-timeout=3s"
                ));
            }
            Self::StaleRead | Self::SkipEvents | Self::RepeatEvent | Self::Rebind => {}
        }
    }

    /// Does it to the history, if it is done there.
    pub fn doctor(self, history: &mut History) {
        let History { appends, events, .. } = history;
        match self {
            Self::StaleRead => {
                let write = appends.iter().find(|append| append.written.is_some()).cloned();
                let after = |it: Append| Append { start: it.end + 1, written: None, ..it };
                appends.extend(write.map(after));
            }
            Self::RepeatEvent => {
                let last = events.iter().rfind(|event| event.pod.is_none()).cloned();
                events.extend(last);
            }
            Self::Rebind => {
                let mut pods = events.iter_mut().rev().filter_map(|event| event.pod.as_mut());
                if let Some(pod) = pods.find(|pod| pod.is_ready) {
                    pod.node = Some("elsewhere".to_owned());
                }
            }
            _ => {}
        }
    }
}

fn force_delete(cluster: &Machines, marker: &str) {
    // A frozen master might take the API with it, so the pod first moves to a node.
    let (pod, masters) = (format!("{STATEFUL}-0"), "-l node-role.kubernetes.io/control-plane");
    cluster.kubectl(&format!("cordon {masters}"));
    cluster.kubectl(&format!("delete pod {pod}"));
    let moved = cluster.eventually_json(&format!("pod {pod}"), "it has moved", api::is_ready);
    cluster.kubectl(&format!("uncordon {masters}"));
    let node = cluster.named(&api::text(&moved["spec"]["nodeName"]));
    cluster.kubectl(&format!("cordon {}", node.name()));
    node.freeze();
    cluster.kubectl(&format!("delete pod {pod} --force --grace-period=0 --wait=false"));
    eventually("the pod runs twice", || {
        let mut same = processes::scan(marker);
        same.retain(|container| container.pod == pod);
        (same.first()?.uid != same.last()?.uid).then_some(())
    });
    std::thread::sleep(processes::INTERVAL * 5);
    node.thaw();
    cluster.kubectl(&format!("uncordon {}", node.name()));
}
