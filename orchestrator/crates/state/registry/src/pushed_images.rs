//! Admission of pods that name an image which was pushed to the cluster.
//!
//! Such a name is replaced by its full one, with the digest that its tag has now. So no node asks a
//! public registry for it, whatever its release or runtime, and a pod keeps its image when the tag
//! moves. A tag that does not exist yet gets the full name too, if its repository has an image.
//!
//! Until the first push a new pod reads nothing: its transaction compares that there was none.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use api::kinds::{NAMESPACE, POD, mirror_pod};
use api::{Key, Kind, Object, Status};
use object_model::image_name::Reference;
use object_model::image_name::pushed::{self, PUBLIC_NAMESPACE, REGISTRY, RESOLVED_ANNOTATION};
use store_client::{Entry, Range, Txn};

use super::{Registry, Subresource, codec, key};

/// The lists in a pod whose items name images, and where in an item.
const FIELDS: [(&str, &str); 4] = [
    ("/spec/containers", "/image"),
    ("/spec/initContainers", "/image"),
    ("/spec/ephemeralContainers", "/image"),
    ("/spec/volumes", "/image/reference"),
];
/// The manifests that are read first, in search of an image.
const FIRST_MANIFESTS: i64 = 8;

/// The images of a pod's containers and volumes, each with its JSON pointer.
pub fn pod_images(pod: &Object) -> Vec<(String, &str)> {
    let mut images = Vec::new();
    for (list, field) in FIELDS {
        for (nth, item) in pod.items(list).iter().enumerate() {
            let image = item.pointer(field).and_then(|image| image.as_str());
            images.extend(image.map(|image| (format!("{list}/{nth}{field}"), image)));
        }
    }
    images
}

/// An image of a pod without the digest that admission has added, if it has.
pub fn requested_image<'a>(pod: &Object, image: &'a str) -> &'a str {
    match image.split_once('@') {
        Some((tagged, _)) if is_resolved(pod, image) => tagged,
        _ => image,
    }
}

fn is_resolved(pod: &Object, image: &str) -> bool {
    pod.annotation(RESOLVED_ANNOTATION).is_some_and(|all| all.split(',').any(|one| one == image))
}

/// Replaces the image at a pointer of [`pod_images`] by a result of [`Registry::pushed_image`].
pub fn set_pushed_image(pod: &mut Object, pointer: &str, pinned: &str) {
    *pod.get_mut(pointer).expect("the pod has that image") = pinned.into();

    // Only containers and init containers can be given another image later.
    let is_mutable = FIELDS[..2].iter().any(|(list, _)| pointer.starts_with(list));
    let is_from_tag = pinned.split_once('@').is_some_and(|(name, _)| name.contains(':'));
    if is_mutable && is_from_tag {
        let images = pod_images(pod).into_iter().map(|(_, image)| image);
        let resolved =
            BTreeSet::from_iter(images.filter(|image| *image == pinned || is_resolved(pod, image)));
        let list = Vec::from_iter(resolved).join(",");
        pod.set_annotation(RESOLVED_ANNOTATION, &list);
    }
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
        (kind, subresource): (&Kind, Subresource),
        before: &Object,
        after: &mut Object,
    ) -> Result<(), Status> {
        if subresource == Subresource::Status || kind != &*POD || before.same_at(after, "/spec") {
            return Ok(());
        }
        self.pin_other_images(Some(before), after).await
    }

    #[tasks::boxed]
    async fn pin_other_images(
        &self,
        before: Option<&Object>,
        pod: &mut Object,
    ) -> Result<(), Status> {
        // Its node runs what its file says.
        if mirror_pod::is_mirror(pod) {
            return Ok(());
        }
        let mut changes = Vec::new();
        for (pointer, image) in pod_images(pod) {
            if before.and_then(|before| before.get(&pointer)).is_none_or(|former| former != image) {
                let pinned = self.pushed_image(pod.namespace().unwrap_or_default(), image).await?;
                changes.extend(pinned.map(|pinned| (pointer, pinned)));
            }
        }
        for (pointer, pinned) in changes {
            set_pushed_image(pod, &pointer, &pinned);
        }
        Ok(())
    }

    /// The name that a pod of this namespace gets in the place of `image`, if any.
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
