//! `cordon`, `uncordon` and `drain`.
//!
//! A drain evicts nothing until `filter` has found every pod of the node safe to lose, or the flags
//! allow its loss. `volumes` moves their volumes if it is asked to, and `evict` removes the rest.

mod evict;
mod filter;
mod volumes;

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Result, anyhow, ensure};
use api::Object;
use api::patch::Patch;
use serde_json::json;
use user_client::{Client, JSON, Options, escape, with_query};

use self::filter::{Filter, Verdict};
use crate::apply::write::{object_of, warn};
use crate::change::{Selected, Selection, WriteFlags, Writer, print_result};
use crate::flags::{DryRun, GoFlag as _, duration};
use crate::get::reader::{Reader, field_value};
use crate::print;

const EXAMPLES: &str = "\
Evictions keep to disruption budgets, and are repeated while one refuses. The node stays cordoned
until `orchestrator uncordon`.

Examples:
  orchestrator drain n1 --ignore-daemonsets --delete-emptydir-data
  orchestrator drain n1 --ignore-daemonsets --move-volumes
  orchestrator drain -l zone=b --ignore-daemonsets --timeout 10m";

/// Keep new pods off nodes (cordon), or let them take pods again (uncordon)
#[derive(Debug, clap::Args)]
pub struct Nodes {
    /// The names of the nodes
    #[arg(value_name = "NODE", required_unless_present = "selector", conflicts_with = "selector")]
    names: Vec<String>,
    /// The nodes with these labels instead
    #[arg(short = 'l', long, value_name = "SELECTOR")]
    selector: Option<String>,
    /// Change nothing: `client` only names the changes, `server` has them checked too
    #[arg(long, value_name = "WHERE", default_value = "none", optional_value("client"))]
    dry_run: DryRun,
    #[command(flatten)]
    pub(crate) options: Options,
}

/// Cordon nodes and evict their pods, before maintenance
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(flatten)]
    filter: Filter,
    /// Evict only the pods with these labels
    #[arg(long, value_name = "SELECTOR")]
    pod_selector: Option<String>,
    /// How long a pod may take to stop [default: the pod's own]
    #[arg(long, value_name = "SECONDS", allow_negative_numbers = true)]
    grace_period: Option<i64>,
    /// How long to wait for the pods of a node, e.g. 10m [default: without limit]
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    timeout: Option<Duration>,
    /// Delete the pods, whatever their disruption budgets say
    #[arg(long, switch())]
    disable_eviction: bool,
    /// First move the node's volumes of the default class to other nodes, with their pods
    #[arg(long, switch())]
    move_volumes: bool,
    #[command(flatten)]
    pub(crate) nodes: Nodes,
}

impl Nodes {
    pub(crate) async fn run(self, is_cordoned: bool) -> Result<ExitCode> {
        self.cordon(is_cordoned).await.map(|_| ExitCode::SUCCESS)
    }

    /// Changes none unless all exist.
    async fn cordon(&self, is_cordoned: bool) -> Result<(Writer, Vec<Selected>)> {
        let flags = WriteFlags { dry_run: self.dry_run, output: None };
        let writer = flags.writer(&self.options, "kubectl").await?;
        let mut selection = Selection::default();
        selection.selectors.labels.clone_from(&self.selector);
        for name in &self.names {
            let prefix = if name.contains('/') { "" } else { "nodes/" };
            selection.words.push(format!("{prefix}{name}"));
        }
        selection.words.extend(self.names.is_empty().then(|| "nodes".to_owned()));
        let mut nodes = Vec::new();
        for node in selection.find(&writer.client, &self.options).await? {
            let node = node?;
            let kind = node.group_kind();
            ensure!(kind == "Node", "expected resource of type node, got {kind:?}");
            nodes.push(node);
        }
        if nodes.is_empty() {
            print::note("No resources found");
        }
        let verb = if is_cordoned { "cordon" } else { "uncordon" };
        let patch = Patch::Merge(json!({"spec": {"unschedulable": is_cordoned.then_some(true)}}));
        for node in &nodes {
            let is_done = node.object.flag("/spec/unschedulable") == is_cordoned;
            if !is_done {
                writer.patch(node, &patch).await.map_err(|error| {
                    anyhow!("unable to {verb} node {:?}: {}", node.object.name(), error.message())
                })?;
            }
            let already = if is_done { "already " } else { "" };
            writer.printer.print(node.object.as_value(), &format!("{already}{verb}ed"))?;
        }
        Ok((writer, nodes))
    }
}

impl Args {
    pub(crate) async fn run(self) -> Result<ExitCode> {
        ensure!(
            api::LabelSelector::parse(self.pod_selector.as_deref().unwrap_or_default()).is_ok(),
            "--pod-selector=<pod_selector> must be a valid label selector"
        );
        let (writer, nodes) = self.nodes.cordon(true).await?;
        let (mut pending, mut all_errors) = (String::new(), Vec::new());
        for node in &nodes {
            let name = node.object.name();
            let errors = self.drain(&writer, name).await;
            let errors = errors.unwrap_or_else(|error| vec![format!("{error:#}")]);
            let cause = match &errors[..] {
                [] => {
                    writer.printer.print(node.object.as_value(), "drained")?;
                    continue;
                }
                [one] => one.clone(),
                several => format!("[{}]", several.join(", ")),
            };
            print::note(&format!(
                "error: unable to drain node {name:?} due to error: {cause}, continuing command..."
            ));
            pending += &format!(" {name}\n");
            all_errors.extend(errors);
        }
        if all_errors.is_empty() {
            return Ok(ExitCode::SUCCESS);
        }
        let errors = all_errors.join("\n");
        print::note(&format!("There are pending nodes to be drained:\n{pending}{errors}"));
        Ok(ExitCode::FAILURE)
    }

    /// Returns why pods are left.
    async fn drain(&self, writer: &Writer, node: &str) -> Result<Vec<String>> {
        let (mut doomed, mut warnings, mut refusals) = (Vec::new(), Vec::new(), Vec::new());
        let mut staying = Vec::new();
        for pod in self.pods_on(&writer.client, node).await? {
            let daemon_set = match filter::daemon_set_of(&pod) {
                Some(name) => {
                    let namespace = escape(pod.namespace().unwrap_or_default());
                    let path =
                        format!("/apis/apps/v1/namespaces/{namespace}/daemonsets/{}", escape(name));
                    Some(writer.client.get(&path, JSON).await.map(drop))
                }
                None => None,
            };
            match self.filter.judge(&pod, daemon_set, jiff::Timestamp::now()) {
                Verdict::Evict(warning) => {
                    warnings.extend(warning.map(|warning| (warning.to_owned(), pod.key())));
                    doomed.push(pod);
                }
                Verdict::Leave(warning) => {
                    warnings.extend(warning.map(|warning| (warning.to_owned(), pod.key())));
                    staying.push(pod);
                }
                Verdict::Refuse(why) => refusals.push((format!("cannot delete {why}"), pod.key())),
            }
        }
        if !refusals.is_empty() {
            return Ok(filter::by_reason(refusals));
        }
        if !warnings.is_empty() {
            warn(&filter::by_reason(warnings).join("; "));
        }
        let left = self.drain_volumes(writer, node, &doomed, &staying).await?;
        if !left.is_empty() {
            return Ok(left);
        }
        if self.move_volumes {
            let present = self.pods_on(&writer.client, node).await?;
            doomed.retain(|pod| present.iter().any(|now| now.uid() == pod.uid()));
        }
        if writer.dry_run != DryRun::Client {
            return evict::all(self, writer, node, doomed).await;
        }
        for pod in doomed {
            print_result(&format!("evicting pod {} (dry run)\n", pod.key()))?;
        }
        Ok(Vec::new())
    }

    async fn pods_on(&self, client: &Client, node: &str) -> Result<Vec<Object>> {
        let fields = format!("spec.nodeName={}", field_value(node));
        let labels = self.pod_selector.as_deref().unwrap_or_default();
        let path =
            with_query("/api/v1/pods", &[("fieldSelector", &fields), ("labelSelector", labels)]);
        let mut pods = Vec::new();
        for pod in Reader::of_present(client).list(&path).await? {
            pods.push(object_of(pod)?);
        }
        Ok(pods)
    }
}
