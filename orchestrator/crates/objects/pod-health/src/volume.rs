//! Volumes that keep a container from starting, or from starting again. Pure.

use object_model::Object;
use serde_json::Value;

use crate::messages::kubelet::{is_missing_path, mount_failure};
use crate::rules::Cause;
use crate::{Warnings, namespace, text, time};

const FAILED_MOUNT: &str = "FailedMount";

/// The failed mount that a container waits for. Our kubelet puts it into the container's state.
/// Others leave the container as it has ended, and report only an event.
pub(crate) fn blocking<'a>(pod: &'a Object, warnings: &'a Warnings) -> Option<Cause<'a>> {
    let statuses = ["/status/initContainerStatuses", "/status/containerStatuses"];
    let states =
        statuses.into_iter().flat_map(|list| pod.items(list)).map(|status| &status["state"]);
    let mut messages = states.clone().map(|state| text(&state["waiting"]["message"]));
    let message = messages.find(|message| mount_failure(message).is_some()).or_else(|| {
        let warning = warnings.newest_first().find(|warning| warning.reason == FAILED_MOUNT)?;
        let failed = states.map(|state| &state["terminated"]).filter(|end| end["exitCode"] != 0);
        // Both times are by the node's clock.
        let ended = failed.filter_map(|end| time(&end["finishedAt"])).max()?;
        (warning.last_seen? > ended).then_some(warning.message.as_str())
    })?;
    Some(Cause::Volume { reason: FAILED_MOUNT, message })
}

/// The remedy, if a failed mount means that the directory of a claim's volume is gone.
pub(crate) fn remedy_if_lost(pod: &Object, message: &str) -> Option<String> {
    let (name, _) = mount_failure(message).filter(|(_, error)| is_missing_path(error))?;
    let volume = pod.items("/spec/volumes").iter().find(|volume| volume["name"] == name)?;
    let claim = claim_name(pod, volume)?;
    Some(format!(
        "The volume of the claim {claim} is gone from the node. Put its directory back, or its \
         last backup by `{}`, or give its data up and make claim and pod anew, as a StatefulSet \
         does after: {}",
        advice::command!("rewind pvc/{} -n {} --to 0s", claim, namespace(pod)),
        advice::command!("delete pvc/{} pod/{} -n {}", claim, pod.name(), namespace(pod))
    ))
}

/// The remedy for a pod with a claim, if the machine that has its volume is gone. That is `node`,
/// or else the pod's own.
pub(crate) fn remedy_if_stranded(pod: &Object, node: Option<&str>) -> Option<String> {
    first_claim(pod)?;
    let node = node.or_else(|| pod.text("/spec/nodeName")).unwrap_or("NODE");
    Some(format!(
        "If the machine with its volume is gone for good, start from the last backup, on a master: {}",
        advice::on_master!("node remove {}", node)
    ))
}

/// The name of the pod's first lasting claim.
pub(crate) fn first_claim(pod: &Object) -> Option<&str> {
    let mut volumes = pod.items("/spec/volumes").iter();
    volumes.find_map(|volume| volume["persistentVolumeClaim"]["claimName"].as_str())
}

pub(crate) fn claim_name(pod: &Object, volume: &Value) -> Option<String> {
    match volume.get("ephemeral") {
        Some(_) => Some(format!("{}-{}", pod.name(), text(&volume["name"]))),
        None => volume["persistentVolumeClaim"]["claimName"].as_str().map(str::to_owned),
    }
}
