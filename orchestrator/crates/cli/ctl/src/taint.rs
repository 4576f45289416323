//! `taint`: adds, changes and removes the taints of nodes.

use std::process::ExitCode;

use anyhow::{Result, bail, ensure};
use api::patch::Patch;
use serde_json::{Value, json};

use crate::change::{Selected, Selection, WriteArgs, Writer, for_each, unless_empty};
use crate::flags::GoFlag as _;
use crate::print::text;

const EFFECTS: [&str; 3] = ["NoSchedule", "PreferNoSchedule", "NoExecute"];

const EXAMPLES: &str = "\
After the nodes come the changes: KEY[=VALUE]:EFFECT adds a taint, and KEY[:EFFECT]- removes it. The
effects are NoSchedule, PreferNoSchedule and NoExecute.

Examples:
  orchestrator taint node n1 team=ml:NoSchedule
  orchestrator taint nodes -l pool=gpu team-
  orchestrator taint node n1 team=web:NoSchedule --overwrite";

/// Add, change or remove the taints of nodes
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Replace a taint of the same key and effect
    #[arg(long, switch())]
    overwrite: bool,
    #[command(flatten)]
    selection: Selection,
    #[command(flatten)]
    pub(crate) write: WriteArgs,
}

#[derive(Default)]
struct Changes {
    added: Vec<Value>,
    /// Keys, each with an effect or none.
    removed: Vec<(String, String)>,
}

impl Args {
    pub(crate) async fn run(mut self) -> Result<ExitCode> {
        let is_change = |word: &String| word.contains(['=', ':']) || word.ends_with('-');
        let words = &mut self.selection.words;
        let changes = words.split_off(words.iter().position(is_change).unwrap_or(words.len()));
        ensure!(!changes.is_empty(), "at least one taint update is required");
        if let Some(word) = changes.iter().find(|word| !is_change(word)) {
            bail!("all resources must be specified before taint changes: {word}");
        }
        let changes = Changes::parse(&changes)?;
        let writer = self.write.writer("kubectl-taint").await?;
        let nodes = self.selection.find_or_say(&writer.client, &self.write.options).await?;
        for_each(nodes, async |node| self.taint(&writer, &node, &changes).await).await
    }

    async fn taint(&self, writer: &Writer, node: &Selected, changes: &Changes) -> Result<()> {
        let kind = node.group_kind();
        let name = node.object.name();
        ensure!(kind == "Node", "invalid resource type {kind}, only node types are supported");
        let (replaced, mut kept): (Vec<_>, Vec<_>) = node
            .object
            .items("/spec/taints")
            .iter()
            .partition(|old| changes.added.iter().any(|new| is_same(old, new)));
        ensure!(
            self.overwrite || replaced.is_empty(),
            "node {name} already has {} taint(s) with same effect(s) and --overwrite is false",
            Vec::from_iter(replaced.iter().map(|taint| text(&taint["key"]))).join(",")
        );
        for (key, effect) in &changes.removed {
            let before = kept.len();
            kept.retain(|taint| !is_removed(taint, key, effect));
            let separator = if effect.is_empty() { "" } else { ":" };
            ensure!(kept.len() < before, "taint \"{key}{separator}{effect}\" not found");
        }
        let taints = unless_empty(changes.added.iter().chain(kept).cloned().collect());
        // The list is replaced as a whole, and controllers write it too.
        let version = &node.object.as_value()["metadata"]["resourceVersion"];
        let patch = json!({"metadata": {"resourceVersion": version}, "spec": {"taints": taints}});
        let patched = writer.patch(node, &Patch::Merge(patch)).await?;
        let verb = match (changes.added.is_empty(), changes.removed.is_empty()) {
            (false, true) if !self.overwrite => "tainted",
            (true, false) if !self.overwrite => "untainted",
            _ => "modified",
        };
        writer.printer.print(patched.as_value(), verb)
    }
}

impl Changes {
    /// The server checks keys and values.
    fn parse(words: &[String]) -> Result<Self> {
        let mut changes = Self::default();
        for word in words {
            let (taint, is_removal) =
                word.strip_suffix('-').map_or((&**word, false), |it| (it, true));
            let (pair, effect) = taint.split_once(':').unwrap_or((taint, ""));
            let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
            ensure!(is_removal || !effect.is_empty(), "invalid taint spec: {word}");
            ensure!(
                effect.is_empty() || EFFECTS.contains(&effect),
                "invalid taint effect: {effect}, unsupported taint effect"
            );
            if is_removal {
                changes.removed.push((key.to_owned(), effect.to_owned()));
                continue;
            }
            let mut taint = json!({"key": key, "effect": effect});
            if !value.is_empty() {
                taint["value"] = value.into();
            }
            changes.added.push(taint);
        }
        for (key, effect) in &changes.removed {
            ensure!(
                !changes.added.iter().any(|taint| is_removed(taint, key, effect)),
                "can not both modify and remove the following taint(s) in the same command: \
                 {key}={effect}"
            );
        }
        Ok(changes)
    }
}

fn is_same(one: &Value, other: &Value) -> bool {
    one["key"] == other["key"] && one["effect"] == other["effect"]
}

fn is_removed(taint: &Value, key: &str, effect: &str) -> bool {
    taint["key"] == key && (effect.is_empty() || taint["effect"] == effect)
}
