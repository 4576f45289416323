//! The chart kube-prometheus-stack, rendered with the values that we ship. It holds the community's
//! rules: kubernetes-mixin's, kube-prometheus' and etcd's.
//!
//! No package registry has it, so `tests/tools/fetch` does not bring it. To put it among the tools:
//!
//! ```sh
//! helm pull oci://ghcr.io/prometheus-community/charts/kube-prometheus-stack \
//!   --version 88.5.3 --untar --untardir target/tools
//! ```

use std::process::Command;

use serde_json::{Value, json};
use tests::machines::Machines;
use tests::tools;
use tests::world::run;

const VALUES: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/../orchestrator/examples/kube-prometheus-stack.yaml");

/// The chart's objects.
pub(super) struct Chart(Vec<Value>);

impl Chart {
    pub(super) fn render(cluster: &Machines) -> Self {
        let mut helm = Command::new(tools::required("helm-3"));
        helm.args(["template", "monitoring"]).arg(tools::required("kube-prometheus-stack"));
        helm.args(["--kube-version=1.37.0", "--set=grafana.enabled=false", "--values", VALUES]);
        let file = cluster.dir().join("chart.yaml");
        std::fs::write(&file, run(helm.env("KUBECONFIG", "/dev/null"))).unwrap();
        let mut as_json = cluster.kubectl_command("patch --local --type merge -p {} -o json -f");
        let objects = run(as_json.arg(file));
        let objects = serde_json::Deserializer::from_str(&objects).into_iter();
        Self(objects.map(Result::unwrap).collect())
    }

    /// All rules as one file for Prometheus, to be evaluated at its global interval.
    pub(super) fn rules(&self) -> Value {
        let groups = self.specs("PrometheusRule").flat_map(|spec| items(&spec["groups"]));
        let groups = groups.map(|group| json!({"name": group["name"], "rules": group["rules"]}));
        json!({"groups": Value::from_iter(groups)})
    }

    /// Does what the operator would for the monitors of our five Services: selects by labels, and
    /// looks for the port in the Endpoints and in the slices.
    pub(super) fn monitors_select_what_exists(&self, cluster: &Machines) {
        let mut found = Vec::new();
        for monitor in self.specs("ServiceMonitor") {
            let labels = monitor["selector"]["matchLabels"].as_object().into_iter().flatten();
            let labels = labels.map(|(key, value)| format!("{key}={}", value.as_str().unwrap()));
            let selector = Vec::from_iter(labels).join(",");
            // The operator itself makes the kubelets' Service.
            if monitor["namespaceSelector"]["matchNames"][0] != "kube-system"
                || selector.contains("kubelet")
            {
                continue;
            }
            let services = cluster.items(&format!("services -n kube-system -l {selector}"));
            let [service] = &services[..] else { panic!("{selector} selects {services:?}") };
            let name = service["metadata"]["name"].as_str().unwrap();
            let port = &monitor["endpoints"][0]["port"];
            let has_port = |of: &&Value| items(&of["ports"]).any(|one| one["name"] == *port);
            assert!(has_port(&&service["spec"]), "{service}");
            let count = |all: &Value, field: &str| -> usize {
                items(all).filter(has_port).map(|one| items(&one[field]).count()).sum()
            };
            let endpoints = cluster.json(&format!("endpoints -n kube-system {name}"));
            let slices = cluster.json(&format!(
                "endpointslices -n kube-system -l kubernetes.io/service-name={name}"
            ));
            let targets = count(&endpoints["subsets"], "addresses");
            assert_eq!(targets, count(&slices["items"], "endpoints"), "{name}");
            let job = &service["metadata"]["labels"][monitor["jobLabel"].as_str().unwrap()];
            found.push(format!("{}={targets}", job.as_str().unwrap()));
        }
        found.sort();
        let expected =
            "coredns=2 kube-controller-manager=1 kube-etcd=1 kube-proxy=2 kube-scheduler=1";
        assert_eq!(found.join(" "), expected);
    }

    fn specs(&self, kind: &str) -> impl Iterator<Item = &Value> {
        self.0.iter().filter(move |object| object["kind"] == kind).map(|object| &object["spec"])
    }
}

/// The items of a list; none of anything else.
pub(super) fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}
