//! The containers whose tag no longer leads to the image that they ran. Pure.
//!
//! A rewind cannot move the tags of other registries or namespaces. Nor does it write the earlier
//! digest into a workload: the registry may have dropped it, and later pushes would have no effect.
//! It names the command that does, and a later rewind keeps that digest.
//!
//! Where a workload has no pods, as a CronJob, other pods and the Nodes' lists of images stand in.

use std::collections::{BTreeMap, BTreeSet};

use object_model::Object;
use object_model::image_name::{Reference, pushed, resolution};
use serde_json::Value;

use crate::rewind::images::{rewound_digest, short_name};
use crate::rewind::past::{Contents, Versions};
use crate::rewind::references::IMAGE;
use crate::rewind::scope::goes_back;
use crate::rewind::step::{Action, Step};
use crate::rewind::workloads::{self, CONTAINER_LISTS, Workload, container_statuses, containers};
use crate::rewind::{items, text};

/// A container of an earlier pod template that names its image by a tag.
struct Tagged<'a> {
    /// The JSON pointer to its image within the workload.
    pointer: String,
    container: &'a Value,
    /// The builds that the earlier pods ran, or else those that the cluster had for the tag.
    earlier: BTreeSet<Build<'a>>,
    /// Whether a pod of this workload ran the tag then.
    has_run: bool,
    /// Whether the cluster has a build of the tag that it did not have then.
    has_moved: bool,
}

/// The digests that pods and Nodes report for each tag.
type Digests<'a> = BTreeMap<Reference, BTreeSet<&'a str>>;

struct Reported<'a> {
    contents: &'a Contents,
    past: Digests<'a>,
    live: Digests<'a>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Build<'a> {
    digest: &'a str,
    /// The namespace that it was pushed to; `None` for the image of another registry.
    pushed_to: Option<&'a str>,
}

/// Adds a step for each container that runs another image than it did, or may do so after `steps`.
pub(crate) fn add<'a>(contents: &Contents, workloads: &[Workload<'a>], steps: &mut Vec<Step<'a>>) {
    let reported = Reported::of(contents);
    for workload in workloads.iter().filter(|workload| goes_back(workload.versions)) {
        let name = workload.versions.name();
        let own = || steps.iter().filter(|step| step.name == name);
        let gets_new_pods = own().any(Step::makes_pods);
        let is_written = own().any(Step::is_write);
        for tagged in reported.tagged_containers(workload) {
            if tagged.earlier.is_empty() && is_written {
                steps.extend(unknown_build(contents, workload.versions, tagged.container));
            } else {
                steps.extend(step(contents, workload, &tagged, gets_new_pods));
            }
        }
    }
}

/// The tags without a step that a workload may pull, and that it did not run at both times.
pub(crate) fn unobserved(
    contents: &Contents,
    workloads: &[Workload<'_>],
    steps: &[Step<'_>],
) -> BTreeSet<String> {
    let reported = Reported::of(contents);
    let mut tags = BTreeSet::new();
    for workload in workloads.iter().filter(|workload| goes_back(workload.versions)) {
        // Pods that return with their workload show their images to the next plan.
        let versions = workload.versions;
        let name = versions.name();
        let is_written = steps.iter().any(|step| step.name == name && step.is_write());
        let stays_idle = is_idle(workload) && (!is_written || versions.kind() == "CronJob");
        if versions.live.is_none() && !is_written {
            continue;
        }

        for tagged in reported.tagged_containers(workload) {
            let image = text(&tagged.container["image"]);
            if (stays_idle || !tagged.has_run) && !is_pushed(contents, image) {
                tags.insert(format!("image/{image}"));
            }
        }
    }

    tags.retain(|tag| steps.iter().all(|step| step.name != *tag));
    tags
}

/// Whether a workload has no pods now, and can get some later.
fn is_idle(workload: &Workload<'_>) -> bool {
    workload.live_pods.is_empty() && !matches!(workload.versions.kind(), "Pod" | "Job")
}

/// Whether the tag was pushed to the namespace, so that the rewind itself looks after it.
fn is_pushed(contents: &Contents, image: &str) -> bool {
    short_name(image).is_some_and(|tag| {
        contents.tags.contains_key(&tag)
            || contents.objects.iter().any(|other| other.name == tag && other.kind() == IMAGE)
    })
}

/// The step for a container that no pod ran then, as that of a CronJob, if it pulls its tag anew.
fn unknown_build<'a>(
    contents: &Contents,
    workload: &'a Versions,
    container: &Value,
) -> Option<Step<'a>> {
    let image = text(&container["image"]);
    if is_pushed(contents, image) || container["imagePullPolicy"] != "Always" {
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
        Some(_) if tagged.has_run => "runs another image of this tag than it did",
        Some(_) => "runs another image than this tag had",
        None if tagged.has_moved && is_idle(workload) => "uses this tag, which has moved",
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

/// Where a live workload names the earlier digest of its tag, the earlier version gets it too. If
/// that digest is unknown, the user has been asked to look it up, so any counts.
pub(crate) fn keep_pins(contents: &mut Contents) {
    let reported = Reported::of(contents);
    let mut pins = Vec::new();
    let mut unverified = BTreeSet::new();
    for workload in workloads::group(&contents.objects) {
        let Some(live) = &workload.versions.live else { continue };
        for Tagged { pointer, container, earlier, .. } in reported.tagged_containers(&workload) {
            let pinned = live.text(&pointer).unwrap_or_default();
            let Some((image, digest)) = pinned.split_once('@') else { continue };
            if container["image"] != image || !goes_back(workload.versions) {
                continue;
            }

            let is_unknown = earlier.is_empty() && !is_pushed(contents, image);
            if is_unknown {
                unverified.insert(pinned.to_owned());
            }
            if is_unknown || earlier.iter().any(|build| build.digest == digest) {
                pins.push((workload.versions.name(), pointer, pinned.to_owned()));
            }
        }
    }

    contents.unverified_pins = unverified;
    for (name, pointer, pinned) in pins {
        let workload = contents.objects.iter_mut().find(|versions| versions.name() == name);
        if let Some(past) = workload.and_then(|versions| versions.past.as_mut()) {
            past.set(&pointer, pinned);
        }
    }
}

impl<'a> Reported<'a> {
    fn of(contents: &'a Contents) -> Self {
        let pods = || contents.objects.iter().filter(|versions| versions.kind() == "Pod");
        Self {
            contents,
            past: digests(pods().filter_map(|pod| pod.past.as_ref()), &contents.nodes.past),
            live: digests(pods().filter_map(|pod| pod.live.as_ref()), &contents.nodes.live),
        }
    }

    fn tagged_containers(&self, workload: &Workload<'a>) -> Vec<Tagged<'a>> {
        let versions = workload.versions;
        let Some((past, spec)) = versions.past.as_ref().zip(workloads::pod_spec(versions)) else {
            return Vec::new();
        };

        let mut found = Vec::new();
        for list in CONTAINER_LISTS.map(|list| format!("{spec}/{list}")) {
            for (nth, container) in past.items(&list).iter().enumerate() {
                if !text(&container["image"]).contains('@') {
                    found.push(self.tagged(workload, format!("{list}/{nth}/image"), container));
                }
            }
        }
        found
    }

    fn tagged(&self, workload: &Workload<'a>, pointer: String, container: &'a Value) -> Tagged<'a> {
        let pods = workload.past_pods.iter().copied();
        let mut earlier = BTreeSet::from_iter(pods.filter_map(|pod| build(pod, container)));
        let has_run = !earlier.is_empty();

        let image = text(&container["image"]);
        let mut has_moved = false;
        if let Ok(tag) = Reference::parse(image)
            && let Some(past) = self.past.get(&tag)
            && !is_pushed(self.contents, image)
        {
            has_moved = self.live.get(&tag).is_some_and(|live| !live.is_subset(past));
            if !has_run {
                earlier.extend(past.iter().map(|&digest| Build { digest, pushed_to: None }));
            }
        }
        Tagged { pointer, container, earlier, has_run, has_moved }
    }
}

fn digests<'a>(pods: impl Iterator<Item = &'a Object>, nodes: &'a [Object]) -> Digests<'a> {
    let mut found = Digests::new();
    for pod in pods {
        for container in containers(pod) {
            if let Ok(tag) = Reference::parse(text(&container["image"]))
                && let Some(build) = build(pod, container)
            {
                found.entry(tag).or_default().insert(build.digest);
            }
        }
    }

    for image in nodes.iter().flat_map(|node| node.items("/status/images")) {
        let names = Vec::from_iter(items(&image["names"]).iter().map(text));
        let tags = names.iter().filter(|name| !name.contains('@'));
        for tag in tags.filter_map(|name| Reference::parse(name).ok()) {
            let prefix = format!("{}@", tag.name());
            let own = names.iter().copied().filter_map(|name| name.strip_prefix(prefix.as_str()));
            found.entry(tag).or_default().extend(own);
        }
    }
    found
}

/// The build that a pod runs for a container of a template; `None` if it has another tag.
fn build<'a>(pod: &'a Object, wanted: &Value) -> Option<Build<'a>> {
    let container = containers(pod).find(|container| container["name"] == wanted["name"])?;
    let annotation = pod.annotation(resolution::ANNOTATION);
    let image = resolution::resolve(annotation, text(&wanted["name"]), text(&container["image"]));
    let tagged = image.split('@').next()?;
    if short_name(tagged)? != short_name(text(&wanted["image"]))? {
        return None;
    }

    let status = container_statuses(pod).find(|status| status["name"] == wanted["name"])?;
    let (_, digest) = image.split_once('@').or_else(|| text(&status["imageID"]).split_once('@'))?;
    let pushed_to = image.strip_prefix(pushed::REGISTRY).and_then(|path| path.split('/').nth(1));
    Some(Build { digest, pushed_to })
}
