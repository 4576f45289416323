//! The pod and the container that a user means, as kubectl chooses them for `exec` and `logs`.

use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use api::Object;
use tokio::time::Instant;
use user_client::pods::best;
pub(crate) use user_client::pods::{resource as pods, selector};
use user_client::{Client, Discovery, JSON};

use crate::print::{items, text};
use crate::select::{Target, split};

const DEFAULT_CONTAINER: &str = "kubectl.kubernetes.io/default-container";
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The pod `NAME`, or the best of the pods of `TYPE/NAME`; and among how many it was chosen.
///
/// `patience` is how long a workload may be without any pod.
pub(crate) async fn pod(
    client: &Client,
    word: &str,
    patience: Duration,
) -> Result<(Object, usize)> {
    pod_of(client, named(client, word).await?, word, patience).await
}

/// The pod `NAME`, or the object `TYPE/NAME`.
pub(crate) async fn named(client: &Client, word: &str) -> Result<Object> {
    let target = if word.contains('/') {
        let (kind, name) = split(word)?;
        Target::named(Discovery::fetch(client).await?.find(kind)?, client.namespace(), name)?
    } else {
        Target::named(&pods(), client.namespace(), word)?
    };
    Object::from_value(client.get(&target.path(), JSON).await?).context("the server sent no object")
}

/// [`pod`] for the object that `word` names.
pub(crate) async fn pod_of(
    client: &Client,
    object: Object,
    word: &str,
    patience: Duration,
) -> Result<(Object, usize)> {
    if object.kind() == "Pod" {
        return Ok((object, 1));
    }
    let selector = selector(&object).with_context(|| format!("{word} selects no pods"))?;
    let start = Instant::now();
    loop {
        if let Some(best) = best(client, client.namespace(), &selector).await? {
            return Ok(best);
        }
        ensure!(start.elapsed() < patience, "timed out waiting for a pod of {word}");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// The container that is named, or else the default one. Unless `quiet`, says when it had a choice.
pub(crate) fn container(pod: &Object, name: Option<&str>, quiet: bool) -> Result<String> {
    let lists =
        [("containers", ""), ("ephemeralContainers", " (ephem)"), ("initContainers", " (init)")];
    let all = Vec::from_iter(lists.into_iter().flat_map(|(list, note)| {
        items(&pod.as_value()["spec"][list])
            .iter()
            .map(move |container| (text(&container["name"]), note))
    }));
    let listed = Vec::from_iter(all.iter().map(|(name, note)| format!("{name}{note}"))).join(", ");
    let names = [name, pod.annotation(DEFAULT_CONTAINER)];
    match (names.into_iter().flatten().find(|name| !name.is_empty()), all.as_slice()) {
        (Some(name), _) if all.iter().any(|(own, _)| *own == name) => Ok(name.to_owned()),
        (Some(name), _) => {
            let name = name.escape_debug();
            bail!("container {name} is not valid for pod {} out of: {listed}", pod.name())
        }
        (None, []) => bail!("pod {} does not have any containers", pod.key()),
        (None, [(first, _), others @ ..]) => {
            if !quiet && !others.is_empty() {
                crate::print::note(&format!("Defaulted container {first:?} out of: {listed}"));
            }
            Ok((*first).to_owned())
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn object(value: Value) -> Object {
        Object::from_value(value).expect("an object")
    }

    #[test]
    fn a_flag_beats_the_annotation_and_that_the_first_container() {
        let spec = json!({"containers": [{"name": "a"}, {"name": "b"}], "initContainers": [{"name": "c"}]});
        let mut pod = object(json!({"metadata": {"name": "p"}, "spec": spec}));
        let chosen = |pod: &Object, name| {
            container(pod, name, true).unwrap_or_else(|error| error.to_string())
        };
        assert_eq!(chosen(&pod, None), "a");
        pod.set_annotation(DEFAULT_CONTAINER, "b");
        assert_eq!([chosen(&pod, None), chosen(&pod, Some("c"))], ["b", "c"]);
        assert_eq!(
            chosen(&pod, Some("d")),
            "container d is not valid for pod p out of: a, b, c (init)"
        );
    }
}
