//! Admission of pods that name an image which was pushed to the cluster.
//!
//! The pod gets an annotation with the image's full name, and the digest that its tag has now. So
//! no node asks a public registry for it, and a pod keeps its image when the tag moves. A tag that
//! does not exist yet gets the full name too, if its repository has an image.
//!
//! The annotation decides what a node runs and may read, so no writer's version of it is stored.
//!
//! A master or a kubelet that does not know the annotation would take the author's name for that
//! of a public image. If the cluster has such a master, or the pod such a node, the full name
//! replaces the one in the spec instead.
//!
//! Until the first push a new pod reads nothing: its transaction compares that there was none.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use api::kinds::{NAMESPACE, NODE, POD, mirror_pod};
use api::{Key, Kind, Object, Status};
use object_model::image_name::Reference;
use object_model::image_name::pushed::{self, PUBLIC_NAMESPACE, REGISTRY};
use object_model::image_name::resolution::{self, ANNOTATION, NODE_FEATURE, PodImage, pod_images};
use store_client::{Entry, Range, Txn};

use super::{Registry, Subresource, codec, key};

/// The feature of a master that leaves the names of pushed images in a pod's spec.
pub const IMAGE_RESOLUTION: &str = "image-resolution";
/// The manifests that are read first, in search of an image.
const FIRST_MANIFESTS: i64 = 8;

/// Whether the container or init container of this name has never run.
pub fn is_unstarted(pod: &Object, container: &str) -> bool {
    let is_named = |item: &&serde_json::Value| item["name"] == container;
    let find = |lists: [&str; 2]| lists.into_iter().flat_map(|list| pod.items(list)).find(is_named);
    let status = find(["/status/initContainerStatuses", "/status/containerStatuses"]);
    find(["/spec/initContainers", "/spec/containers"]).is_some()
        && status.is_none_or(|status| status.get("containerID").is_none())
}

/// An object as validating admission sees it: a pod has the names that its node pulls. Anyone who
/// may push can give an image any name, which would pass a policy that allows only some registries.
pub(super) fn as_pulled<'a>(kind: &Kind, object: &'a Object) -> Cow<'a, Object> {
    if kind != &*POD || object.annotation(ANNOTATION).is_none() {
        return Cow::Borrowed(object);
    }
    let mut pod = object.clone();
    move_into_spec(&mut pod);
    Cow::Owned(pod)
}

/// Replaces the names in a pod's spec by those in its annotation.
fn move_into_spec(pod: &mut Object) {
    let images = pod_images(pod).into_iter().filter(|image| image.resolved != image.written);
    let changes: Vec<_> = images.map(|image| (image.pointer, image.resolved.to_owned())).collect();
    for (pointer, full) in changes {
        resolution::rewrite(pod, &pointer, &full);
    }
    resolution::set_annotation(pod, "");
}

/// Undoes a writer's change of the annotation.
fn keep_annotation(before: &Object, after: &mut Object) {
    let text = before.annotation(ANNOTATION);
    if after.annotation(ANNOTATION) != text {
        resolution::set_annotation(after, text.unwrap_or_default());
    }
}

/// Whether an update asks to read an unchanged tag again. A push does so by giving a container
/// that has never run another entry, whose digest is then not trusted.
fn asks_for_new_build(before: &Object, former: &PodImage<'_>, sent: &PodImage<'_>) -> bool {
    sent.resolved != sent.written
        && sent.resolved != former.resolved
        && is_unstarted(before, &former.key)
}

/// Whether a manifest's record is that of an image. The entries of an index have their own records.
fn is_image(record: &Entry) -> bool {
    let record: serde_json::Value = serde_json::from_slice(&record.value).unwrap_or_default();
    record["isArtifact"] != true && record["manifests"].is_null()
}

impl Registry {
    /// Has admission look for pushed images from now on, which saves the next pod a refused write.
    pub fn expect_pushed_images(&self) {
        self.shared.has_pushed_images.store(true, Ordering::Relaxed);
    }

    /// Gives a new pod its pushed images. Returns false if it has not looked for any: then the write
    /// must compare that [`key::IMAGES_IN_USE`] is absent.
    pub(super) async fn pin_images(&self, kind: &Kind, new: &mut Object) -> Result<bool, Status> {
        if kind != &*POD {
            return Ok(true);
        }
        // A copy of another pod, such as a restored one, brings the annotation of its original.
        resolution::set_annotation(new, "");
        if !self.shared.has_pushed_images.load(Ordering::Relaxed) {
            return Ok(false);
        }
        self.pin_other_images(None, new).await.map(|()| true)
    }

    /// [`Self::pin_images`] after such a write was refused.
    #[tasks::boxed]
    pub(super) async fn pin_images_late(&self, new: &mut Object) -> Result<bool, Status> {
        let in_use = self.store().get(key::IMAGES_IN_USE).await;
        if in_use.map_err(|error| codec::store_error(&error))?.is_some() {
            self.expect_pushed_images();
        }
        self.pin_images(&POD, new).await
    }

    /// The same for the images that an update changes or adds.
    pub(super) async fn pin_changed_images(
        &self,
        kind: &Kind,
        subresource: Subresource,
        before: &Object,
        after: &mut Object,
    ) -> Result<(), Status> {
        if kind != &*POD {
            return Ok(());
        }
        if subresource != Subresource::Main {
            keep_annotation(before, after);
        }
        if subresource == Subresource::Status
            || (before.same_at(after, "/spec")
                && before.annotation(ANNOTATION) == after.annotation(ANNOTATION))
        {
            return Ok(());
        }
        self.pin_other_images(Some(before), after).await
    }

    /// Gives a pod that is being bound its images in the form that its node reads.
    pub(super) async fn pin_images_for_node(
        &self,
        before: &Object,
        bound: &mut Object,
    ) -> Result<(), Status> {
        keep_annotation(before, bound);
        if bound.annotation(ANNOTATION).is_some() && !self.node_reads_annotation(bound).await? {
            move_into_spec(bound);
        }
        Ok(())
    }

    #[tasks::boxed]
    async fn pin_other_images(
        &self,
        before: Option<&Object>,
        pod: &mut Object,
    ) -> Result<(), Status> {
        // Its node runs what its file says.
        if mirror_pod::is_mirror(pod) {
            resolution::set_annotation(pod, "");
            return Ok(());
        }

        let former_images = before.map(pod_images).unwrap_or_default();
        let mut entries = BTreeMap::new();
        let mut changes = Vec::new();
        for image in pod_images(pod) {
            let is_same =
                |former: &&PodImage<'_>| former.key == image.key && former.written == image.written;
            if let Some((before, former)) = before.zip(former_images.iter().find(is_same)) {
                if former.resolved != former.written {
                    entries.insert(image.key.clone(), former.resolved.to_owned());
                }
                if !asks_for_new_build(before, former, &image) {
                    continue;
                }
            }
            let namespace = pod.namespace().unwrap_or_default();
            if let Some(full) = self.pushed_image(namespace, image.written).await? {
                entries.remove(&image.key);
                if full != image.written {
                    changes.push((image.key, image.pointer, full));
                }
            }
        }

        let keeps_spec = changes.is_empty()
            || (self.node_reads_annotation(pod).await? && self.masters_read_annotation().await?);
        for (key, pointer, full) in changes {
            if keeps_spec {
                entries.insert(key, full);
            } else {
                resolution::rewrite(pod, &pointer, &full);
            }
        }
        resolution::set_entries(pod, &entries);
        Ok(())
    }

    /// Whether the pod's kubelet reads the annotation. A pod without a node is checked when it is
    /// bound, and a node that has not registered yet may be of any release.
    #[tasks::boxed]
    async fn node_reads_annotation(&self, pod: &Object) -> Result<bool, Status> {
        let name = pod.text("/spec/nodeName").unwrap_or_default();
        if name.is_empty() {
            return Ok(true);
        }
        match self.lookup(&NODE, &Key::cluster(name)).await {
            Err(status) if status.is_not_found() => Ok(false),
            node => Ok(node?.items("/status/declaredFeatures").iter().any(|it| it == NODE_FEATURE)),
        }
    }

    /// Whether all masters know the annotation. Any of them may bind the pod, or serve its image.
    async fn masters_read_annotation(&self) -> Result<bool, Status> {
        let versions = self.store().range(&Range::prefix(key::MASTER_VERSIONS)).await;
        let versions = versions.map_err(|error| codec::store_error(&error))?;
        Ok(versions.entries.iter().all(|record| {
            let version: serde_json::Value =
                serde_json::from_slice(&record.value).unwrap_or_default();
            let features = version["features"].as_array();
            features.is_some_and(|all| all.iter().any(|feature| feature == IMAGE_RESOLUTION))
        }))
    }

    /// The full name of the pushed image that `image` means in this namespace, if any.
    #[tasks::boxed]
    pub async fn pushed_image(
        &self,
        namespace: &str,
        image: &str,
    ) -> Result<Option<String>, Status> {
        let Ok(image) = Reference::parse(image) else { return Ok(None) };
        let (owners, name) = match pushed::locate(&image) {
            None => (vec![namespace, PUBLIC_NAMESPACE], pushed::repository(&image.name())),
            Some((owner, name)) if pushed::is_usable(owner, namespace) && image.tag().is_some() => {
                (vec![owner], name)
            }
            Some(_) => return Ok(None),
        };
        for owner in owners {
            let prefix = match self.lookup(&NAMESPACE, &Key::cluster(owner)).await {
                Err(status) if status.is_not_found() => continue,
                found => key::image_repository(&key::images_of(owner, found?.uid()), &name),
            };
            let manifests = Range::prefix(key::image_record(&prefix, key::IMAGE_MANIFESTS, ""));
            let tag = key::image_record(&prefix, key::IMAGE_TAGS, image.tag().unwrap_or_default());
            let both = Txn::new()
                .read(&Range { limit: FIRST_MANIFESTS, ..manifests.clone() })
                .read(&Range::key(tag));
            let found = self.store().txn(both).await.map_err(|error| codec::store_error(&error))?;
            if self.has_image(&manifests, found.reads.first().map_or(&[], Vec::as_slice)).await? {
                let tagged = found.entry(1).and_then(|tag| str::from_utf8(&tag.value).ok());
                let tag = image.tag().map(|tag| format!(":{tag}")).unwrap_or_default();
                let digest = image.digest().or(tagged).map(|digest| format!("@{digest}"));
                return Ok(Some(format!(
                    "{REGISTRY}/{owner}/{name}{tag}{}",
                    digest.unwrap_or_default()
                )));
            }
        }
        Ok(None)
    }

    /// Whether a repository claims its name: one that holds only charts or signatures does not.
    async fn has_image(&self, manifests: &Range, first: &[Entry]) -> Result<bool, Status> {
        let is_found = first.iter().any(is_image);
        if is_found || i64::try_from(first.len()) != Ok(FIRST_MANIFESTS) {
            return Ok(is_found);
        }

        let all =
            self.store().range(manifests).await.map_err(|error| codec::store_error(&error))?;
        Ok(all.entries.iter().any(is_image))
    }
}
