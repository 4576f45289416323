//! The flags of `orchestrator simulate`.

use api::Quantity;
use api::validate::names;
use controller_runtime::view::{Effect, Node, Taint};

const AFTER_HELP: &str = "\
Each node has its own certificate, connection, Lease and watches. Its pods become Running and Ready at
once, and those of Jobs complete. No container runs, so there are no logs, metrics or traffic.

Will it fit? Ask a cluster that has no real node:
  orchestrator up --no-node --data-dir ./plan
  orchestrator simulate --nodes 50 --cpu 8 --memory 32Gi --zones 3
  orchestrator apply -f shop.yaml
  orchestrator get pods -o wide
Add a second pool, or lose a node:
  orchestrator simulate --nodes 4 --prefix gpu --resource nvidia.com/gpu=8 --taint gpu:NoSchedule
  orchestrator delete node sim-00007";

/// The flags of `orchestrator simulate`.
#[derive(Debug, clap::Args)]
#[group(id = "simulate")]
#[command(after_help = AFTER_HELP)]
pub struct Args {
    /// How many nodes to add; Ctrl-C removes them
    #[arg(long, value_name = "N", required_unless_present = "remove")]
    #[arg(value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) nodes: Option<u16>,
    /// The nodes are named NAME-00001 and so on; simulations side by side need different prefixes
    #[arg(long, value_name = "NAME", default_value = "sim", value_parser = prefix)]
    pub(crate) prefix: String,
    /// CPU that each node offers to pods
    #[arg(long, value_name = "AMOUNT", default_value = "32", value_parser = amount)]
    pub(crate) cpu: String,
    /// Memory that each node offers to pods
    #[arg(long, value_name = "AMOUNT", default_value = "128Gi", value_parser = amount)]
    pub(crate) memory: String,
    /// Pods that each node takes, at most 253
    #[arg(long, value_name = "N", default_value_t = 110)]
    #[arg(value_parser = clap::value_parser!(u8).range(1..=253))]
    pub(crate) max_pods: u8,
    /// Another resource of each node; may be repeated. Unless given, ephemeral-storage is 1Ti
    #[arg(long, value_name = "NAME=AMOUNT", value_delimiter = ',', value_parser = resource)]
    pub(crate) resource: Vec<(String, String)>,
    /// Spread the nodes evenly over zone-1 to zone-N [default: no zones]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) zones: Option<u16>,
    /// Label of each node; may be repeated
    #[arg(long, value_name = "KEY=VALUE", value_delimiter = ',', value_parser = label)]
    pub(crate) label: Vec<(String, String)>,
    /// Taint of each node, e.g. dedicated=db:NoSchedule; may be repeated
    #[arg(long, value_name = "KEY[=VALUE]:EFFECT", value_delimiter = ',', value_parser = taint)]
    pub(crate) taint: Vec<Taint>,
    /// Which pods the nodes take [default: tolerating if the cluster has a real node, else all]
    #[arg(long, value_name = "PODS")]
    pub(crate) accept: Option<Accept>,
    /// After this time a pod succeeds, unless its restartPolicy is Always
    #[arg(long, value_name = "SECONDS", default_value_t = 5)]
    pub(crate) job_seconds: u32,
    /// Only remove the nodes with this --prefix, which a killed simulation has left
    #[arg(long, conflicts_with = "nodes")]
    remove: bool,
    #[command(flatten)]
    pub(crate) connection: user_client::Options,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Accept {
    /// Any pod, also one that was meant to really run
    All,
    /// Pods with a toleration for the key orchestrator.local/simulated
    Tolerating,
}

fn unless<T>(faults: &[String], value: T) -> Result<T, String> {
    if faults.is_empty() { Ok(value) } else { Err(faults.join("; ")) }
}

fn prefix(text: &str) -> Result<String, String> {
    unless(&names::dns_label(text), ())?;
    unless(&names::dns_label(&crate::template::name(text, 1)), text.to_owned())
}

fn amount(text: &str) -> Result<String, String> {
    match Quantity::parse(text) {
        Some(amount) if !amount.is_negative() => Ok(text.to_owned()),
        _ => Err("expected a quantity such as 8, 500m or 32Gi".to_owned()),
    }
}

fn resource(text: &str) -> Result<(String, String), String> {
    match text.split_once('=').ok_or("write it like nvidia.com/gpu=8")? {
        ("cpu" | "memory" | "pods", _) => Err("use --cpu, --memory or --max-pods".to_owned()),
        (name, value) => unless(&names::qualified_name(name), (name.to_owned(), amount(value)?)),
    }
}

fn label(text: &str) -> Result<(String, String), String> {
    let (key, value) = text.split_once('=').unwrap_or((text, ""));
    if key == Node::SIMULATED_LABEL {
        return Err("the simulation sets this key itself".to_owned());
    }
    let faults = [names::qualified_name(key), names::label_value(value)].concat();
    unless(&faults, (key.to_owned(), value.to_owned()))
}

fn taint(text: &str) -> Result<Taint, String> {
    let (pair, effect) = text.split_once(':').ok_or("write it like key=value:NoSchedule")?;
    let effect: Effect = serde_json::from_value(effect.into())
        .map_err(|_| "the effect must be NoSchedule, PreferNoSchedule or NoExecute")?;
    let (key, value) = label(pair)?;
    Ok(Taint { key, value, effect, time_added: None })
}
