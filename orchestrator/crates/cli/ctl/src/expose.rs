//! `expose`: makes a Service with the selector and the ports of an object.

use std::process::ExitCode;

use anyhow::{Context as _, Result, bail, ensure};
use serde_json::{Value, json};

use crate::change::{Selected, Sources, label_map, unless_empty};
use crate::create::object;
use crate::print::items;
use crate::set::pod_spec;

/// The length of a DNS label.
const NAME_BYTES_MAX: usize = 63;

const EXAMPLES: &str = "\
Examples:
  orchestrator expose deployment/web --port 80 --target-port 8080
  orchestrator expose pod db-0 --name db --type NodePort
  orchestrator expose deployment/web --name front --port 80 --type LoadBalancer";

/// Make a Service for a Deployment, ReplicaSet, ReplicationController, pod or other Service
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// The Service's name [default: the object's]
    #[arg(long)]
    name: Option<String>,
    /// The Service's port [default: each port of the object]
    #[arg(long, value_delimiter = ',')]
    port: Vec<u16>,
    /// The number or name of the pods' port [default: the same]
    #[arg(long, value_name = "PORT")]
    target_port: Option<String>,
    /// TCP, UDP or SCTP [default: that of the object's port, or TCP]
    #[arg(long)]
    protocol: Option<String>,
    /// ClusterIP, NodePort or LoadBalancer [default: ClusterIP]
    #[arg(long = "type", value_name = "TYPE")]
    kind: Option<String>,
    /// The Service's address, or None for a headless Service [default: any]
    #[arg(long, value_name = "IP")]
    cluster_ip: Option<String>,
    /// A further address at which nodes accept its traffic
    #[arg(long, value_name = "IP")]
    external_ip: Option<String>,
    /// ClientIP keeps each client with one pod
    #[arg(long, value_name = "HOW")]
    session_affinity: Option<String>,
    /// The labels of its pods [default: the object's selector]
    #[arg(long, value_name = "KEY=VALUE,...")]
    selector: Option<String>,
    /// The Service's own labels [default: the object's]
    #[arg(short, long, value_name = "KEY=VALUE,...")]
    labels: Option<String>,
    #[command(flatten)]
    sources: Sources,
}

impl Args {
    pub(crate) async fn run(self) -> Result<ExitCode> {
        self.sources
            .create_for_each("kubectl-expose", "exposed", |source| self.service(source))
            .await
    }

    fn service(&self, selected: &Selected) -> Result<Value> {
        let kind = selected.group_kind();
        let exposed = selected.object.as_value();
        let own_selector = match kind.as_str() {
            "Pod" => &exposed["metadata"]["labels"],
            "Service" | "ReplicationController" => &exposed["spec"]["selector"],
            "Deployment.apps" | "ReplicaSet.apps" => {
                let selector = &exposed["spec"]["selector"];
                let is_map = items(&selector["matchExpressions"]).is_empty();
                if is_map { &selector["matchLabels"] } else { &Value::Null }
            }
            _ => bail!("cannot expose a {kind}"),
        };
        let given_or = |flag: &Option<String>, own: &Value| match flag {
            Some(list) => label_map(list),
            None => Ok(unless_empty(own.clone())),
        };
        let selector = given_or(&self.selector, own_selector)?;
        ensure!(
            !selector.is_null(),
            "couldn't retrieve selectors via --selector flag or introspection: {} has no labels \
             that a Service could select its pods by",
            selected.reference()
        );
        let ports = self.ports(&declared_ports(selected));
        ensure!(
            !ports.is_empty() || self.cluster_ip.as_deref() == Some("None"),
            "couldn't find port via --port flag or introspection"
        );
        let fields = json!({
            "metadata": {"labels": given_or(&self.labels, &exposed["metadata"]["labels"])?},
            "spec": {
                "selector": selector,
                "ports": unless_empty(ports.into()),
                "type": self.kind,
                "clusterIP": self.cluster_ip,
                "externalIPs": self.external_ip.as_ref().map(|address| json!([address])),
                "sessionAffinity": self.session_affinity,
            },
            "status": {"loadBalancer": {}},
        });
        let own = selected.object.name();
        let own = own.get(..own.len().min(NAME_BYTES_MAX));
        let name = self.name.as_deref().or(own).context("name must be specified")?;
        Ok(object("v1", "Service", name, fields))
    }

    /// The Service's ports. `declared` are the object's, each with its protocol.
    fn ports(&self, declared: &[(u64, &str)]) -> Vec<Value> {
        let mut numbers = Vec::from_iter(self.port.iter().map(|port| u64::from(*port)));
        for (number, _) in declared {
            if self.port.is_empty() && !numbers.contains(number) {
                numbers.push(*number);
            }
        }
        let mut ports = Vec::new();
        for (nth, number) in (1..).zip(&numbers) {
            let mut protocols = Vec::from_iter(self.protocol.as_deref());
            for (other, protocol) in declared {
                if self.protocol.is_none() && other == number && !protocols.contains(protocol) {
                    protocols.push(protocol);
                }
            }
            protocols.extend(protocols.is_empty().then_some("TCP"));
            let target = match &self.target_port {
                Some(port) => port.parse::<u16>().map_or_else(|_| json!(port), Value::from),
                None => json!(number),
            };
            for protocol in &protocols {
                let name = match (protocols.len(), numbers.len()) {
                    (1, 1) => None,
                    (1, _) => Some(format!("port-{nth}")),
                    _ => Some(format!("port-{nth}-{}", protocol.to_lowercase())),
                };
                ports.push(
                    json!({"name": name, "port": number, "protocol": protocol, "targetPort": target}),
                );
            }
        }
        ports
    }
}

/// The ports of a Service, or of the containers of a pod or template, with their protocols.
fn declared_ports(selected: &Selected) -> Vec<(u64, &str)> {
    let lists = match pod_spec(selected) {
        Some(spec) => selected.object.items(&format!("{spec}/containers")),
        None => std::slice::from_ref(&selected.object.as_value()["spec"]),
    };
    let mut ports = Vec::new();
    for port in lists.iter().flat_map(|owner| items(&owner["ports"])) {
        let number = port["containerPort"].as_u64().or_else(|| port["port"].as_u64());
        ports.extend(number.map(|number| (number, port["protocol"].as_str().unwrap_or("TCP"))));
    }
    ports
}
