//! Which pushed images the names in a pod stand for.
//!
//! A pod's spec stays as its author wrote it. Admission records the full names in one annotation,
//! by container or volume, and undoes every other change of it:
//!
//! ```text
//! web=registry.orchestrator.local/team/shop:v2@sha256:…,volume/data=registry.orchestrator.local/…
//! ```
//!
//! A machine of 0.3.0 does not know the annotation. For it, admission puts the full name into the
//! spec, as that release did. So both forms are read here.

use std::collections::{BTreeMap, BTreeSet};

use crate::Object;
use crate::image_name::{Reference, pushed};
use crate::object::escape;

/// The annotation with the full names.
pub const ANNOTATION: &str = "orchestrator.local/pushed-images";
/// The annotation that lists the names in a spec whose digest admission has taken from a tag.
pub const REWRITTEN_ANNOTATION: &str = "orchestrator.local/resolved-images";
/// The entry in `status.declaredFeatures` of a Node whose kubelet reads [`ANNOTATION`].
pub const NODE_FEATURE: &str = "PushedImageResolution";

const CONTAINER_LISTS: [&str; 3] =
    ["/spec/containers", "/spec/initContainers", "/spec/ephemeralContainers"];

/// The image of one container or volume.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PodImage<'a> {
    /// Its key in the annotation: the container's name, or a [`volume_key`].
    pub key: String,
    /// The JSON pointer to its name.
    pub pointer: String,
    /// The name in the spec.
    pub written: &'a str,
    /// The name that the node pulls. It is the written one unless the annotation has another.
    pub resolved: &'a str,
}

/// The key of an `image` volume, which may have the name of a container.
pub fn volume_key(volume: &str) -> String {
    format!("volume/{volume}")
}

/// The images of a pod's containers and volumes.
pub fn pod_images(pod: &Object) -> Vec<PodImage<'_>> {
    let mut images = Vec::new();
    let mut add = |key: String, pointer: String| {
        if let Some(written) = pod.text(&pointer) {
            let resolved = resolve(pod.annotation(ANNOTATION), &key, written);
            images.push(PodImage { key, pointer, written, resolved });
        }
    };

    for list in CONTAINER_LISTS {
        for (nth, container) in pod.items(list).iter().enumerate() {
            let name = container["name"].as_str().unwrap_or_default();
            add(name.to_owned(), format!("{list}/{nth}/image"));
        }
    }
    for (nth, volume) in pod.items("/spec/volumes").iter().enumerate() {
        let name = volume["name"].as_str().unwrap_or_default();
        add(volume_key(name), format!("/spec/volumes/{nth}/image/reference"));
    }
    images
}

/// The keys and the full names in a value of [`ANNOTATION`].
pub fn entries(annotation: Option<&str>) -> impl Iterator<Item = (&str, &str)> {
    annotation.unwrap_or_default().split(',').filter_map(|entry| entry.split_once('='))
}

/// The name that a node pulls for the container or volume `key`, whose spec says `written`.
///
/// A master of 0.3.0 stores any annotation that it is sent. So an entry counts only for the
/// repository and version that the spec names, and the caller still has to check its namespace.
pub fn resolve<'a>(annotation: Option<&'a str>, key: &str, written: &'a str) -> &'a str {
    entries(annotation)
        .find(|(other, full)| *other == key && stands_for(full, written))
        .map_or(written, |(_, full)| full)
}

fn stands_for(full: &str, written: &str) -> bool {
    let Ok(written) = Reference::parse(written) else { return false };
    // A `Reference` drops the tag beside a digest.
    let full = if written.tag().is_some() { without_digest(full) } else { full };
    let Ok(full) = Reference::parse(full) else { return false };
    let Some((owner, repository)) = pushed::locate(&full) else { return false };

    let is_same_repository = match pushed::locate(&written) {
        Some(located) => located == (owner, repository),
        None => pushed::repository(&written.name()) == repository,
    };
    is_same_repository && full.tag() == written.tag() && full.digest() == written.digest()
}

fn without_digest(image: &str) -> &str {
    image.split_once('@').map_or(image, |(name, _)| name)
}

/// Replaces the annotation by one with these full names, by key.
pub fn set_entries(pod: &mut Object, entries: &BTreeMap<String, String>) {
    let entries: Vec<_> = entries.iter().map(|(key, full)| format!("{key}={full}")).collect();
    set_annotation(pod, &entries.join(","));
}

/// Sets the annotation's text. An empty one removes it.
pub fn set_annotation(pod: &mut Object, text: &str) {
    if !text.is_empty() {
        pod.set_annotation(ANNOTATION, text);
    } else if pod.annotation(ANNOTATION).is_some() {
        pod.remove(&format!("/metadata/annotations/{}", escape(ANNOTATION)));
        if pod.annotations().next().is_none() {
            pod.remove("/metadata/annotations");
        }
    }
}

/// Puts a full name into the spec, at a [`PodImage::pointer`], for a machine of 0.3.0.
pub fn rewrite(pod: &mut Object, pointer: &str, full: &str) {
    if let Some(image) = pod.get_mut(pointer) {
        *image = full.into();
    }

    // Only containers and init containers can be given another image later.
    let is_mutable = CONTAINER_LISTS[..2].iter().any(|list| pointer.starts_with(list));
    let is_from_tag = full.split_once('@').is_some_and(|(name, _)| name.contains(':'));
    if is_mutable && is_from_tag {
        let names = pod_images(pod).into_iter().map(|image| image.written);
        let names: BTreeSet<_> =
            names.filter(|name| *name == full || is_rewritten(pod, name)).collect();
        let list = Vec::from_iter(names).join(",");
        pod.set_annotation(REWRITTEN_ANNOTATION, &list);
    }
}

/// A name in a pod's spec, without the digest that [`rewrite`] may have added.
pub fn requested<'a>(pod: &Object, written: &'a str) -> &'a str {
    if is_rewritten(pod, written) { without_digest(written) } else { written }
}

fn is_rewritten(pod: &Object, written: &str) -> bool {
    let list = pod.annotation(REWRITTEN_ANNOTATION);
    list.is_some_and(|list| list.split(',').any(|name| name == written))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_counts_only_for_the_name_in_the_spec() {
        let expand = |name: &str| {
            let name = name.replace("REGISTRY", pushed::REGISTRY);
            name.replace("ONE", &format!("sha256:{}", "1".repeat(64)))
                .replace("TWO", &format!("sha256:{}", "2".repeat(64)))
        };
        for (written, full, counts) in [
            ("shop:v1", "REGISTRY/a/shop:v1@ONE", true),
            ("localhost:5050/shop", "REGISTRY/a/shop:latest", true),
            ("shop:v1@ONE", "REGISTRY/a/shop@ONE", true),
            ("REGISTRY/a/shop:v1", "REGISTRY/a/shop:v1@ONE", true),
            ("shop:v2", "REGISTRY/a/shop:v1@ONE", false),
            ("cart:v1", "REGISTRY/a/shop:v1@ONE", false),
            ("shop@TWO", "REGISTRY/a/shop@ONE", false),
            ("shop:v1", "docker.io/library/shop:v1@ONE", false),
            ("REGISTRY/b/shop:v1", "REGISTRY/a/shop:v1@ONE", false),
        ] {
            let (written, full) = (expand(written), expand(full));
            let annotation = format!("other=x,web={full}");
            let expected = if counts { &full } else { &written };
            assert_eq!(resolve(Some(&annotation), "web", &written), expected);
            assert_eq!(resolve(Some(&annotation), "sidecar", &written), written);
        }
    }
}
