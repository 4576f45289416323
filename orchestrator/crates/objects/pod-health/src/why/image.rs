//! Why a container does not get its image. Pure.

use object_model::Object;
use object_model::image_name::{Reference, pushed};
use object_model::observed::PushedTags;

use super::Finding;
use super::remedy::{edit_pod, is_name, only, workload_or_pod};
use crate::container::Container;
use crate::{Facts, list, namespace};

/// Its cause lacks the subject. `answer` is that of the registry.
pub(super) fn not_pulled(
    pod: &Object,
    facts: &Facts,
    container: &Container<'_>,
    answer: &str,
) -> Finding {
    let image = container.image();
    let cause = format!("cannot pull the image {image}");
    let set_image = |image: &str| {
        let workload = workload_or_pod(pod);
        advice::command!(
            "set image {} {}={} -n {}",
            workload,
            container.name(),
            image,
            namespace(pod)
        )
    };
    let rename = format!("Correct its name or tag: {}", set_image("IMAGE"));
    // A digest would hide the tag.
    let tagged = image.split('@').next().unwrap_or(image);
    let Ok(reference) = Reference::parse(tagged) else {
        return Finding::new(cause, rename).with([answer]);
    };

    let located = pushed::locate(&reference);
    let repository =
        located.as_ref().map_or_else(|| pushed::repository(&reference.name()), |it| it.1.clone());
    let tag = reference.tag().unwrap_or("latest");
    // Docker knows the image by the name that the user wrote.
    let name = match located {
        Some(_) => format!("{repository}:{tag}"),
        None => tagged.to_owned(),
    };
    let push = advice::command!("image push {} -n {}", name, namespace(pod));

    let all = facts.pushed_tags.get(image).map(Vec::as_slice).unwrap_or_default();
    let (usable, foreign): (Vec<&PushedTags>, Vec<&PushedTags>) =
        all.iter().partition(|it| pushed::is_usable(&it.namespace, namespace(pod)));
    let tags = Vec::from_iter(usable.iter().flat_map(|it| &it.tags).map(String::as_str));
    let holders = foreign.iter().filter(|it| it.tags.iter().any(|other| other == tag));
    let holders = list(holders.map(|it| it.namespace.as_str()));

    if tags.contains(&tag) {
        let remedy = format!("Wait for the next attempt, or name it anew: {}", set_image(&name));
        return Finding::new(cause, remedy).with([answer, "The namespace has this tag now."]);
    }
    if !holders.is_empty() {
        let detail =
            format!("It was pushed to namespace {holders}, and only pods there can use it.");
        let mut remedy = format!("Push it to this namespace too: {push}");
        if located.is_some_and(|(owner, _)| !pushed::is_usable(owner, namespace(pod))) {
            remedy += &format!(" && {}", set_image(&name));
        }
        return Finding::new(cause, remedy).with([detail]);
    }
    if !tags.is_empty() {
        let known = list(tags.iter().copied());
        let detail = format!("The tag {tag} is not pushed. The pushed tags are {known}.");
        let other = set_image(&format!("{repository}:{}", only(tags).unwrap_or("TAG")));
        let remedies = vec![format!("Push it: {push}"), format!("Or use a pushed tag: {other}")];
        return Finding::with_remedies(cause, remedies).with([detail]);
    }

    let mut warnings = facts.warnings.newest_first();
    let secret = warnings.find(|warning| warning.reason == "FailedToRetrieveImagePullSecret");
    let mut remedies = vec![rename];
    if secret.is_some() || answer.contains("authoriz") {
        remedies = [credentials(pod, reference.registry()), remedies].concat();
    } else if answer.contains("failed to do request") {
        remedies.push(format!("Check that the node reaches and trusts {}.", reference.registry()));
    }
    let finding = Finding::with_remedies(cause, remedies).with([answer]);
    finding.with(secret.map(|it| &it.message)).guessing([
        "you have built it yourself, and it still needs an `image push` to this namespace.",
    ])
}

fn credentials(pod: &Object, registry: &str) -> Vec<String> {
    let named = pod.items("/spec/imagePullSecrets").first().and_then(|it| it["name"].as_str());
    let named = named.filter(|name| is_name(name));
    let create = advice::command!(
        "create secret docker-registry {} -n {} --docker-server {} --docker-username USER \
         --docker-password PASSWORD",
        named.unwrap_or("registry-login"),
        namespace(pod),
        registry
    );
    match named {
        Some(name) => {
            vec![format!("The Secret {name} of imagePullSecrets needs a valid login: {create}")]
        }
        None => vec![
            format!("If the image is private, store a login: {create}"),
            edit_pod(pod, "Then name that Secret in imagePullSecrets"),
        ],
    }
}
