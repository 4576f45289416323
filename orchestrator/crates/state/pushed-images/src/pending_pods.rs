//! Passes a newly pushed tag on to the pods that were created earlier and are waiting for it.

use api::kinds::{POD, mirror_pod};
use api::{FieldSelector, Object, Selector, Status};
use object_model::image_name::Reference;
use object_model::image_name::pushed::{self, PUBLIC_NAMESPACE};
use registry::{Actor, ListOptions, Subresource, requested_image, set_pushed_image};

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
            let is_current =
                |at: &str| pod.text(at).is_some_and(|it| it.ends_with(digest.as_str()));
            if !waiting_for(&pod, &of.path.name, tag).iter().all(|(at, _)| is_current(at)) {
                pods.push(pod);
            }
        }
        Ok(pods)
    }

    async fn update_pod(&self, pod: &Object, repository: &str, tag: &str) -> Result<(), Status> {
        let namespace = pod.namespace().unwrap_or_default();
        let mut changes = Vec::new();
        for (pointer, image) in waiting_for(pod, repository, tag) {
            let pinned = self.objects.pushed_image(namespace, image).await?;
            changes.extend(pinned.map(|pinned| (pointer, image, pinned)));
        }
        let change = |current: &mut Object| {
            for (pointer, image, pinned) in &changes {
                // The container may have started since the pod was listed.
                if !waiting_for(current, repository, tag).contains(&(pointer.clone(), *image)) {
                    continue;
                }
                // A former digest is only dropped. Admission then reads the tag within this write,
                // so the later of two pushes wins.
                let has_digest = current.text(pointer) != Some(*image);
                set_pushed_image(
                    current,
                    pointer,
                    if has_digest { image } else { pinned.as_str() },
                );
            }
            Ok(())
        };
        let actor = Actor::system("system:apiserver");
        self.objects.modify(&actor, &POD, &pod.key(), Subresource::Main, change).await.map(drop)
    }
}

/// The images of the containers that name this tag and have never run, with their JSON pointers.
fn waiting_for<'a>(pod: &'a Object, repository: &str, tag: &str) -> Vec<(String, &'a str)> {
    let is_wanted = |image: &&str| {
        Reference::parse(image).is_ok_and(|image| {
            let located = pushed::locate(&image).map(|(_, name)| name);
            image.tag() == Some(tag)
                && located.unwrap_or_else(|| pushed::repository(&image.name())) == repository
        })
    };
    let mut found = Vec::new();
    let mut started = Vec::new();
    for (list, statuses) in [
        ("/spec/initContainers", "/status/initContainerStatuses"),
        ("/spec/containers", "/status/containerStatuses"),
    ] {
        for (nth, container) in pod.items(list).iter().enumerate() {
            let status =
                pod.items(statuses).iter().find(|status| status["name"] == container["name"]);
            let has_run = status.is_some_and(|status| status.get("containerID").is_some());
            if has_run || mirror_pod::is_mirror(pod) {
                started.extend(container["image"].as_str().filter(|image| image.contains('@')));
                continue;
            }
            let image = container["image"].as_str().map(|image| requested_image(pod, image));
            found.extend(
                image.filter(is_wanted).map(|image| (format!("{list}/{nth}/image"), image)),
            );
        }
    }

    // An init container and the containers after it must not run two builds of one tag.
    found.retain(|(at, _)| pod.text(at).is_none_or(|image| !started.contains(&image)));
    found
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_containers_that_have_never_run_get_the_tag() {
        let pinned = format!("shop:v2@{}", crate::digest::of(""));
        let full = format!("{}/a/shop:v2", pushed::REGISTRY);
        let images = ["shop:v2", "shop:v2", "shop:v1", "cart:v2", &pinned, &full];
        let containers = (0..).zip(images).map(|(nth, image)| json!({"name": nth, "image": image}));
        let pod = Object::from_value(json!({
            "spec": {"containers": Vec::from_iter(containers)},
            "status": {"containerStatuses": [{"name": 0, "containerID": "c"}, {"name": 1}]},
        }));
        let pod = pod.unwrap();
        let pointers =
            Vec::from_iter(waiting_for(&pod, "shop", "v2").into_iter().map(|(at, _)| at));
        assert_eq!(pointers, ["/spec/containers/1/image", "/spec/containers/5/image"]);
    }

    #[test]
    fn a_digest_follows_its_tag_only_if_admission_has_chosen_it() {
        let tagged = format!("{}/a/shop:v2", pushed::REGISTRY);
        let pinned = format!("{tagged}@{}", crate::digest::of(""));
        let mut pod =
            Object::from_value(json!({"spec": {"containers": [{"image": pinned}]}})).unwrap();
        assert_eq!(waiting_for(&pod, "shop", "v2"), []);

        set_pushed_image(&mut pod, "/spec/containers/0/image", &pinned);
        assert_eq!(waiting_for(&pod, "shop", "v2")[0].1, tagged);

        pod.set("/spec/initContainers", json!([{"name": "i", "image": pinned}]));
        pod.set("/status/initContainerStatuses", json!([{"name": "i", "containerID": "c"}]));
        assert_eq!(waiting_for(&pod, "shop", "v2"), [], "that build has begun to run");
    }
}
