//! The containers whose tag no longer leads to the image that they ran. Pure.
//!
//! A rewind cannot move the tags of other registries or namespaces. Nor does it write the earlier
//! digest into a workload: the registry may have dropped it, and later pushes would have no effect.
//! It names the command that does, and a later rewind keeps that digest.

use std::collections::BTreeSet;

use object_model::Object;
use object_model::image_name::pushed;
use serde_json::Value;

use crate::rewind::images::{rewound_digest, short_name};
use crate::rewind::past::{Contents, Versions};
use crate::rewind::references::IMAGE;
use crate::rewind::scope::goes_back;
use crate::rewind::step::{Action, Step};
use crate::rewind::text;
use crate::rewind::workloads::{self, CONTAINER_LISTS, Workload, container_statuses, containers};

/// A container of an earlier pod template that names its image by a tag.
struct Tagged<'a> {
    /// The JSON pointer to its image within the workload.
    pointer: String,
    container: &'a Value,
    /// The builds that the earlier pods ran.
    earlier: BTreeSet<Build<'a>>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Build<'a> {
    digest: &'a str,
    /// The namespace that it was pushed to; `None` for the image of another registry.
    pushed_to: Option<&'a str>,
}

/// Adds a step for each container that runs another image than it did, or may do so after `steps`.
pub(crate) fn add<'a>(contents: &Contents, workloads: &[Workload<'a>], steps: &mut Vec<Step<'a>>) {
    for workload in workloads.iter().filter(|workload| goes_back(workload.versions)) {
        let name = workload.versions.name();
        let own = || steps.iter().filter(|step| step.name == name);
        let gets_new_pods = own().any(Step::makes_pods);
        let is_written = own().any(Step::is_write);
        for tagged in tagged_containers(workload) {
            if tagged.earlier.is_empty() && is_written {
                steps.extend(unknown_build(contents, workload.versions, tagged.container));
            } else {
                steps.extend(step(contents, workload, &tagged, gets_new_pods));
            }
        }
    }
}

/// The step for a container that no pod ran then, as that of a CronJob, if it pulls its tag anew.
fn unknown_build<'a>(
    contents: &Contents,
    workload: &'a Versions,
    container: &Value,
) -> Option<Step<'a>> {
    let image = text(&container["image"]);
    let tag = short_name(image)?;
    let is_pushed = contents.tags.contains_key(&tag)
        || contents.objects.iter().any(|other| other.kind() == IMAGE && other.name == tag);
    if is_pushed || container["imagePullPolicy"] != "Always" {
        return None;
    }

    let name = workload.name();
    Some(Step {
        name: format!("image/{image}"),
        reason: Some(format!("this tag may have moved, and no pod of {name} ran it at that time")),
        remedy: Some(format!(
            "To run the earlier image, look up its digest in the registry, and name it in {name} \
             as {image}@DIGEST"
        )),
        ..Step::new(workload, Action::Leave)
    })
}

fn step<'a>(
    contents: &Contents,
    workload: &Workload<'a>,
    tagged: &Tagged<'_>,
    gets_new_pods: bool,
) -> Option<Step<'a>> {
    let namespace = contents.namespace.as_str();
    let image = text(&tagged.container["image"]);
    let earlier = tagged.earlier.first()?;
    let is_other = |digest: &str| tagged.earlier.iter().all(|build| build.digest != digest);
    let mut live = workload.live_pods.iter().filter_map(|pod| build(pod.object, tagged.container));
    let other = live.find(|build| is_other(build.digest));

    // A tag of the namespace has its own step. Pods that were older than its push need this one too.
    if earlier.pushed_to == Some(namespace)
        && !is_other(rewound_digest(contents, &short_name(image)?)?)
    {
        return None;
    }
    let follows_tag =
        earlier.pushed_to.is_some() || tagged.container["imagePullPolicy"] == "Always";
    let finding = match other {
        Some(_) => "runs another image of this tag than it did",
        None if gets_new_pods && follows_tag => "gets new pods, and this tag may have moved",
        None => return None,
    };

    let name = workload.versions.name();
    let pinned = format!("{image}@{}", earlier.digest);
    let is_hidden = earlier.pushed_to != Some(namespace)
        && other.is_some_and(|other| other.pushed_to == Some(namespace));
    let remedy = if is_hidden {
        let remove = advice::command!("image pushed rm {} -n {}", image, namespace);
        format!("A pushed image hides the earlier one. Replace the pods after: {remove}")
    } else if workload.versions.has_controller() {
        format!("To run the earlier image, name it in the owner of {name}: {pinned}")
    } else {
        let container = text(&tagged.container["name"]);
        let pin = advice::command!("set image {} {}={} -n {}", name, container, pinned, namespace);
        format!("To run the earlier image: {pin}")
    };
    Some(Step {
        name: format!("image/{image}"),
        reason: Some(format!("{name} {finding}")),
        remedy: Some(remedy),
        ..Step::new(workload.versions, Action::Leave)
    })
}

/// Where a live workload names the digest that its earlier pods ran, the earlier version gets it too.
pub(crate) fn keep_pins(objects: &mut [Versions]) {
    let mut pins = Vec::new();
    for workload in workloads::group(objects) {
        let Some(live) = &workload.versions.live else { continue };
        for Tagged { pointer, container, earlier } in tagged_containers(&workload) {
            let pinned = live.text(&pointer).unwrap_or_default();
            let Some((image, digest)) = pinned.split_once('@') else { continue };
            if container["image"] == image && earlier.iter().any(|build| build.digest == digest) {
                pins.push((workload.versions.name(), pointer, pinned.to_owned()));
            }
        }
    }

    for (name, pointer, pinned) in pins {
        let workload = objects.iter_mut().find(|versions| versions.name() == name);
        if let Some(past) = workload.and_then(|versions| versions.past.as_mut()) {
            past.set(&pointer, pinned);
        }
    }
}

fn tagged_containers<'a>(workload: &Workload<'a>) -> Vec<Tagged<'a>> {
    let versions = workload.versions;
    let Some((past, spec)) = versions.past.as_ref().zip(workloads::pod_spec(versions)) else {
        return Vec::new();
    };

    let mut found = Vec::new();
    for list in CONTAINER_LISTS.map(|list| format!("{spec}/{list}")) {
        for (nth, container) in past.items(&list).iter().enumerate() {
            if !text(&container["image"]).contains('@') {
                let pods = workload.past_pods.iter().copied();
                let earlier = pods.filter_map(|pod| build(pod, container)).collect();
                found.push(Tagged { pointer: format!("{list}/{nth}/image"), container, earlier });
            }
        }
    }
    found
}

/// The build that a pod runs for a container of a template; `None` if it has another tag.
fn build<'a>(pod: &'a Object, wanted: &Value) -> Option<Build<'a>> {
    let container = containers(pod).find(|container| container["name"] == wanted["name"])?;
    let image = text(&container["image"]);
    let tagged = image.split('@').next()?;
    if short_name(tagged)? != short_name(text(&wanted["image"]))? {
        return None;
    }

    let status = container_statuses(pod).find(|status| status["name"] == wanted["name"])?;
    let (_, digest) = image.split_once('@').or_else(|| text(&status["imageID"]).split_once('@'))?;
    let pushed_to = image.strip_prefix(pushed::REGISTRY).and_then(|path| path.split('/').nth(1));
    Some(Build { digest, pushed_to })
}
