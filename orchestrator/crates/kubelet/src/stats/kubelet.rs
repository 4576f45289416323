//! The kubelet's metrics about itself: `/metrics` and `/metrics/probes`.

use crate::Shared;
use metrics::Page;
use shim::ContainerPhase;

pub(crate) fn page(shared: &Shared) -> String {
    let mut page = Page::of_component();
    page.sample(
        "kubelet_node_name",
        "The node's name.",
        &[("node", &shared.config.node_name)],
        1.0,
    );
    let (mut pods, mut containers) = (0, [("created", 0), ("running", 0), ("exited", 0)]);
    for (_, state) in shared.running.states() {
        let phases = || state.containers.values().map(|container| &container.phase);
        pods += i32::from(phases().any(|phase| *phase == ContainerPhase::Running));
        for phase in phases() {
            let nth = match phase {
                ContainerPhase::Starting => 0,
                ContainerPhase::Running => 1,
                _ => 2,
            };
            containers[nth].1 += 1;
        }
    }
    page.sample("kubelet_running_pods", "Pods with a running container.", &[], pods.into());
    for (state, count) in containers {
        let labels = [("container_state", state)];
        page.sample("kubelet_running_containers", "Containers by state.", &labels, count.into());
    }
    page.into_text()
}

pub(crate) fn probes(shared: &Shared) -> String {
    let mut page = Page::default();
    for (pod, counts) in shared.running.probe_counts() {
        for ((container, probe_type, result), count) in counts {
            let labels = [
                ("container", container.as_str()),
                ("namespace", pod.namespace().unwrap_or_default()),
                ("pod", pod.name()),
                ("pod_uid", pod.uid()),
                ("probe_type", probe_type.text()),
                ("result", result),
            ];
            page.sample("prober_probe_total", "Probes by their result.", &labels, count as f64);
        }
    }
    page.into_text()
}
