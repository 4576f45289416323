//! The Nodes, which never go back. They tell which builds a tag had, and where a workload fitted.

use futures_util::future::join;
use object_model::{LabelSelector, Object};

use crate::rewind::past::{Contents, list};
use crate::rewind::scope::goes_back;
use crate::rewind::step::{Action, Step};
use crate::rewind::workloads::{self, Workload};
use crate::{Client, JSON};

const PATH: &str = "/api/v1/nodes";

#[derive(Default)]
pub(crate) struct Nodes {
    pub(crate) past: Vec<Object>,
    pub(crate) live: Vec<Object>,
}

/// Fills in [`Contents::nodes`], if a workload has a node selector or lacks pods at either time.
pub(crate) async fn find(client: &Client, contents: &mut Contents) {
    let is_needed = workloads::group(&contents.objects).iter().any(|workload| {
        let lacks_pods = workload.past_pods.is_empty() || workload.live_pods.is_empty();
        goes_back(workload.versions) && (lacks_pods || selector(workload).is_some())
    });
    if !is_needed {
        return;
    }

    let past = list(client, PATH, JSON, Some(contents.at));
    match join(past, list(client, PATH, JSON, None)).await {
        (Ok(past), Ok(live)) => {
            contents.nodes.past.extend(past.into_iter().filter_map(Object::from_value));
            contents.nodes.live.extend(live.into_iter().filter_map(Object::from_value));
        }
        (Err(error), _) | (_, Err(error)) => contents.unread.note_outside("Nodes", &error),
    }
}

/// The step for a workload whose node selector matched a Node then, and matches none now.
pub(crate) fn step<'a>(nodes: &Nodes, workload: &Workload<'a>) -> Option<Step<'a>> {
    let selector = selector(workload)?;
    let earlier = nodes.past.iter().find(|node| selector.matches(node))?;
    if !goes_back(workload.versions) || nodes.live.iter().any(|node| selector.matches(node)) {
        return None;
    }

    let name = workload.versions.name();
    let labels = selector.to_text();
    Some(Step {
        name: format!("node/{}", earlier.name()),
        reason: Some(format!(
            "it had the labels {labels} that {name} selects, and no node has now"
        )),
        remedy: Some("Give a node these labels, or add one that has them".to_owned()),
        ..Step::new(workload.versions, Action::Leave)
    })
}

fn selector(workload: &Workload<'_>) -> Option<LabelSelector> {
    let spec = workloads::pod_spec(workload.versions)?;
    let labels = workload.versions.past.as_ref()?.get(&format!("{spec}/nodeSelector"))?;
    Some(LabelSelector::from_map(labels))
}
