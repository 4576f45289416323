//! `top`: the CPU and memory that pods and nodes use, from `metrics.k8s.io`.

use std::cmp::Reverse;
use std::process::ExitCode;

use anyhow::{Context as _, Result, ensure};
use api::Quantity;
use serde_json::Value;
use user_client::{Client, Discovery, Options};

use crate::flags::{GoFlag as _, inherited};
use crate::get::query::report_none;
use crate::get::reader::{self, Form, Reader};
use crate::print::{self, TabWriter, items, text};
use crate::select::{Selectors, Target};

const NOT_YET: &str = "metrics not available yet";

const EXAMPLES: &str = "\
Examples:
  orchestrator top nodes
  orchestrator top pods -A --sort-by memory
  orchestrator top pod web-0 --containers";

/// Show the CPU and memory that pods or nodes use now
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES, mut_args(inherited))]
pub struct Args {
    #[command(subcommand)]
    command: Command,
    /// Put the largest first
    #[arg(long, value_name = "RESOURCE")]
    sort_by: Option<Measure>,
    /// Print no line of headers
    #[arg(long, switch())]
    no_headers: bool,
    #[command(flatten)]
    pub(crate) options: Options,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// The usage of pods
    #[command(aliases = ["pods", "po"])]
    Pod {
        /// [default: all]
        name: Option<String>,
        /// A row for each container
        #[arg(long, switch())]
        containers: bool,
        /// Add a row with the sums
        #[arg(long, switch())]
        sum: bool,
        #[command(flatten)]
        selectors: Selectors,
    },
    /// The usage of nodes, also as a percentage of their allocatable resources
    #[command(aliases = ["nodes", "no"])]
    Node {
        /// [default: all]
        name: Option<String>,
        /// Only nodes with these labels
        #[arg(short = 'l', long, value_name = "SELECTOR")]
        selector: Option<String>,
        /// Base the percentages on capacity, not on allocatable resources
        #[arg(long, switch())]
        show_capacity: bool,
    },
}

#[derive(Debug, Clone, Copy, clap::ValueEnum)]
enum Measure {
    Cpu,
    Memory,
}

/// CPU and memory, in the order of [`Measure`].
#[derive(Clone, Copy)]
struct Usage([Quantity; 2]);

type Row = Vec<String>;

impl Args {
    pub(crate) async fn run(self) -> Result<ExitCode> {
        let client = Client::connect(&self.options).await?;
        let mut rows = match &self.command {
            Command::Pod { name, containers, sum, selectors } => {
                let pods = pods(&client, name.as_deref(), selectors).await?;
                if pods.is_empty() {
                    report_none((!selectors.all_namespaces).then(|| client.namespace()));
                    return Ok(ExitCode::SUCCESS);
                }
                self.pod_rows(&pods, selectors.all_namespaces, *containers, *sum)
            }
            Command::Node { name, selector, show_capacity } => {
                let selectors = Selectors { labels: selector.clone(), ..Selectors::default() };
                let (of_metrics, of_nodes) =
                    targets(&client, "nodes", name.as_deref(), &selectors).await?;
                let metrics = read(&client, &of_metrics).await?;
                ensure!(!metrics.is_empty(), NOT_YET);
                let whole = if *show_capacity { "capacity" } else { "allocatable" };
                self.node_rows(&metrics, &read(&client, &of_nodes).await?, whole)
            }
        };
        let mut table = TabWriter::table();
        for mut row in rows.split_off(self.no_headers.into()) {
            // kubectl pads the last column too.
            row.push(String::new());
            table.row(row);
        }
        print::data(&table.flush())?;
        Ok(ExitCode::SUCCESS)
    }

    /// With the headers.
    fn pod_rows(&self, pods: &[Value], namespaces: bool, containers: bool, sum: bool) -> Vec<Row> {
        let row = |namespace: &str, pod: &str, name: &str, usage: [String; 2]| {
            let names = [namespaces.then_some(namespace), containers.then_some(pod), Some(name)];
            Row::from_iter(names.into_iter().flatten().map(String::from).chain(usage))
        };
        let headers = ["CPU(cores)", "MEMORY(bytes)"].map(String::from);
        let mut rows = vec![row("NAMESPACE", "POD", "NAME", headers)];
        let mut total = Usage::NONE;
        for (pod, usage) in self.sorted(pods) {
            let namespace = text(&pod["metadata"]["namespace"]);
            total = total.plus(usage);
            if !containers {
                rows.push(row(namespace, "", name(pod), usage.cells()));
                continue;
            }
            for (container, usage) in self.sorted(items(&pod["containers"])) {
                rows.push(row(namespace, name(pod), name(container), usage.cells()));
            }
        }
        if sum {
            rows.push(row("", "", "", ["________"; 2].map(String::from)));
            rows.push(row("", "", "", total.cells()));
        }
        rows
    }

    /// With the headers. `whole` is the field of a node's status that is 100 %.
    fn node_rows(&self, metrics: &[Value], nodes: &[Value], whole: &str) -> Vec<Row> {
        let headers = ["NAME", "CPU(cores)", "CPU(%)", "MEMORY(bytes)", "MEMORY(%)"];
        let mut rows = vec![headers.map(String::from).to_vec()];
        let mut silent = Vec::from_iter(nodes);
        for (measured, usage) in self.sorted(metrics) {
            let Some(at) = silent.iter().position(|node| name(node) == name(measured)) else {
                continue;
            };
            let whole = Usage::of(&silent.remove(at)["status"][whole]);
            let share = |measure: usize| {
                let [part, whole] = [usage, whole].map(|it| i128::from(it.0[measure].milli()));
                format!("{}%", (part * 100).checked_div(whole).unwrap_or(0))
            };
            let [cpu, memory] = usage.cells();
            rows.push(vec![name(measured).to_owned(), cpu, share(0), memory, share(1)]);
        }
        for node in silent {
            let unknown = "<unknown>";
            rows.push([name(node), unknown, unknown, unknown, unknown].map(String::from).to_vec());
        }
        rows
    }

    /// The metrics of nodes, pods or containers with their usage, in the order of the table.
    fn sorted<'a>(&self, all: &'a [Value]) -> Vec<(&'a Value, Usage)> {
        let usage = |measured: &Value| {
            let parts = items(&measured["containers"]).iter().map(|it| Usage::of(&it["usage"]));
            parts.fold(Usage::of(&measured["usage"]), Usage::plus)
        };
        let mut all = Vec::from_iter(all.iter().map(|measured| (measured, usage(measured))));
        all.sort_unstable_by_key(|&(measured, usage)| {
            let amount = self.sort_by.map(|measure| usage.0[measure as usize].milli());
            (Reverse(amount), text(&measured["metadata"]["namespace"]), name(measured))
        });
        all
    }
}

impl Usage {
    const NONE: Self = Self([Quantity::ZERO; 2]);

    fn of(resources: &Value) -> Self {
        let amount = |name| Quantity::from_json(&resources[name]).unwrap_or(Quantity::ZERO);
        Self([amount("cpu"), amount("memory")])
    }

    fn plus(self, other: Self) -> Self {
        Self([self.0[0].plus(other.0[0]), self.0[1].plus(other.0[1])])
    }

    fn cells(self) -> [String; 2] {
        [format!("{}m", self.0[0].milli()), format!("{}Mi", self.0[1].units() >> 20)]
    }
}

/// The metrics of the selected pods. It is an error if there are pods, and none has metrics.
async fn pods(client: &Client, pod: Option<&str>, selectors: &Selectors) -> Result<Vec<Value>> {
    let (of_metrics, of_pods) = targets(client, "pods", pod, selectors).await?;
    let mut metrics = read(client, &of_metrics).await?;
    if metrics.is_empty() || !of_pods.fields.is_empty() {
        let pods = read(client, &of_pods).await?;
        let key = |it: &Value| format!("{}/{}", text(&it["metadata"]["namespace"]), name(it));
        let selected = std::collections::BTreeSet::from_iter(pods.iter().map(key));
        metrics.retain(|measured| selected.contains(&key(measured)));
        ensure!(pods.is_empty() || !metrics.is_empty(), NOT_YET);
    }
    Ok(metrics)
}

/// Where the metrics of `pods` or `nodes` are, and the objects themselves. Only those have fields
/// to select by.
async fn targets(
    client: &Client,
    plural: &str,
    name: Option<&str>,
    selectors: &Selectors,
) -> Result<(Target, Target)> {
    let discovery = Discovery::fetch(client).await?;
    let metrics = discovery.find(&format!("{plural}.metrics.k8s.io")).ok();
    let resource = metrics.context("Metrics API not available")?.clone();
    let words = Vec::from_iter([plural].into_iter().chain(name).map(String::from));
    let objects = selectors.resolve(&discovery, client.namespace(), &words)?.remove(0);
    Ok((Target { resource, fields: String::new(), ..objects.clone() }, objects))
}

async fn read(client: &Client, target: &Target) -> Result<Vec<Value>> {
    Ok(reader::items(Reader::of_present(client).fetch(target, None, Form::Objects).await?))
}

/// The name of an object or of a container.
fn name(named: &Value) -> &str {
    named["name"].as_str().unwrap_or_else(|| text(&named["metadata"]["name"]))
}
