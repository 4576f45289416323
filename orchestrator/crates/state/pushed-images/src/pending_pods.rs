//! Passes a newly pushed tag on to the pods that were created earlier and are waiting for it.

use std::collections::BTreeMap;

use api::kinds::{POD, mirror_pod};
use api::{FieldSelector, Object, Selector, Status};
use object_model::image_name::Reference;
use object_model::image_name::pushed::{self, PUBLIC_NAMESPACE};
use object_model::image_name::resolution::{self, ANNOTATION, PodImage, pod_images};
use registry::{Actor, ListOptions, Subresource, is_unstarted};

use crate::ImageRegistry;
use crate::digest::Digest;
use crate::records::Repository;

/// The pods that one push updates.
const PODS_MAX: usize = 500;

impl ImageRegistry {
    /// The push has succeeded, whatever becomes of this.
    #[tasks::boxed]
    pub(crate) async fn update_pending_pods(
        &self,
        repository: &Repository,
        tag: &str,
        digest: &Digest,
    ) {
        let pods = self.pods_waiting_for(repository, tag, digest).await.unwrap_or_else(|error| {
            logging::warn!(%error, "the pods that wait for a pushed image cannot be listed");
            Vec::new()
        });
        for pod in pods {
            if let Err(error) = self.update_pod(&pod, &repository.path.name, tag).await {
                logging::info!(pod = %pod.key(), %error, "a pod does not get a pushed image");
            }
        }
    }

    async fn pods_waiting_for(
        &self,
        of: &Repository,
        tag: &str,
        digest: &Digest,
    ) -> Result<Vec<Object>, Status> {
        let scope = Some(&*of.path.namespace).filter(|name| *name != PUBLIC_NAMESPACE);
        let fields = FieldSelector::parse(&POD, "status.phase=Pending")?;
        let selector = Selector { fields, ..Selector::default() };
        let options = ListOptions { selector, cached: true, ..ListOptions::default() };
        let mut listing = self.objects.listing(&POD, scope, &options).await?;
        let mut pods = Vec::new();
        while let Some(pod) = listing.next().await?.filter(|_| pods.len() < PODS_MAX) {
            let is_current = |image: &PodImage<'_>| image.resolved.ends_with(digest.as_str());
            if !waiting_for(&pod, &of.path.name, tag).iter().all(is_current) {
                pods.push(pod);
            }
        }
        Ok(pods)
    }

    async fn update_pod(&self, pod: &Object, repository: &str, tag: &str) -> Result<(), Status> {
        let namespace = pod.namespace().unwrap_or_default();
        let mut changes = Vec::new();
        for image in waiting_for(pod, repository, tag) {
            let requested = resolution::requested(pod, image.written);
            let full = self.objects.pushed_image(namespace, requested).await?;
            changes.extend(full.map(|full| (image.key, requested, full)));
        }
        let change = |current: &mut Object| {
            let listed = current.clone();
            // A container may have started, or got another image, since the pod was listed.
            for image in waiting_for(&listed, repository, tag) {
                let requested = resolution::requested(&listed, image.written);
                let is_same = |key: &str, name: &str| key == image.key && name == requested;
                if let Some((.., full)) = changes.iter().find(|(key, name, _)| is_same(key, name)) {
                    ask_for_new_build(current, &image, full);
                }
            }
            Ok(())
        };
        let actor = Actor::system("system:apiserver");
        self.objects.modify(&actor, &POD, &pod.key(), Subresource::Main, change).await.map(drop)
    }
}

/// Changes a pod so that admission reads the image's tag again. It does so within the same write,
/// so the later of two pushes wins.
fn ask_for_new_build(pod: &mut Object, image: &PodImage<'_>, full: &str) {
    let requested = resolution::requested(pod, image.written);
    if requested != image.written {
        resolution::rewrite(pod, &image.pointer, requested);
        return;
    }

    let entries = resolution::entries(pod.annotation(ANNOTATION));
    let mut entries: BTreeMap<_, _> =
        entries.map(|(key, name)| (key.to_owned(), name.to_owned())).collect();
    entries.insert(image.key.clone(), full.to_owned());
    resolution::set_entries(pod, &entries);
}

/// The images of the containers that name this tag and have never run.
fn waiting_for<'a>(pod: &'a Object, repository: &str, tag: &str) -> Vec<PodImage<'a>> {
    if mirror_pod::is_mirror(pod) {
        return Vec::new();
    }
    let is_wanted = |image: &PodImage<'_>| {
        Reference::parse(resolution::requested(pod, image.written)).is_ok_and(|image| {
            let located = pushed::locate(&image).map(|(_, name)| name);
            image.tag() == Some(tag)
                && located.unwrap_or_else(|| pushed::repository(&image.name())) == repository
        })
    };
    let is_container = |image: &PodImage<'_>| {
        ["/spec/containers/", "/spec/initContainers/"]
            .iter()
            .any(|at| image.pointer.starts_with(at))
    };
    let containers = pod_images(pod).into_iter().filter(is_container);
    let (mut found, started): (Vec<_>, Vec<_>) =
        containers.partition(|image| is_unstarted(pod, &image.key));

    // An init container and the containers after it must not run two builds of one tag.
    let has_begun = |image: &PodImage<'_>| {
        image.resolved.contains('@') && started.iter().any(|other| other.resolved == image.resolved)
    };
    found.retain(|image| is_wanted(image) && !has_begun(image));
    found
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn waiting(pod: &Object) -> Vec<String> {
        waiting_for(pod, "shop", "v2").into_iter().map(|image| image.key).collect()
    }

    #[test]
    fn only_containers_that_have_never_run_get_the_tag() {
        let pinned = format!("shop:v2@{}", crate::digest::of(""));
        let full = format!("{}/a/shop:v2", pushed::REGISTRY);
        let images = ["shop:v2", "shop:v2", "shop:v1", "cart:v2", &pinned, &full];
        let containers =
            ('a'..).zip(images).map(|(name, image)| json!({"name": name, "image": image}));
        let pod = Object::from_value(json!({
            "spec": {"containers": Vec::from_iter(containers)},
            "status": {"containerStatuses": [{"name": "a", "containerID": "c"}, {"name": "b"}]},
        }));
        assert_eq!(waiting(&pod.unwrap()), ["b", "f"]);
    }

    #[test]
    fn a_build_that_has_begun_to_run_is_kept() {
        let full = format!("{}/a/shop:v2@{}", pushed::REGISTRY, crate::digest::of(""));
        let mut pod = Object::from_value(json!({
            "metadata": {"annotations": {ANNOTATION: format!("c={full},i={full}")}},
            "spec": {
                "initContainers": [{"name": "i", "image": "shop:v2"}],
                "containers": [{"name": "c", "image": "shop:v2"}],
            },
        }))
        .unwrap();
        assert_eq!(waiting(&pod), ["c", "i"]);

        pod.set("/status/initContainerStatuses", json!([{"name": "i", "containerID": "c"}]));
        assert!(waiting(&pod).is_empty());
    }

    #[test]
    fn a_digest_in_the_spec_follows_its_tag_only_if_admission_has_chosen_it() {
        let tagged = format!("{}/a/shop:v2", pushed::REGISTRY);
        let pinned = format!("{tagged}@{}", crate::digest::of(""));
        let spec = json!({"containers": [{"name": "c", "image": pinned}]});
        let mut pod = Object::from_value(json!({"spec": spec})).unwrap();
        assert!(waiting(&pod).is_empty());

        resolution::rewrite(&mut pod, "/spec/containers/0/image", &pinned);
        let listed = pod.clone();
        ask_for_new_build(&mut pod, &waiting_for(&listed, "shop", "v2")[0], "");
        assert_eq!(pod.text("/spec/containers/0/image"), Some(&*tagged));
    }
}
